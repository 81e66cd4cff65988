//! A budget for reads that ask one replica more than they need.
//!
//! If a replica is late, a read can send an extra request to another replica. Such a *hedge* hides one slow replica at
//! the price of a little work for another (Dean and Barroso, The Tail at Scale, CACM 2013). But if all replicas are
//! slow, hedges hide nothing and make the replicas even slower. So every read earns a little credit, and the server
//! allows a hedge only if there is enough credit to pay for it (C9).

use std::sync::atomic::{AtomicU32, Ordering};

/// The credit that a hedge costs. Each read earns one, so five in a hundred reads can hedge.
const PRICE: u32 = 20;
/// The maximum credit, which is also the initial credit: ten hedges.
const CREDIT_MAX: u32 = 10 * PRICE;

/// The hedge credit of all reads of one driver. At most a twentieth of the reads, and ten more, can hedge.
#[derive(Debug)]
pub struct HedgeBudget(AtomicU32);

impl Default for HedgeBudget {
    fn default() -> Self {
        Self(AtomicU32::new(CREDIT_MAX))
    }
}

impl HedgeBudget {
    /// Adds the credit of one read.
    pub fn earn(&self) {
        let add_one = |credit| if credit < CREDIT_MAX { Some(credit + 1) } else { None };

        // An error means that the credit is at its maximum.
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add_one);
    }

    /// Takes the credit of one hedge. Returns false if there is too little.
    pub fn spend(&self) -> bool {
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |credit| credit.checked_sub(PRICE)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedges_are_a_twentieth_of_the_reads_and_a_few() {
        let budget = HedgeBudget::default();
        let mut hedges = 0;
        for _ in 0..10_000 {
            budget.earn();
            hedges += u32::from(budget.spend());
        }
        assert_eq!(hedges, 10 + 10_000 / PRICE - 1, "each read tries to hedge; the credit is full at the first one");
    }

    #[test]
    fn what_is_not_used_is_not_saved_up() {
        let budget = HedgeBudget::default();
        (0..10_000).for_each(|_| budget.earn());
        assert_eq!((0..100).filter(|_| budget.spend()).count(), 10);
    }
}

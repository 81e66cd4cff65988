//! The distribution of one measurement, such as a latency, over all trials of the staleness model.

/// Results in ascending order, for quantiles and shares. Never empty.
#[derive(Clone, Debug)]
pub struct Sorted(Vec<f64>);

impl Sorted {
    /// Sorts the results. An empty list becomes a single zero.
    pub(super) fn new(mut outcomes: Vec<f64>) -> Self {
        if outcomes.is_empty() {
            outcomes.push(0.0);
        }
        outcomes.sort_unstable_by(f64::total_cmp);
        Self(outcomes)
    }

    /// Returns the least result that is not exceeded by the given share (0 to 1) of all results.
    pub fn quantile(&self, share: f64) -> f64 {
        let rank = (share * self.0.len() as f64).ceil() as usize;
        let index = rank.clamp(1, self.0.len()) - 1;
        self.0[index]
    }

    /// Returns the share of results that are at most `limit`.
    pub fn share_up_to(&self, limit: f64) -> f64 {
        let count = self.0.partition_point(|&outcome| outcome <= limit);
        count as f64 / self.0.len() as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_and_shares_are_each_other_s_inverse() {
        let sorted = Sorted::new((1..=1_000).rev().map(f64::from).collect());
        assert_eq!(
            [0.0, 0.001, 0.5, 0.999, 1.0].map(|share| sorted.quantile(share)),
            [1.0, 1.0, 500.0, 999.0, 1_000.0]
        );
        assert_eq!([0.5, 1.0, 500.5, 2_000.0].map(|limit| sorted.share_up_to(limit)), [0.0, 0.001, 0.5, 1.0]);
    }
}

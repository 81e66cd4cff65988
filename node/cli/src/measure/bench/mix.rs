//! The operations of a run and their shares.

use std::fmt;
use std::str::FromStr;

use rand::RngExt;
use rand::rngs::SmallRng;

const ALLOWED: &str = "expected get, put, add, list, patch, or shares such as get=80,put=20 (integers, not all 0)";

/// The operation of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Get,
    Put,
    /// Adds 1 to a number in a linearizable bucket, or one of documents.
    Add,
    /// Lists up to 1,000 keys after one.
    List,
    /// Sets one of 32 fields of a document.
    Patch,
}

impl Operation {
    pub(crate) const ALL: [Self; 5] = [Self::Get, Self::Put, Self::Add, Self::List, Self::Patch];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Add => "add",
            Self::List => "list",
            Self::Patch => "patch",
        }
    }
}

/// The share of each operation, in the order of [`Operation::ALL`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mix([u32; Operation::ALL.len()]);

impl Mix {
    /// Returns a mix of this operation alone.
    pub(crate) fn only(operation: Operation) -> Self {
        Self(Operation::ALL.map(|other| u32::from(other == operation)))
    }

    pub(crate) fn has(&self, operation: Operation) -> bool {
        self.0[operation as usize] > 0
    }

    /// Returns the operations that have a share.
    fn used(&self) -> impl Iterator<Item = (Operation, u32)> + Clone {
        Operation::ALL.into_iter().zip(self.0).filter(|(_, share)| *share > 0)
    }

    pub(crate) fn pick(&self, random: &mut SmallRng) -> Operation {
        let mut used = self.used();
        // A mix of one operation takes no random number.
        let mut left = if used.clone().count() > 1 { random.random_range(0..self.0.iter().sum()) } else { 0 };
        let picked = used.find(|(_, share)| {
            let is_picked = left < *share;
            left = left.saturating_sub(*share);
            is_picked
        });
        picked.map_or(Operation::Get, |(operation, _)| operation)
    }
}

impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut shares = Operation::ALL.map(|_| None);
        for part in text.split(',') {
            let (name, share) = part.split_once('=').unwrap_or((part, "1"));
            let place = Operation::ALL
                .iter()
                .position(|operation| rondo_text::is_word(name, operation.name()))
                .ok_or(ALLOWED)?;
            let share = share.trim().parse::<u16>().map_err(|_| ALLOWED)?;
            if shares[place].replace(u32::from(share)).is_some() {
                return Err(format!("{} is given twice; {ALLOWED}", name.trim()));
            }
        }
        let mix = Self(shares.map(Option::unwrap_or_default));
        if mix.used().next().is_none() { Err(ALLOWED.into()) } else { Ok(mix) }
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let used: Vec<_> = self.used().collect();
        if let [(only, _)] = used[..] {
            return f.write_str(only.name());
        }
        let shares: Vec<_> = used.iter().map(|(operation, share)| format!("{}={share}", operation.name())).collect();
        f.write_str(&shares.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn a_mix_is_one_word_or_shares() {
        let parsed = |text: &str| text.parse::<Mix>().map(|mix| mix.to_string());
        for (text, shown) in [("get", "get"), ("add", "add"), ("put=20,get=80", "get=80,put=20"), ("put=5", "put")] {
            assert_eq!(parsed(text).unwrap(), shown);
        }
        for bad in ["", "del", "get=0", "get=-1", "get=1,get=2", "get=1;put=2", "get=99999"] {
            assert!(parsed(bad).unwrap_err().contains("expected get"), "{bad}");
        }
    }

    #[test]
    fn shares_are_kept() {
        let mut random = SmallRng::seed_from_u64(1);
        let mix: Mix = "get=80,put=20".parse().unwrap();
        let gets = (0..10_000).filter(|_| mix.pick(&mut random) == Operation::Get).count();
        assert!((7_800..8_200).contains(&gets), "{gets}");
        let mix: Mix = "put=1,add=3".parse().unwrap();
        let adds = (0..10_000).filter(|_| mix.pick(&mut random) == Operation::Add).count();
        assert!((7_300..7_700).contains(&adds) && !mix.has(Operation::Get), "{adds}");
        let put = Mix::only(Operation::Put);
        assert!((0..100).all(|_| put.pick(&mut random) == Operation::Put) && !put.has(Operation::Get));
    }
}

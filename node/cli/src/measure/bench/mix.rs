//! The operations that `rondo bench` can send, and the share of each in a run (`--mix`).

use std::fmt;
use std::str::FromStr;

use rand::RngExt;
use rand::rngs::SmallRng;

const SYNTAX_ERROR: &str = "expected get, put, add, list, patch, or shares such as get=80,put=20 (integers, not all 0)";

/// The operation of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Get,
    Put,

    /// Adds 1 to a number, in a linearizable bucket or a bucket of documents.
    Add,

    /// Lists up to 1,000 keys that follow the request's key.
    List,

    /// Sets one of 32 fields of a document.
    Patch,
}

impl Operation {
    /// The operations in the order of their declaration, so that `operation as usize` is an index here.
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

    pub(crate) fn is_write(self) -> bool {
        matches!(self, Self::Put | Self::Add | Self::Patch)
    }
}

/// The share of each operation, in the order of [`Operation::ALL`]. The shares are weights, with any sum above 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mix([u32; Operation::ALL.len()]);

impl Mix {
    /// Returns a mix of this operation alone.
    pub(crate) fn only(operation: Operation) -> Self {
        let mut shares = [0; Operation::ALL.len()];
        shares[operation as usize] = 1;
        Self(shares)
    }

    pub(crate) fn has(&self, operation: Operation) -> bool {
        self.0[operation as usize] > 0
    }

    /// Returns each operation whose share is above 0, with that share.
    fn used(&self) -> impl Iterator<Item = (Operation, u32)> {
        Operation::ALL.into_iter().zip(self.0).filter(|(_, share)| *share > 0)
    }

    /// Picks an operation at random, in proportion to its share.
    pub(crate) fn pick(&self, random: &mut SmallRng) -> Operation {
        // A mix of one operation takes no random number.
        let total: u32 = self.0.iter().sum();
        let mut point = if self.used().count() > 1 { random.random_range(0..total) } else { 0 };

        // Lay the shares end to end, and find the one that contains the point.
        for (operation, share) in self.used() {
            if point < share {
                return operation;
            }
            point -= share;
        }

        // This is never reached, because the point is below the total.
        Operation::Get
    }
}

impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut shares = [None; Operation::ALL.len()];

        for part in text.split(',') {
            let (name, share) = part.split_once('=').unwrap_or((part, "1"));
            let index = Operation::ALL.iter().position(|operation| rondo_text::is_word(name, operation.name()));
            let index = index.ok_or(SYNTAX_ERROR)?;
            let share: u16 = share.trim().parse().map_err(|_| SYNTAX_ERROR)?;

            if shares[index].is_some() {
                return Err(format!("{} is given twice; {SYNTAX_ERROR}", name.trim()));
            }
            shares[index] = Some(u32::from(share));
        }

        let mix = Self(shares.map(Option::unwrap_or_default));
        if mix.used().next().is_none() {
            return Err(SYNTAX_ERROR.into());
        }
        Ok(mix)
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

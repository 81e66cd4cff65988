//! The values that `rondo bench` writes, and their sizes (`--value-size`).

use std::str::FromStr;

use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};

const SYNTAX_ERROR: &str =
    "expected a size such as 100, 1KiB or 2MiB (at most 32 MiB), uniform:MIN-MAX or zipf:MIN-MAX";

/// The largest value that a node can be configured to accept.
const VALUE_BYTES_MAX: usize = 32 << 20;

/// The number of different values of one size. Each starts at another offset in the same random bytes.
const OFFSET_COUNT: usize = 4 << 10;

/// The exponent of [`Sizes::Zipf`].
const ZIPF_EXPONENT: f64 = 0.99;

/// The sizes of the values, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sizes {
    /// All values have this size.
    Fixed(usize),

    /// All sizes from `min` to `max` are equally common.
    Uniform { min: usize, max: usize },

    /// The size `min` is the most common. The k-th smallest occurs in proportion to 1/k^0.99.
    Zipf { min: usize, max: usize },
}

impl FromStr for Sizes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((name, range)) = text.split_once(':') else { return parse_size(text).map(Self::Fixed) };

        let (min, max) = range.split_once('-').ok_or(SYNTAX_ERROR)?;
        let min = parse_size(min)?;
        let max = parse_size(max)?;
        if min > max {
            return Err(format!("{min} is more than {max}; {SYNTAX_ERROR}"));
        }

        match &*rondo_text::word(name) {
            "uniform" => Ok(Self::Uniform { min, max }),
            "zipf" => Ok(Self::Zipf { min, max }),
            _ => Err(SYNTAX_ERROR.into()),
        }
    }
}

fn parse_size(text: &str) -> Result<usize, String> {
    match rondo_text::size(text).map(usize::try_from) {
        Some(Ok(bytes)) if bytes <= VALUE_BYTES_MAX => Ok(bytes),
        _ => Err(SYNTAX_ERROR.into()),
    }
}

impl std::fmt::Display for Sizes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Fixed(bytes) => write!(f, "{bytes}"),
            Self::Uniform { min, max } => write!(f, "uniform:{min}-{max}"),
            Self::Zipf { min, max } => write!(f, "zipf:{min}-{max}"),
        }
    }
}

/// A source of values that cannot be compressed. All are slices of the same random bytes, so picking one costs little.
#[derive(Debug)]
pub(crate) struct Values {
    sizes: Sizes,

    /// The sampler for [`Sizes::Zipf`].
    zipf: Option<Zipf<f64>>,

    bytes: Vec<u8>,
}

impl Values {
    pub(crate) fn new(sizes: Sizes, seed: u64) -> Self {
        let zipf = match sizes {
            Sizes::Zipf { min, max } => Zipf::new((max - min + 1) as f64, ZIPF_EXPONENT).ok(),
            Sizes::Fixed(_) | Sizes::Uniform { .. } => None,
        };

        let largest = match sizes {
            Sizes::Fixed(bytes) => bytes,
            Sizes::Uniform { max, .. } | Sizes::Zipf { max, .. } => max,
        };
        let mut bytes = vec![0; largest + OFFSET_COUNT];
        SmallRng::seed_from_u64(seed).fill_bytes(&mut bytes);

        Self { sizes, zipf, bytes }
    }

    pub(crate) fn sizes(&self) -> Sizes {
        self.sizes
    }

    pub(crate) fn pick(&self, random: &mut SmallRng) -> &[u8] {
        let size = self.pick_size(random);
        let start = random.random_range(0..OFFSET_COUNT);

        &self.bytes[start..start + size]
    }

    fn pick_size(&self, random: &mut SmallRng) -> usize {
        match (self.sizes, &self.zipf) {
            (Sizes::Fixed(bytes), _) => bytes,
            (Sizes::Zipf { min, max }, Some(zipf)) => {
                // The sample is a rank, counted from 1.
                let rank = zipf.sample(random) as usize;
                (min + rank - 1).min(max)
            }
            (Sizes::Uniform { min, max } | Sizes::Zipf { min, max }, _) => random.random_range(min..=max),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn picked(sizes: &str) -> Vec<usize> {
        let values = Values::new(sizes.parse().unwrap(), 1);
        let mut random = SmallRng::seed_from_u64(2);
        (0..10_000).map(|_| values.pick(&mut random).len()).collect()
    }

    #[test]
    fn sizes_have_units() {
        for (text, bytes) in [("0", 0), ("100", 100), ("100 B", 100), ("1KiB", 1024), ("32MiB", 32 << 20)] {
            assert_eq!(text.parse::<Sizes>().unwrap(), Sizes::Fixed(bytes), "{text}");
        }
        for bad in ["", "1k", "-1", "33MiB", "uniform:5", "uniform:9-1", "gauss:1-2", "99999999999999999999", "1,5KiB"]
        {
            assert!(bad.parse::<Sizes>().unwrap_err().contains("expected a size"), "{bad}");
        }
    }

    #[test]
    fn a_distribution_keeps_within_its_range() {
        assert!(picked("64").iter().all(|&bytes| bytes == 64));
        let uniform = picked("uniform:100-200");
        assert!(uniform.iter().all(|bytes| (100..=200).contains(bytes)));
        assert!(uniform.contains(&100) && uniform.contains(&200));
        let zipf = picked("zipf:100-2000");
        assert!(zipf.iter().all(|bytes| (100..=2000).contains(bytes)));
        let small = zipf.iter().filter(|&&bytes| bytes < 200).count();
        assert!(small > 5_000, "{small} of 10,000 are small");
        assert!(picked("zipf:5-5").iter().all(|&bytes| bytes == 5));
    }
}

//! The keys that `rondo bench` uses, and how it picks one for each request (`--keys`, `--key-size`, `--distribution`).

use std::str::FromStr;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand_distr::{Distribution, Zipf};

const SYNTAX_ERROR: &str = "expected uniform, sequential, zipf or zipf:EXPONENT (0 to 10)";

/// The exponent of YCSB's "zipfian" distribution.
const DEFAULT_EXPONENT: f64 = 0.99;

const EXPONENT_MAX: f64 = 10.0;

/// How often each key is used.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Popularity {
    /// All keys are used equally often.
    Uniform,

    /// The keys are used in order, again and again.
    Sequential,

    /// The k-th key is used in proportion to 1/k^exponent.
    Zipf(f64),
}

impl FromStr for Popularity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, exponent) = match text.split_once(':') {
            Some((name, exponent)) => (name, Some(exponent)),
            None => (text, None),
        };

        match (&*rondo_text::word(name), exponent) {
            ("uniform", None) => Ok(Self::Uniform),
            ("sequential", None) => Ok(Self::Sequential),
            ("zipf", None) => Ok(Self::Zipf(DEFAULT_EXPONENT)),
            ("zipf", Some(exponent)) => parse_exponent(exponent).map(Self::Zipf),
            _ => Err(SYNTAX_ERROR.into()),
        }
    }
}

fn parse_exponent(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(exponent) if (0.0..=EXPONENT_MAX).contains(&exponent) => Ok(exponent),
        _ => Err(SYNTAX_ERROR.into()),
    }
}

impl std::fmt::Display for Popularity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Uniform => f.write_str("uniform"),
            Self::Sequential => f.write_str("sequential"),
            Self::Zipf(exponent) => write!(f, "zipf:{exponent}"),
        }
    }
}

/// The keys of a run: numbers from 0 with leading zeros, so that all have the same length.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    count: u64,
    digits: usize,
    popularity: Popularity,

    /// The sampler for [`Popularity::Zipf`].
    zipf: Option<Zipf<f64>>,
}

impl Keys {
    pub(crate) fn new(count: u64, digits: usize, popularity: Popularity) -> Result<Self, String> {
        let highest_key = count.saturating_sub(1);
        let needed = highest_key.to_string().len();
        if digits < needed {
            return Err(format!("--key-size {digits}: {count} keys need at least {needed} bytes"));
        }

        let zipf = match popularity {
            Popularity::Zipf(exponent) => Some(Zipf::new(count as f64, exponent).map_err(|error| error.to_string())?),
            Popularity::Uniform | Popularity::Sequential => None,
        };
        Ok(Self { count, digits, popularity, zipf })
    }

    /// Returns the same keys with sequential use, so that each is used once before any is used again.
    pub(crate) fn in_sequence(&self) -> Self {
        Self { popularity: Popularity::Sequential, zipf: None, ..self.clone() }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn popularity(&self) -> Popularity {
        self.popularity
    }

    /// Returns the length of each key.
    pub(crate) fn bytes(&self) -> usize {
        self.digits
    }

    /// Returns the key for the request with this number.
    pub(crate) fn pick(&self, request_number: u64, random: &mut SmallRng) -> u64 {
        if let Some(zipf) = &self.zipf {
            // The sample is a rank from 1 to `count`, as a float.
            let rank = (zipf.sample(random) as u64).clamp(1, self.count);
            return rank - 1;
        }

        if self.popularity == Popularity::Sequential {
            return request_number % self.count;
        }

        random.random_range(0..self.count)
    }

    /// Appends the digits of a key to `out`, with leading zeros.
    pub(crate) fn write(&self, mut key: u64, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + self.digits, b'0');

        for digit in out[start..].iter_mut().rev() {
            if key == 0 {
                break;
            }
            *digit = b'0' + (key % 10) as u8;
            key /= 10;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    fn picked(popularity: &str, requests: u64) -> Vec<u64> {
        let keys = Keys::new(100, 16, popularity.parse().unwrap()).unwrap();
        let mut random = SmallRng::seed_from_u64(7);
        (0..requests).map(|request| keys.pick(request, &mut random)).collect()
    }

    fn times(keys: &[u64], key: u64) -> usize {
        keys.iter().filter(|&&found| found == key).count()
    }

    #[test]
    fn every_distribution_stays_among_the_keys() {
        for popularity in ["uniform", "sequential", "zipf", "zipf:0", "zipf:1", "zipf:2.5"] {
            assert!(picked(popularity, 10_000).iter().all(|&key| key < 100), "{popularity}");
        }
        assert_eq!(picked("sequential", 201)[99..=200], (99..=200).map(|n| n % 100).collect::<Vec<u64>>());
    }

    #[test]
    fn zipf_prefers_the_first_and_uniform_prefers_none() {
        let zipf = picked("zipf:1", 50_000);
        // The 100th harmonic number is 5.187: the first key gets 1/5.187 = 19.3 %, the second half of that.
        let (first, second) = (times(&zipf, 0), times(&zipf, 1));
        assert!((9_200..10_100).contains(&first) && (4_500..5_200).contains(&second), "{first} {second}");
        let uniform = picked("uniform", 50_000);
        assert!((0..100).all(|key| (380..640).contains(&times(&uniform, key))));
        assert_eq!(picked("zipf", 100), picked("zipf", 100), "the same seed gives the same keys");
    }

    #[test]
    fn keys_have_one_length() {
        let keys = Keys::new(1_000, 6, Popularity::Uniform).unwrap();
        let mut out = b"/".to_vec();
        keys.write(0, &mut out);
        keys.write(907, &mut out);
        assert_eq!(out, b"/000000000907");
        assert!(Keys::new(1_001, 3, Popularity::Uniform).unwrap_err().contains("at least 4 bytes"));
        assert!(Keys::new(1_000, 3, Popularity::Uniform).is_ok());
    }

    #[test]
    fn what_is_no_distribution_is_refused_with_what_is() {
        for bad in ["", "zipf:", "zipf:-1", "zipf:11", "zipf:NaN", "uniform:1", "pareto"] {
            assert!(bad.parse::<Popularity>().unwrap_err().contains("expected uniform"), "{bad}");
        }
    }
}

//! The TTL that a client asks for, and its conversion into the expiry time that is stored with a value.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A TTL in whole seconds, 1 to [`SECONDS_MAX`](Self::SECONDS_MAX). Only the coordinating replica converts it into
/// an expiry time, once. If each replica used its own clock, they would differ permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct Ttl(NonZeroU32);

/// When a value expires: some time after its write, or at a fixed time if it is restored from a dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiration {
    /// The TTL, counted from the write.
    pub ttl: Ttl,
    /// The fixed time, in µs since 1970. 0 if only `ttl` counts.
    pub until_us: u64,
}

impl Expiration {
    /// Creates a TTL that ends at a fixed time. Both times are in µs since 1970. Fails if the time has passed, or
    /// if it is further away than the longest TTL.
    pub fn until(until_us: u64, now_us: u64) -> Result<Self, TtlError> {
        let seconds = until_us.saturating_sub(now_us).div_ceil(1_000_000);
        Ok(Self { ttl: Ttl::new(seconds)?, until_us })
    }

    /// The expiry time of a value written at `now_us`. Both are in µs since 1970.
    pub fn after(self, now_us: u64) -> u64 {
        if self.until_us == 0 { self.ttl.after(now_us) } else { self.until_us }
    }
}

impl From<Ttl> for Expiration {
    fn from(ttl: Ttl) -> Self {
        Self { ttl, until_us: 0 }
    }
}

/// The TTL is invalid. Nothing was written.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
#[error("1 to {} seconds, as a plain number or with a unit, such as 90s, 15m, 1h or 7d", Ttl::SECONDS_MAX)]
pub struct TtlError;

impl Ttl {
    /// Ten years of 365 days. A value that must live longer needs no TTL.
    pub const SECONDS_MAX: u32 = 3_650 * 24 * 60 * 60;

    /// Creates a TTL from a number of seconds.
    pub fn new(seconds: u64) -> Result<Self, TtlError> {
        let seconds = u32::try_from(seconds).map_err(|_| TtlError)?;
        if seconds > Self::SECONDS_MAX {
            return Err(TtlError);
        }
        NonZeroU32::new(seconds).map(Self).ok_or(TtlError)
    }

    /// The TTL in seconds.
    pub fn seconds(self) -> u32 {
        self.0.get()
    }

    /// The expiry time of a value written at `now_us`. Both are in µs since 1970.
    pub fn after(self, now_us: u64) -> u64 {
        now_us.saturating_add(u64::from(self.0.get()) * 1_000_000)
    }
}

/// Parses a duration such as `15m`, or a plain number of seconds. Fractions of a second are refused.
impl FromStr for Ttl {
    type Err = TtlError;

    fn from_str(text: &str) -> Result<Self, TtlError> {
        let duration = rondo_text::duration_in(text, Duration::from_secs(1)).ok_or(TtlError)?;
        if duration.subsec_nanos() != 0 {
            return Err(TtlError);
        }
        Self::new(duration.as_secs())
    }
}

impl TryFrom<u64> for Ttl {
    type Error = TtlError;

    fn try_from(seconds: u64) -> Result<Self, TtlError> {
        Self::new(seconds)
    }
}

impl From<Ttl> for u64 {
    fn from(ttl: Ttl) -> Self {
        ttl.seconds().into()
    }
}

impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_and_units_are_read() {
        for (text, seconds) in
            [("1", 1), ("90 s", 90), ("1h30m", 5_400), ("15m", 900), ("1h", 3_600), ("7d", 604_800), ("007", 7)]
        {
            assert_eq!(text.parse::<Ttl>().map(Ttl::seconds), Ok(seconds), "{text}");
        }
        assert_eq!("3650d".parse::<Ttl>().map(Ttl::seconds), Ok(Ttl::SECONDS_MAX));
    }

    #[test]
    fn what_is_no_ttl_is_refused() {
        for text in
            ["", "0", "0s", "s", "+1", "-1", "1.5s", "1h30", "1M", "250ms", "1y", "3651d", "99999999999999999999d"]
        {
            assert_eq!(text.parse::<Ttl>(), Err(TtlError), "{text}");
        }
        assert_eq!((Ttl::new(0), Ttl::new(u64::MAX)), (Err(TtlError), Err(TtlError)));
    }

    #[test]
    fn a_ttl_becomes_a_time_in_microseconds() {
        let hour: Ttl = "1h".parse().unwrap();
        assert_eq!((hour.after(5), hour.after(u64::MAX)), (3_600_000_005, u64::MAX));
        assert_eq!(Expiration::from(hour).after(5), 3_600_000_005);
    }

    #[test]
    fn a_fixed_time_stays_whenever_the_write_happens() {
        let restored = Expiration::until(5_000_001, 1).unwrap();
        assert_eq!((restored.after(1), restored.after(4_000_000), restored.ttl.seconds()), (5_000_001, 5_000_001, 5));
        assert_eq!(Expiration::until(2, 1).unwrap().ttl.seconds(), 1, "a part of a second counts as a whole one");
        let longest = u64::from(Ttl::SECONDS_MAX) * 1_000_000;
        assert!(Expiration::until(longest, 0).is_ok());
        for (until_us, now_us) in [(0, 0), (7, 7), (7, 8), (longest + 1, 0), (u64::MAX, 0)] {
            assert_eq!(Expiration::until(until_us, now_us), Err(TtlError), "{until_us} at {now_us}");
        }
    }
}

//! The arguments of `rondo bench`.

use std::time::Duration;

use clap::Args;

use super::keys::Popularity;
use super::mix::Mix;
use super::values::Sizes;
use crate::arguments::Target;

const DURATION_SYNTAX_ERROR: &str = "expected an integer with ms, s, m or h, up to 24h";
const DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// `rondo bench`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchArgs {
    /// Number of connections, spread evenly over the endpoints
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) connections: u16,

    /// Number of threads that send requests
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) threads: u16,

    /// How long to measure
    #[arg(long, default_value = "10s", value_parser = duration, conflicts_with = "requests")]
    pub(crate) duration: Duration,

    /// Number of requests to measure, instead of a duration
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) requests: Option<u64>,

    /// Requests per second, sent on schedule even while earlier requests are outstanding. Latency is measured from the
    /// scheduled time
    #[arg(long, value_name = "PER_SECOND", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rate: Option<u32>,

    /// How long to send requests before measuring; 0s skips the warm-up
    #[arg(long, default_value = "2s", value_parser = duration)]
    pub(crate) warmup: Duration,

    /// Operations to send: get, put, patch (one field of a document), add (?add=1 in a linearizable bucket), list (1,000 keys), or shares such as get=80,put=20
    #[arg(long, default_value = "get=80,put=20")]
    pub(crate) mix: Mix,

    /// Number of distinct keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) keys: u64,

    /// Key size in bytes
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) key_size: u16,

    /// How often each key is used: uniform, sequential, zipf or zipf:EXPONENT
    #[arg(long, default_value = "uniform")]
    pub(crate) distribution: Popularity,

    /// Value size: 100, 1KiB, uniform:100-2000 or zipf:100-2000
    #[arg(long, default_value = "1KiB")]
    pub(crate) value_size: Sizes,

    /// Store every key once before the warm-up, so that every GET finds a value
    #[arg(long)]
    pub(crate) preload: bool,

    /// Bucket for the keys
    #[arg(long, default_value = "bench")]
    pub(crate) bucket: String,

    /// Replicas that must respond to a GET [default: the bucket's R]
    #[arg(long)]
    pub(crate) r: Option<String>,

    /// Replicas that must acknowledge a PUT [default: the bucket's W]
    #[arg(long)]
    pub(crate) w: Option<String>,

    /// Give each write an Idempotency-Key, as the client libraries do
    #[arg(long)]
    pub(crate) idempotency_keys: bool,

    /// Send each request to the first replica of its key, as the client libraries do. Each of the --connections then
    /// connects to every member
    #[arg(long)]
    pub(crate) route: bool,

    /// How long to wait for a response
    #[arg(long, default_value = "10s", value_parser = timeout)]
    pub(crate) timeout: Duration,

    /// Seed for the values, the choice of keys and the order of operations
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,

    #[command(flatten)]
    pub(crate) target: Target,
}

/// Parses a duration of up to 24 hours. `rondo top` uses it too.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    match rondo_text::duration(text) {
        Some(duration) if duration <= DURATION_MAX => Ok(duration),
        _ => Err(DURATION_SYNTAX_ERROR.into()),
    }
}

/// Parses a duration that must not be 0.
fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration(text)?;
    if timeout.is_zero() {
        return Err("the duration must be greater than 0".into());
    }

    Ok(timeout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_a_unit_and_a_bound() {
        for (text, ms) in [("0s", 0), ("250ms", 250), ("10s", 10_000), ("2m", 120_000), ("24h", 86_400_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)));
        }
        for bad in ["", "10", "s", "1,5s", "-1s", "25h", "99999999999999999999s", "9999999999999999999h", "1M"] {
            assert!(duration(bad).unwrap_err().contains("expected an integer"), "{bad}");
        }
        assert!(timeout("0ms").is_err());
    }
}

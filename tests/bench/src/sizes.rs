//! Sizes and durations from environment variables. Their prefix is `BENCH_`, because `RONDO_` variables are settings of
//! the nodes. `faults/options.rs` and `cold/options.rs` have further ones.

use std::env;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::Result;

/// The sizes of all measurements.
#[derive(Clone, Debug)]
pub(crate) struct Sizes {
    /// `BENCH_DURATION`: duration of one run.
    pub(crate) duration: String,
    /// `BENCH_WARMUP`: duration of the warm-up before each run. `steady` has none.
    pub(crate) warmup: String,
    /// `BENCH_OVERLOAD`: duration of the overload in `overload`.
    pub(crate) overload: String,
    /// `BENCH_SUSTAINED`: duration of the row `sustained` in `peers`, for each system.
    pub(crate) sustained: Duration,
    /// `BENCH_SUSTAINED_KEYS`: number of its keys. Its bursts have `BENCH_KEYS`.
    pub(crate) sustained_keys: u64,
    /// `BENCH_ROUNDS`: number of runs of each kind. The median is shown.
    pub(crate) rounds: usize,
    /// `BENCH_CONNECTIONS`: number of connections.
    pub(crate) connections: u16,
    /// `BENCH_KEYS`: number of keys in the comparisons, and the small number in `growth`.
    pub(crate) keys: u64,
    /// `BENCH_KEYS_MANY`: the large number of keys in `growth`, and in the builds of `indexes`.
    pub(crate) keys_many: u64,
    /// `BENCH_OBJECTS`: number of objects in `memory`, `listing` and `indexes`, and in the large group of `groups`.
    pub(crate) objects: u64,
    /// `BENCH_GROUPS`: number of the other groups in `groups`.
    pub(crate) groups: u64,
    /// `BENCH_GROUP_KEYS`: number of keys in each of them.
    pub(crate) group_keys: u64,
    /// `BENCH_BACKUP_KEYS`: the large number of keys in `backup`. The small one is a tenth of it.
    pub(crate) backup_keys: u64,
    /// Nodes of each cluster in `backup`.
    pub(crate) backup_nodes: u16,
    /// `BENCH_JOIN_GIB`: size of the data on each node in `join`, in GiB. Fractions are allowed.
    pub(crate) join_gib: f64,
    /// `BENCH_LARGE_GIB`: size of the large values in `large`, in GiB. Fractions are allowed. 0 leaves them out.
    pub(crate) large_gib: f64,
    /// `BENCH_LARGE_KEYS`: number of the small values in `large`. 0 leaves them out.
    pub(crate) large_keys: u64,
    /// `BENCH_LARGE_MEMORY_MIB`: memory of the node in `large` and in the builds of `indexes`, with its page cache. 0: no limit of its own,
    /// as in a container that has one.
    pub(crate) large_memory_mib: u64,
    /// `BENCH_PARTS`: number of parts in `steady`, each as long as one run.
    pub(crate) parts: usize,
    /// `BENCH_ROWS`: the measurements of `regions`, separated by commas. Empty: all. For `indexes`, `builds` measures only
    /// the memory of builds. For `backup`, `transfers` measures transactions during a backup.
    /// `peers/choice.rs` has the names for `peers`, and `BENCH_SYSTEMS`.
    pub(crate) rows: String,
    /// `BENCH_REQUESTS`: number of requests of each kind in `instructions`.
    pub(crate) requests: u64,
    /// `BENCH_OTHER`: another `rondo`, which `instructions` and `large` measure too, and the builds of `indexes` instead.
    pub(crate) other_binary: Option<PathBuf>,
    /// `BENCH_PORT`: the first port. Ports up to 900 above it are used.
    pub(crate) port: u16,
    /// `BENCH_DIR`: parent directory for the data. The default is the build's target directory, which is rarely a file
    /// system in memory.
    pub(crate) directory: PathBuf,
}

impl Sizes {
    pub(crate) fn from_environment() -> Result<Self> {
        let beside = env::current_exe()?.ancestors().nth(3).map(PathBuf::from);
        Ok(Self {
            duration: read("BENCH_DURATION", "10s")?,
            warmup: read("BENCH_WARMUP", "2s")?,
            overload: read("BENCH_OVERLOAD", "60s")?,
            sustained: duration(&read::<String>("BENCH_SUSTAINED", "5m")?)?,
            sustained_keys: read("BENCH_SUSTAINED_KEYS", "300000")?,
            rounds: read::<NonZeroUsize>("BENCH_ROUNDS", "3")?.get(),
            connections: read("BENCH_CONNECTIONS", "64")?,
            keys: read("BENCH_KEYS", "10000")?,
            keys_many: read("BENCH_KEYS_MANY", "10000000")?,
            objects: read("BENCH_OBJECTS", "1000000")?,
            groups: read::<NonZeroU64>("BENCH_GROUPS", "48")?.get(),
            group_keys: read("BENCH_GROUP_KEYS", "1000")?,
            backup_keys: read("BENCH_BACKUP_KEYS", "2000000")?,
            backup_nodes: read("BENCH_BACKUP_NODES", "3")?,
            join_gib: read("BENCH_JOIN_GIB", "2")?,
            large_gib: read("BENCH_LARGE_GIB", "20")?,
            large_keys: read("BENCH_LARGE_KEYS", "30000000")?,
            large_memory_mib: read("BENCH_LARGE_MEMORY_MIB", "1024")?,
            parts: read("BENCH_PARTS", "60")?,
            rows: read("BENCH_ROWS", "")?,
            requests: read::<NonZeroU64>("BENCH_REQUESTS", "2000")?.get(),
            other_binary: env::var_os("BENCH_OTHER").map(PathBuf::from),
            port: read("BENCH_PORT", "17700")?,
            directory: env::var_os("BENCH_DIR").map(PathBuf::from).or(beside).ok_or("BENCH_DIR is needed")?,
        })
    }

    /// Size of the data on each node in `join`.
    pub(crate) fn join_bytes(&self) -> u64 {
        (self.join_gib * f64::from(1 << 30)) as u64
    }
}

pub(crate) fn duration(text: &str) -> Result<Duration> {
    rondo_text::duration(text).ok_or_else(|| format!("{text:?} is no duration such as 500ms, 2s or 5m").into())
}

pub(crate) fn read<T: FromStr>(name: &str, default: &str) -> Result<T> {
    let text = env::var(name).unwrap_or_else(|_| default.into());
    text.parse().map_err(|_| format!("{name}: {text:?} is not valid; the default is {default}").into())
}

/// Reads a list of names. The default is all of them.
pub(crate) fn choose<T: Copy>(variable: &str, all: &[T], name: fn(T) -> &'static str) -> Result<Vec<T>> {
    let names = Vec::from_iter(all.iter().copied().map(name)).join(",");
    list(variable, &names, |text| all.iter().copied().find(|item| name(*item).eq_ignore_ascii_case(text)))
}

/// Reads a list with commas.
pub(crate) fn list<T>(variable: &str, default: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>> {
    let invalid = |text: &str| format!("{variable}: {text:?} is not valid; the default is {default}").into();
    read::<String>(variable, default)?.split(',').map(|text| parse(text.trim()).ok_or_else(|| invalid(text))).collect()
}

//! Fits the settings to the memory that a node may use.
//!
//! [`memory_bytes`] finds out how much that is. [`Settings::sized_for`] derives defaults from it while the settings are
//! loaded, and [`Settings::check_memory`] refuses settings that would leave too little memory for requests.
//!
//! The fields `engine` and `store` of `Settings` are the sections `storage` and `disk` of the configuration file.

use rondo_platform::MemoryLimits;

use crate::settings::Settings;

const MIB: u64 = 1 << 20;
/// With this much memory, a node gets the full defaults. Most of any further memory is left to the page cache.
const FULL: u64 = 1 << 30;
/// The least memory with which a node withstands any load.
pub const MEMORY_MIN: u64 = 256 * MIB;
/// By default, a node has at most one worker per this much memory, because each has its own buffers and connections.
const WORKER_BYTES: u64 = 32 * MIB;

/// The default size of the *block cache* (`engine.cache_bytes`), which holds blocks of SSTables, is the memory divided
/// by this. The cache then has room for the index of about four times as much data as fits in the memory.
const CACHE_SHARE: u64 = 32;
const CACHE_BYTES_MAX: u64 = 4 << 30;
/// By default, the siblings of one key may take the memory divided by this.
const SIBLINGS_SHARE: u64 = 64;
/// By default, the bodies in flight may take at most the memory divided by this.
const BODIES_SHARE: u64 = 16;
/// While the disk cannot keep up, there are up to this many memtables.
const MEMTABLES_MAX: u64 = 5;

/// Returns the memory limit of this process's container or service, or the machine's memory if that is less.
pub fn memory_bytes() -> u64 {
    usable(rondo_platform::memory_limits())
}

/// Returns the lower of the two limits, but counts the soft limit as at least [`MEMORY_MIN`]. Above a soft limit the
/// system only slows a process down, so a low one is no reason to refuse to start.
fn usable(MemoryLimits { hard, soft }: MemoryLimits) -> u64 {
    match soft {
        Some(soft) => soft.max(MEMORY_MIN).min(hard),
        None => hard,
    }
}

/// A node cannot work with this much memory. Says what is needed, or which settings are too high.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemoryError {
    /// There is less than [`MEMORY_MIN`].
    #[error("this node may use {} MiB of memory, but needs at least {} MiB", .0 >> 20, MEMORY_MIN >> 20)]
    TooLittle(u64),
    /// Caches and memtables would leave too little for requests, so the node would always refuse requests.
    #[error(
        "storage.cache_bytes, disk.recent_bytes, storage.queue_bytes and five times storage.memtable_bytes add up to \
         {} MiB; this node may use {} MiB of memory, so at most {} MiB are allowed",
        .settings >> 20, .memory >> 20, settings_bytes_max(*.memory) >> 20
    )]
    Settings {
        /// Bytes that these settings allow.
        settings: u64,
        /// Memory of the node, in bytes.
        memory: u64,
    },
}

/// Caches and memtables may take five eighths of the memory.
fn settings_bytes_max(memory: u64) -> u64 {
    memory / 8 * 5
}

impl Settings {
    /// Checks that a node with these settings can work with this much memory.
    pub fn check_memory(&self, memory: u64) -> Result<(), MemoryError> {
        if memory < MEMORY_MIN {
            return Err(MemoryError::TooLittle(memory));
        }

        let settings = self.cache_and_memtable_bytes();
        if settings > settings_bytes_max(memory) {
            return Err(MemoryError::Settings { settings, memory });
        }
        Ok(())
    }

    /// The most memory that these settings allow for the block cache, the cache of recent values, the write queue and
    /// the memtables together.
    fn cache_and_memtable_bytes(&self) -> u64 {
        let Self { engine, store, .. } = self;
        let memtables_bytes = engine.memtable_bytes.saturating_mul(MEMTABLES_MAX);
        let parts = [engine.cache_bytes, store.recent_bytes, engine.queue_bytes, memtables_bytes];
        parts.into_iter().fold(0, u64::saturating_add)
    }

    /// Shrinks the block cache to the room that the other settings leave, so that the cache's default size does not
    /// keep a node from starting.
    pub(crate) fn fit_block_cache(&mut self, memory: u64) {
        let excess = self.cache_and_memtable_bytes().saturating_sub(settings_bytes_max(memory));
        self.engine.cache_bytes = self.engine.cache_bytes.saturating_sub(excess).max(MIB);
    }

    /// Returns the defaults for a node that may use this much memory. Below 1 GiB, all settings that take memory shrink
    /// in proportion, down to a minimum.
    pub fn sized_for(memory_bytes: u64) -> Self {
        let mut settings = Self::default();

        let workers_that_fit = memory_bytes / WORKER_BYTES;
        settings.worker_threads = workers_that_fit.clamp(1, settings.worker_threads.into()) as u16;

        let Self { limits, engine, store, .. } = &mut settings;
        limits.value_bytes = scale_down(limits.value_bytes, memory_bytes).max(MIB);
        limits.connections = scale_down(limits.connections, memory_bytes).max(100);
        limits.requests_in_flight = scale_down(limits.requests_in_flight, memory_bytes).max(100);

        // Each write of a key rewrites all its siblings, and memtables, queues and peers hold several such rows at a
        // time. So the full default needs far more than 1 GiB, and this limit is a fixed share of the memory instead.
        limits.siblings_bytes = (memory_bytes / SIBLINGS_SHARE).clamp(2 * MIB, limits.siblings_bytes);

        // Bodies get only a small share, because a value is copied for the log, the peers and the response.
        let bodies_bytes = limits.body_bytes_in_flight.min(memory_bytes / BODIES_SHARE);
        limits.body_bytes_in_flight = bodies_bytes.max(2 * limits.value_bytes);

        engine.cache_bytes = (memory_bytes / CACHE_SHARE).clamp(MIB, CACHE_BYTES_MAX);
        engine.memtable_bytes = scale_down(engine.memtable_bytes, memory_bytes).max(MIB);
        engine.log_segment_bytes = scale_down(engine.log_segment_bytes, memory_bytes).max(MIB);
        engine.log_bytes_max = scale_down(engine.log_bytes_max, memory_bytes).max(12 * MIB);
        engine.queue_bytes = scale_down(engine.queue_bytes, memory_bytes).max(MIB);
        store.recent_bytes = scale_down(store.recent_bytes, memory_bytes);

        settings
    }
}

/// Reduces a default in proportion to the memory, if there is less than [`FULL`].
fn scale_down(full_default: u64, memory_bytes: u64) -> u64 {
    let scaled = u128::from(full_default) * u128::from(memory_bytes.min(FULL)) / u128::from(FULL);
    scaled as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_soft_limit_counts_but_prevents_no_start() {
        let of = |hard, soft| usable(MemoryLimits { hard, soft });
        assert_eq!((of(300, None), of(300, Some(FULL))), (300, 300));
        assert_eq!((of(FULL, Some(400 * MIB)), of(FULL, Some(1_000))), (400 * MIB, MEMORY_MIN));
    }

    #[test]
    fn every_size_gives_valid_settings_and_enough_memory_the_defaults() {
        for (memory, cache_bytes) in [(12 * FULL, 384 * MIB), (u64::MAX, 4 * FULL)] {
            let mut expected = Settings::default();
            expected.engine.cache_bytes = cache_bytes;
            assert_eq!(Settings::sized_for(memory), expected);
        }
        assert_eq!(Settings::sized_for(FULL).engine, Settings::default().engine);
        for memory in [0, MEMORY_MIN, 300 * MIB, FULL - 1] {
            assert_eq!(Settings::sized_for(memory).validate(), []);
            assert_eq!(Settings::sized_for(memory).check_memory(memory.max(MEMORY_MIN)), Ok(()), "{memory}");
        }
        assert_eq!(Settings::sized_for(256 * MIB).engine.memtable_bytes, 16 * MIB);
        assert_eq!(Settings::sized_for(WORKER_BYTES).worker_threads, 1);
    }

    #[test]
    fn the_limit_on_siblings_follows_the_memory_but_admits_two_values() {
        let limit = |memory| Settings::sized_for(memory).limits.siblings_bytes_max() as u64;
        assert_eq!([MEMORY_MIN, FULL, 64 * FULL].map(limit), [4 * MIB, 16 * MIB, 192 * MIB]);

        let mut limits = Settings::sized_for(MEMORY_MIN).limits;
        limits.value_bytes = 10 * MIB;
        assert_eq!(limits.siblings_bytes_max() as u64, 20 * MIB);
    }

    #[test]
    fn only_the_default_block_cache_yields_to_other_settings() {
        let memory = 64 * FULL;
        let recent_bytes = memory / 8 * 5 - (16 + 64 + 5 * 64) * MIB;
        let load = |cache_bytes: &str| {
            let environment = vec![
                ("RONDO_DISK__RECENT_BYTES".to_owned(), recent_bytes.to_string()),
                ("RONDO_STORAGE__CACHE_BYTES".to_owned(), cache_bytes.to_owned()),
            ];
            crate::Sources { environment, memory_bytes: Some(memory), ..Default::default() }.load().unwrap().settings
        };

        assert_eq!((load("").engine.cache_bytes, load("").check_memory(memory)), (16 * MIB, Ok(())));
        assert!(load(&FULL.to_string()).check_memory(memory).is_err());
    }

    #[test]
    fn caches_must_leave_room_for_requests() {
        let mut settings = Settings::default();
        assert!(settings.check_memory(MEMORY_MIN - 1).unwrap_err().to_string().contains("at least 256 MiB"));
        settings.store.recent_bytes = 3 * FULL;
        let refused = settings.check_memory(4 * FULL).unwrap_err().to_string();
        assert!(refused.contains("may use 4096 MiB") && refused.contains("at most 2560 MiB"), "{refused}");
        assert_eq!(settings.check_memory(8 * FULL), Ok(()));
    }
}

//! The memory that a node may use, and defaults that fit into it.

use rondo_platform::MemoryLimits;

use crate::settings::Settings;

const MIB: u64 = 1 << 20;
/// Memory for the full defaults. If there is more, the system's page cache uses it.
const FULL: u64 = 1 << 30;
/// The least memory with which a node withstands any load.
pub const MEMORY_MIN: u64 = 256 * MIB;
/// By default, a node has no more workers than it has this much memory for. Each has its own buffers and connections.
const WORKER_BYTES: u64 = 32 * MIB;

/// The block cache gets one part in so many of the memory. It then indexes data of about four times the memory.
const CACHE_SHARE: u64 = 32;
const CACHE_BYTES_MAX: u64 = 4 << 30;

/// Returns the memory limit of this process's container or service, or the machine's memory if that is less.
pub fn memory_bytes() -> u64 {
    usable(rondo_platform::memory_limits())
}

/// Above a soft limit the system only slows a process down, so a low one is no reason to refuse the start.
fn usable(MemoryLimits { hard, soft }: MemoryLimits) -> u64 {
    soft.map_or(hard, |soft| soft.max(MEMORY_MIN).min(hard))
}

/// A node cannot work with this much memory. Says what is needed, or which settings are too high.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemoryError {
    /// There is less than [`MEMORY_MIN`].
    #[error("this node may use {} MiB of memory, but needs at least {} MiB", .0 >> 20, MEMORY_MIN >> 20)]
    TooLittle(u64),
    /// Caches and memtables would leave too little for requests, so the node would refuse them for ever.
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
        if settings > settings_bytes_max(memory) { Err(MemoryError::Settings { settings, memory }) } else { Ok(()) }
    }

    fn cache_and_memtable_bytes(&self) -> u64 {
        let Self { engine, store, .. } = self;

        // While the disk cannot keep up, there are up to five memtables.
        let parts =
            [engine.cache_bytes, store.recent_bytes, engine.queue_bytes, engine.memtable_bytes.saturating_mul(5)];
        parts.into_iter().fold(0, u64::saturating_add)
    }

    /// Shrinks the block cache to the room that the other settings leave. Its default must not keep a node from starting.
    pub(crate) fn fit_block_cache(&mut self, memory: u64) {
        let excess = self.cache_and_memtable_bytes().saturating_sub(settings_bytes_max(memory));
        self.engine.cache_bytes = self.engine.cache_bytes.saturating_sub(excess).max(MIB);
    }

    /// Returns the defaults for a node that may use this much memory. Below 1 GiB, all settings that take memory shrink
    /// in proportion, down to a minimum.
    pub fn sized_for(memory_bytes: u64) -> Self {
        let mut settings = Self::default();
        let part = |full: u64, least: u64| {
            let part = u128::from(full) * u128::from(memory_bytes.min(FULL)) / u128::from(FULL);
            (part as u64).max(least)
        };
        settings.worker_threads = (memory_bytes / WORKER_BYTES).clamp(1, settings.worker_threads.into()) as u16;
        let Self { limits, engine, store, .. } = &mut settings;
        limits.value_bytes = part(limits.value_bytes, MIB);
        // Each write of a key rewrites all its siblings, and memtables, queues and peers hold several of these rows at a time.
        // So this limit keeps growing above 1 GiB.
        limits.siblings_bytes = (memory_bytes / 64).clamp(2 * MIB, limits.siblings_bytes);
        limits.connections = part(limits.connections, 100);
        limits.requests_in_flight = part(limits.requests_in_flight, 100);
        // A value is copied for the log, the peers and the response.
        limits.body_bytes_in_flight = limits.body_bytes_in_flight.min(memory_bytes / 16).max(2 * limits.value_bytes);
        engine.cache_bytes = (memory_bytes / CACHE_SHARE).clamp(MIB, CACHE_BYTES_MAX);
        engine.memtable_bytes = part(engine.memtable_bytes, MIB);
        engine.log_segment_bytes = part(engine.log_segment_bytes, MIB);
        engine.log_bytes_max = part(engine.log_bytes_max, 12 * MIB);
        engine.queue_bytes = part(engine.queue_bytes, MIB);
        store.recent_bytes = part(store.recent_bytes, 0);
        settings
    }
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

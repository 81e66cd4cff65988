//! The memory that a node may use, and defaults that fit into it.

use std::path::{Path, PathBuf};

use crate::settings::Settings;

const MIB: u64 = 1 << 20;
/// Memory for the full defaults. If there is more, the system's page cache uses it.
const FULL: u64 = 1 << 30;
/// The least memory with which a node withstands any load.
pub const MEMORY_MIN: u64 = 256 * MIB;
/// By default, a node has no more workers than it has this much memory for. Each has its own buffers and connections.
const WORKER_BYTES: u64 = 32 * MIB;

/// Returns the memory limit of this process's container or service, or the machine's memory if that is less.
pub fn memory_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    let machine = machine.totalram as u64 * u64::from(machine.mem_unit.max(1));
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    groups
        .lines()
        .filter_map(|group| group_limit(group, Path::new("/sys/fs/cgroup")))
        .chain([machine])
        .min()
        .unwrap_or(machine)
}

/// Returns the lowest limit of a control group and its parents. In a container, only the outermost group may be
/// visible.
fn group_limit(group: &str, root: &Path) -> Option<u64> {
    let (controllers, path) = group.split_once(':')?.1.split_once(':')?;
    let (root, file) = match controllers {
        "" => (root.to_path_buf(), "memory.max"),
        "memory" => (root.join("memory"), "memory.limit_in_bytes"),
        _ => return None,
    };
    let own: PathBuf = root.join(path.trim_start_matches('/'));
    let around = own.ancestors().take_while(|directory| directory.starts_with(&root));
    let read = |file: PathBuf| std::fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    // Above `memory.high` the system only slows a process down, so a low one is no reason to refuse the start.
    let high = |group: &Path| read(group.join("memory.high")).map(|bytes| bytes.max(MEMORY_MIN));
    around.flat_map(|group| [read(group.join(file)), high(group)]).flatten().min()
}

/// A node cannot work with this much memory. Says what is needed, or which settings are too high.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemoryError {
    /// There is less than [`MEMORY_MIN`].
    #[error("this node may use {} MiB of memory, but needs at least {} MiB", .0 >> 20, MEMORY_MIN >> 20)]
    TooLittle(u64),
    /// Caches and memtables would leave too little for requests, so the node would refuse them for ever.
    #[error(
        "storage.cache_bytes, disk.recent_bytes, storage.queue_bytes and five times storage.memtable_bytes are {} MiB; \
         this node may use {} MiB of memory, so at most {} MiB are allowed",
        .settings >> 20, .memory >> 20, (.memory / 8 * 5) >> 20
    )]
    Settings {
        /// Bytes that these settings allow.
        settings: u64,
        /// Memory of the node, in bytes.
        memory: u64,
    },
}

impl Settings {
    /// Checks that a node with these settings can work with this much memory. Caches and memtables may take five eighths
    /// of it.
    pub fn check_memory(&self, memory: u64) -> Result<(), MemoryError> {
        if memory < MEMORY_MIN {
            return Err(MemoryError::TooLittle(memory));
        }
        let Self { engine, store, .. } = self;
        // While the disk cannot keep up, there are up to five memtables.
        let parts =
            [engine.cache_bytes, store.recent_bytes, engine.queue_bytes, engine.memtable_bytes.saturating_mul(5)];
        let settings = parts.into_iter().fold(0, u64::saturating_add);
        if settings > memory / 8 * 5 { Err(MemoryError::Settings { settings, memory }) } else { Ok(()) }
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
        limits.connections = part(limits.connections, 100);
        limits.requests_in_flight = part(limits.requests_in_flight, 100);
        // A value is copied for the log, the peers and the response.
        limits.body_bytes_in_flight = limits.body_bytes_in_flight.min(memory_bytes / 16).max(2 * limits.value_bytes);
        engine.cache_bytes = part(engine.cache_bytes, MIB);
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
    fn the_least_limit_around_a_process_counts() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("memory.max", "max\n");
        write("a.slice/memory.max", "300\n");
        write("a.slice/b.service/memory.max", "500\n");
        write("memory/memory.limit_in_bytes", "700\n");
        let limit = |group: &str| group_limit(group, root.path());
        assert_eq!(limit("0::/a.slice/b.service"), Some(300));
        assert_eq!(limit("0::/"), None, "no limit");
        assert_eq!(limit("4:memory:/docker/0123"), Some(700), "the inner groups are not visible in a container");
        assert_eq!(limit("3:cpu,cpuacct:/"), None);
        assert_eq!(limit("nonsense"), None);
        write("c.slice/memory.high", "400000000\n");
        write("c.slice/d/memory.max", "500000000\n");
        write("e/memory.high", "1000\n");
        assert_eq!((limit("0::/c.slice/d"), limit("0::/e")), (Some(400_000_000), Some(MEMORY_MIN)));
    }

    #[test]
    fn every_size_gives_valid_settings_and_enough_memory_the_defaults() {
        assert_eq!(Settings::sized_for(8 * FULL), Settings::default());
        assert_eq!(Settings::sized_for(u64::MAX), Settings::default());
        for memory in [0, MEMORY_MIN, 300 * MIB, FULL - 1] {
            assert_eq!(Settings::sized_for(memory).validate(), []);
            assert_eq!(Settings::sized_for(memory).check_memory(memory.max(MEMORY_MIN)), Ok(()), "{memory}");
        }
        assert_eq!(Settings::sized_for(256 * MIB).engine.memtable_bytes, 16 * MIB);
        assert_eq!(Settings::sized_for(WORKER_BYTES).worker_threads, 1);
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

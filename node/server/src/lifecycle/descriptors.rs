//! Raises the process's soft limit on file descriptors, before the node opens its store.
//!
//! Shells and service managers mostly set the limit far below what a node needs: one descriptor for each connection and
//! for each of the storage engine's tables. If the hard limit is too low for that, the node accepts fewer clients.

use rondo_config::Settings;
use rondo_peers::PeerOptions;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors for the engine's tables, which all stay open: 256 GiB in tables of 64 MiB.
const TABLES: u64 = 4_096;
/// Descriptors for further tables, up to 2 TiB, if the hard limit allows them. The number of client connections is not
/// reduced to make room for these.
const FURTHER_TABLES: u64 = 7 * TABLES;
/// Descriptors for listeners, the commit log, small files and the runtime.
const OTHERS: u64 = 256;
/// Descriptors for the runtime of each worker thread.
const PER_WORKER: u64 = 4;

/// Raises the soft limit to fit the connections of clients and other nodes, and the engine's tables. If the hard limit
/// is too low, lowers `limits.connections` with a warning. Must be called before the engine opens its tables.
pub fn provide(settings: &mut Settings) {
    let for_clients = settings.limits.connections;
    let for_workers = PER_WORKER * u64::from(settings.worker_threads);
    let for_peers = PeerOptions::default().server.connections_max as u64;
    let reserve = for_peers + TABLES + OTHERS;
    let needed = for_clients.saturating_add(reserve + for_workers);

    // A sandbox may refuse the change. The limit then stays as it was.
    let new_limit = raised(getrlimit(Resource::Nofile), needed.saturating_add(FURTHER_TABLES));
    let _ = setrlimit(Resource::Nofile, new_limit);
    let allowed = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);

    // Few nodes need the whole reserve, so under a low limit it gets at most half of what the workers leave.
    let available = allowed.saturating_sub(for_workers);
    let left_for_clients = available - reserve.min(available / 2);
    let fit = left_for_clients.max(1).min(for_clients);
    settings.limits.connections = fit;

    if allowed < needed {
        tracing::warn!(
            allowed,
            needed,
            "the file descriptor limit is low, so clients are limited to {fit} connections: raise the hard limit \
             (ulimit -Hn, LimitNOFILE=)"
        );
    }
}

/// Returns `limit` with its soft limit raised to `needed`, as far as the hard limit allows. The soft limit is never
/// lowered. In an [`Rlimit`], `None` means unlimited.
fn raised(limit: Rlimit, needed: u64) -> Rlimit {
    let possible = needed.min(limit.maximum.unwrap_or(u64::MAX));
    let current = limit.current.map(|current| current.max(possible));
    Rlimit { current, maximum: limit.maximum }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_goes_up_as_far_as_it_may_and_never_down() {
        let soft = |current, maximum| raised(Rlimit { current, maximum }, 10_000).current;
        assert_eq!(soft(Some(1_024), Some(20_000)), Some(10_000));
        assert_eq!(soft(Some(1_024), Some(4_096)), Some(4_096));
        assert_eq!(soft(Some(1_024), None), Some(10_000));
        assert_eq!(soft(Some(12_000), Some(20_000)), Some(12_000));
        assert_eq!(soft(None, None), None);
    }
}

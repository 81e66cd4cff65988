//! Raises the soft limit on file descriptors. Shells and service managers mostly set it far below what a node needs.

use rondo_config::Settings;
use rondo_peers::PeerOptions;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// For the engine's tables, which all stay open: 256 GiB in tables of 64 MiB.
const TABLES: u64 = 4_096;
/// For further tables, up to 2 TiB, if the hard limit allows them. Clients do not give way to these.
const FURTHER_TABLES: u64 = 7 * TABLES;
/// For listeners, the commit log, small files and the runtime.
const OTHERS: u64 = 256;
/// For the runtime of each worker.
const PER_WORKER: u64 = 4;

/// Raises the soft limit so that the connections of clients and other nodes, and the engine's tables fit. If the hard limit
/// is too low, it lowers `limits.connections` with a warning. Must be called before the engine opens its tables.
pub fn provide(settings: &mut Settings) {
    let (connections, workers) = (settings.limits.connections, PER_WORKER * u64::from(settings.worker_threads));
    let reserved = PeerOptions::default().server.connections_max as u64 + TABLES + OTHERS;
    let needed = connections.saturating_add(reserved + workers);
    // A sandbox may refuse the change. The limit then stays as it was.
    let _ = setrlimit(Resource::Nofile, raised(getrlimit(Resource::Nofile), needed.saturating_add(FURTHER_TABLES)));
    let allowed = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let shared = allowed.saturating_sub(workers);
    // Few nodes need the whole reserve, so clients keep half of a low limit.
    let fit = (shared - reserved.min(shared / 2)).max(1).min(connections);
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

/// Never below the old limit, never above the hard one. `None` is "unlimited".
fn raised(limit: Rlimit, needed: u64) -> Rlimit {
    let wanted = limit.maximum.map_or(needed, |maximum| needed.min(maximum));
    Rlimit { current: limit.current.map(|current| current.max(wanted)), maximum: limit.maximum }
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

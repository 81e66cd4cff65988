//! Resolves the host names in node addresses, when a connection to a peer is opened.
//!
//! A DNS resolver caches a response for up to half a minute, even a wrong one: the old address of a node that has
//! moved, or that a name does not exist yet. So lookups are avoided while they are likely to give a wrong result:
//!
//! - Every node announces its own socket address (`peer_socket` in its member record). Its peers try that address
//!   first, and look up the host name only after the address has failed for a while.
//! - A process that has just started or is shutting down looks up no names, because the DNS resolver would cache the
//!   response for all nodes.
//!
//! Each name has at most one lookup at a time, on its own thread, and all callers share its result. If no name server
//! is reachable, a lookup takes half a minute, while several connections a second need it.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::error::PeerError;

/// Names are looked up only after the process has run for this long. A node that has announced its socket address must
/// also have been unreachable for this long.
const UNREACHED_MIN: Duration = Duration::from_secs(3);
/// A lookup that takes longer than this is reported as failed.
const SLOW: Duration = Duration::from_secs(2);
/// Maximum number of names kept: those of the largest cluster, and as many again for seeds and nodes that are not
/// members yet.
const NAMES_MAX: usize = 8_192;
/// Maximum number of threads that look up names.
const LOOKUPS_MAX: usize = 32;

type Resolution = Result<Vec<SocketAddr>, Arc<io::Error>>;

/// State of the node addresses that contain host names.
#[derive(Debug)]
pub struct Resolver {
    /// When the process started.
    origin: Instant,
    names: Mutex<BTreeMap<String, HostName>>,
    closed: AtomicBool,
}

#[derive(Debug, Default)]
struct HostName {
    /// Socket address that the node has announced.
    socket: Option<SocketAddr>,
    /// When a node was last reached at this address.
    reached: Option<Instant>,
    /// The lookup that is in progress.
    lookup: Option<Lookup>,
    /// Why the last lookup failed. Cleared when a lookup or a connection succeeds.
    failure: Option<Arc<io::Error>>,
}

#[derive(Clone, Debug)]
struct Lookup {
    began: Instant,
    /// Holds `None` until the lookup has ended.
    result: watch::Receiver<Option<Resolution>>,
}

impl HostName {
    fn has_been_reached_lately(&self, now: Instant) -> bool {
        self.reached.is_some_and(|reached| now.saturating_duration_since(reached) < UNREACHED_MIN)
    }

    /// Describes why this name does not resolve, if its last lookup has failed or the current one is slow.
    fn problem(&self, now: Instant) -> Option<String> {
        if let Some(error) = &self.failure {
            return Some(error.to_string());
        }

        let lookup = self.lookup.as_ref()?;
        let waited = now.saturating_duration_since(lookup.began);
        if waited < SLOW {
            return None;
        }
        Some(format!("no response for {} s", waited.as_secs()))
    }
}

impl Resolver {
    /// `origin` is the time at which the process started.
    pub(super) fn new(origin: Instant) -> Arc<Self> {
        Arc::new(Self { origin, names: Mutex::default(), closed: AtomicBool::new(false) })
    }

    /// Records the socket address that the node with this address has announced.
    pub fn learn(&self, address: &str, socket: Option<SocketAddr>) {
        if !is_literal(address) {
            self.with_entry(address, |name| name.socket = socket);
        }
    }

    /// The socket address that the node with this address has announced.
    pub(super) fn socket(&self, address: &str) -> Option<SocketAddr> {
        self.names.lock().get(address)?.socket
    }

    /// Records that a node was reached at this address.
    pub(super) fn on_reached(&self, address: &str) {
        if !is_literal(address) {
            self.with_entry(address, |name| {
                name.reached = Some(Instant::now());
                name.failure = None;
            });
        }
    }

    /// Prevents further lookups.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }

    /// The names that do not resolve, each with the reason. At most eight, for display.
    pub fn unresolved(&self) -> BTreeMap<String, String> {
        const SHOWN_MAX: usize = 8;

        let now = Instant::now();
        let names = self.names.lock();
        let problems = names.iter().filter_map(|(address, name)| Some((address.clone(), name.problem(now)?)));
        problems.take(SHOWN_MAX).collect()
    }

    /// Resolves an address with the system's resolver. Fails with `TooEarly` while lookups are not allowed.
    pub(super) async fn look_up(self: &Arc<Self>, address: &str) -> Result<Vec<SocketAddr>, PeerError> {
        if let Ok(socket) = address.parse() {
            return Ok(vec![socket]);
        }

        let mut lookup = self.join_or_start_lookup(address)?;
        let found = match lookup.result.wait_for(Option::is_some).await {
            Ok(found) => found.clone().expect("invariant: the wait ends with an answer"),
            Err(_) => Err(Arc::new(io::Error::other("the lookup ended without a result"))),
        };
        found.map_err(|source| PeerError::Resolve { address: address.into(), source })
    }

    /// Returns the lookup in progress, or starts one.
    fn join_or_start_lookup(self: &Arc<Self>, address: &str) -> Result<Lookup, PeerError> {
        let now = Instant::now();
        let too_early = || Err(PeerError::TooEarly(address.into()));

        let has_just_started = now.saturating_duration_since(self.origin) < UNREACHED_MIN;
        if self.closed.load(Ordering::Relaxed) || has_just_started {
            return too_early();
        }

        let running_lookups = self.names.lock().values().filter(|name| name.lookup.is_some()).count();
        self.with_entry(address, |name| {
            if let Some(lookup) = &name.lookup {
                return Ok(lookup.clone());
            }
            if running_lookups >= LOOKUPS_MAX {
                return too_early();
            }

            // The node was reached within `UNREACHED_MIN`, so keep trying its announced socket address.
            if name.socket.is_some() && name.has_been_reached_lately(now) {
                return too_early();
            }

            let lookup = self.spawn_lookup(address, now)?;
            Ok(name.lookup.insert(lookup).clone())
        })
    }

    /// Starts a thread that asks the system's resolver, which blocks.
    fn spawn_lookup(self: &Arc<Self>, address: &str, now: Instant) -> Result<Lookup, PeerError> {
        let (sender, result) = watch::channel(None);
        let resolver = Arc::clone(self);
        let sought = address.to_owned();

        let spawned = std::thread::Builder::new().name("lookup".into()).spawn(move || {
            let found = sought.to_socket_addrs().map(Iterator::collect).map_err(Arc::new);
            resolver.on_resolved(&sought, &found);
            sender.send_replace(Some(found));
        });
        spawned.map_err(|source| PeerError::Resolve { address: address.into(), source: Arc::new(source) })?;

        Ok(Lookup { began: now, result })
    }

    /// Records the end of a lookup. Logs only when the name begins or ceases to fail.
    fn on_resolved(&self, address: &str, found: &Resolution) {
        let failure = found.as_ref().err().cloned();
        let previous_failure = self.with_entry(address, |name| {
            name.lookup = None;
            std::mem::replace(&mut name.failure, failure.clone())
        });

        match (previous_failure, failure) {
            (None, Some(error)) => tracing::warn!(address, %error, "the host name of a node does not resolve"),
            (Some(_), None) => tracing::info!(address, "the host name of a node resolves again"),
            _ => {}
        }
    }

    /// Runs `change` on the entry of an address, under the lock, and creates the entry if necessary. If the table is
    /// full, all names without a running lookup are forgotten first.
    fn with_entry<T>(&self, address: &str, change: impl FnOnce(&mut HostName) -> T) -> T {
        let mut names = self.names.lock();
        if !names.contains_key(address) {
            if names.len() >= NAMES_MAX {
                names.retain(|_, name| name.lookup.is_some());
            }
            names.insert(address.into(), HostName::default());
        }

        change(names.get_mut(address).expect("invariant: the entry was inserted above"))
    }
}

/// Whether an address has no host name.
fn is_literal(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok()
}

//! Resolution of the host names in node addresses.
//!
//! A resolver caches an answer for up to half a minute, even a wrong one: the old address of a node that has moved, or
//! that a name does not exist yet. So every node announces its own socket address (`peer_socket` in its record). Its
//! peers try that first, and look up its host name only after that has failed for a while. A process that has just
//! started or is shutting down looks up no names, because the resolver would cache the answer for all nodes.
//!
//! Each name has at most one lookup at a time, on its own thread. Without a name server a lookup takes half a minute,
//! while several connections a second need it.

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
/// Maximum number of names kept: those of the largest cluster, and as many again for candidates and seeds.
const NAMES_MAX: usize = 8_192;
/// Maximum number of threads that look up names.
const LOOKUPS_MAX: usize = 32;

type Resolution = Result<Vec<SocketAddr>, Arc<io::Error>>;

/// State of the node addresses that contain host names.
#[derive(Debug)]
pub struct Resolver {
    origin: Instant,
    names: Mutex<BTreeMap<String, HostName>>,
    closed: AtomicBool,
}

#[derive(Debug, Default)]
struct HostName {
    /// Socket address that the node has announced.
    socket: Option<SocketAddr>,
    reached: Option<Instant>,
    lookup: Option<Lookup>,
    failure: Option<Arc<io::Error>>,
}

#[derive(Clone, Debug)]
struct Lookup {
    began: Instant,
    answer: watch::Receiver<Option<Resolution>>,
}

impl HostName {
    fn has_been_reached_lately(&self, now: Instant) -> bool {
        self.reached.is_some_and(|reached| now.saturating_duration_since(reached) < UNREACHED_MIN)
    }

    fn trouble(&self, now: Instant) -> Option<String> {
        let slow = self.lookup.as_ref().filter(|lookup| now.saturating_duration_since(lookup.began) >= SLOW);
        match (&self.failure, slow) {
            (Some(error), _) => Some(error.to_string()),
            (None, Some(lookup)) => Some(format!("no response for {} s", now.duration_since(lookup.began).as_secs())),
            (None, None) => None,
        }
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
            self.with(address, |name| name.socket = socket);
        }
    }

    /// The socket address that the node with this address has announced.
    pub(super) fn socket(&self, address: &str) -> Option<SocketAddr> {
        self.names.lock().get(address)?.socket
    }

    /// Records that a node was reached at this address.
    pub(super) fn on_reached(&self, address: &str) {
        if !is_literal(address) {
            self.with(address, |name| (name.reached, name.failure) = (Some(Instant::now()), None));
        }
    }

    /// Prevents further lookups.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }

    /// The names that do not resolve, each with the reason. At most eight, for display.
    pub fn unresolved(&self) -> BTreeMap<String, String> {
        const SHOWN_MAX: usize = 8;
        let (now, names) = (Instant::now(), self.names.lock());
        names.iter().filter_map(|(name, of)| Some((name.clone(), of.trouble(now)?))).take(SHOWN_MAX).collect()
    }

    /// Resolves an address with the system's resolver. Fails with `TooEarly` while lookups are not allowed.
    pub(super) async fn look_up(self: &Arc<Self>, address: &str) -> Result<Vec<SocketAddr>, PeerError> {
        if let Ok(socket) = address.parse() {
            return Ok(vec![socket]);
        }
        let mut lookup = self.begin(address)?;
        let found = match lookup.answer.wait_for(Option::is_some).await {
            Ok(found) => found.clone().expect("invariant: the wait ends with an answer"),
            Err(_) => Err(Arc::new(io::Error::other("the lookup ended without a result"))),
        };
        found.map_err(|source| PeerError::Resolve { address: address.into(), source })
    }

    /// Returns the lookup in progress, or starts one.
    fn begin(self: &Arc<Self>, address: &str) -> Result<Lookup, PeerError> {
        let now = Instant::now();
        let too_early = || Err(PeerError::TooEarly(address.into()));
        if self.closed.load(Ordering::Relaxed) || now.saturating_duration_since(self.origin) < UNREACHED_MIN {
            return too_early();
        }
        let under_way = self.names.lock().values().filter(|name| name.lookup.is_some()).count();
        self.with(address, |name| {
            if let Some(lookup) = &name.lookup {
                return Ok(lookup.clone());
            }
            if under_way >= LOOKUPS_MAX || name.socket.is_some() && name.has_been_reached_lately(now) {
                return too_early();
            }
            let (answered, answer) = watch::channel(None);
            let (names, sought) = (Arc::clone(self), address.to_owned());
            let looking = std::thread::Builder::new().name("lookup".into()).spawn(move || {
                let found = sought.to_socket_addrs().map(Iterator::collect).map_err(Arc::new);
                names.on_resolved(&sought, &found);
                answered.send_replace(Some(found));
            });
            looking.map_err(|source| PeerError::Resolve { address: address.into(), source: Arc::new(source) })?;
            Ok(name.lookup.insert(Lookup { began: now, answer }).clone())
        })
    }

    fn on_resolved(&self, address: &str, found: &Resolution) {
        let failure = found.as_ref().err().cloned();
        let before = self.with(address, |name| {
            name.lookup = None;
            std::mem::replace(&mut name.failure, failure.clone())
        });
        match (before, failure) {
            (None, Some(error)) => tracing::warn!(address, %error, "the host name of a node does not resolve"),
            (Some(_), None) => tracing::info!(address, "the host name of a node resolves again"),
            _ => {}
        }
    }

    fn with<T>(&self, address: &str, change: impl FnOnce(&mut HostName) -> T) -> T {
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

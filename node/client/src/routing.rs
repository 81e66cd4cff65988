//! Finds the replicas of a key, so that a request need not be forwarded (Dynamo, SOSP 2007, section 6.4).
//!
//! A client is configured with *endpoints*, the addresses of some nodes or of a proxy. From one of them it reads the
//! *routing table*, its copy of the ring with the addresses of all members:
//!
//! 1. The first request finds no table. It starts a refresh in the background, and goes to an endpoint.
//! 2. Later requests look up their key's replicas, and go straight to them.
//! 3. A request that finds the table 10 s old starts the next refresh. It never waits for it.
//!
//! Any node accepts any request, so a stale table costs only a hop. An idle client sends nothing.

mod endpoints;
mod member;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rondo_api::Ring;
use rondo_ring::{PartitionCount, Token};
use tokio::runtime::Handle;

use crate::{Client, Endpoint, Request};
use endpoints::KnownMembers;
pub(crate) use member::Member;

/// The age at which the routing table is refreshed.
const TABLE_AGE_MAX: Duration = Duration::from_secs(10);

/// When requests go straight to the replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Routing {
    /// The default: only if every endpoint is the address of a member. Any other endpoint may be a proxy, which must
    /// not be bypassed.
    IfEndpointsAreMembers,

    Always,
    Never,
}

/// Keeps the routing table of a client and its clones.
pub(crate) struct Router {
    cache: Mutex<TableCache>,
    routing: Routing,

    /// The client's endpoints that have turned out to be members.
    known_members: KnownMembers,
}

#[derive(Default)]
struct TableCache {
    table: Option<Arc<RoutingTable>>,

    /// When the last refresh began.
    requested_at: Option<Instant>,
}

struct RoutingTable {
    partitions: PartitionCount,

    /// The replicas of each partition, as indexes into `members`.
    replicas: Vec<Vec<usize>>,

    /// All members. `None` for those without an address, such as members that are down.
    members: Vec<Option<Arc<Member>>>,
}

impl Router {
    /// Creates a router, unless routing is turned off.
    pub(crate) fn new(routing: Routing) -> Option<Self> {
        if routing == Routing::Never {
            return None;
        }

        Some(Self { cache: Mutex::default(), routing, known_members: KnownMembers::default() })
    }

    /// Returns the replicas of a key that are known to respond, in the order of its preference list.
    ///
    /// The client need not know the bucket's N. Any N takes a prefix of that list, so the first node is a replica in
    /// every bucket. It is also the one that leads a linearizable key and evaluates conditions.
    ///
    /// With regions, only the replicas in the endpoints' region are used. They forward requests on buckets that are
    /// stored elsewhere.
    pub(crate) fn replicas(&self, client: &Client, token: Token) -> Vec<Arc<Member>> {
        if !can_spawn_tasks() {
            return Vec::new();
        }
        let Some(table) = self.table_refreshing_if_old(client) else { return Vec::new() };

        let partition = table.partitions.partition_of(token);
        table.usable_replicas(usize::from(partition.0))
    }

    /// Returns some members that are known to respond, for a request without known replicas. If that request is slow, a
    /// second attempt (a *hedge*) can go to one of them.
    pub(crate) fn spares(&self) -> Vec<Arc<Member>> {
        if !can_spawn_tasks() {
            return Vec::new();
        }
        let Some(table) = self.cache.lock().table.clone() else { return Vec::new() };

        // The replicas of any partition will do.
        table.usable_replicas(0)
    }

    /// Returns the current table. If it is missing or old, also starts a refresh in the background.
    fn table_refreshing_if_old(&self, client: &Client) -> Option<Arc<RoutingTable>> {
        let mut cache = self.cache.lock();

        if cache.requested_at.is_none_or(|at| at.elapsed() >= TABLE_AGE_MAX) {
            cache.requested_at = Some(Instant::now());

            let client = client.with_timeout(TABLE_AGE_MAX).failing_fast();
            tokio::spawn(refresh(client, cache.table.clone()));
        }

        cache.table.clone()
    }
}

/// Whether a Tokio runtime is available. Routing needs one for its background tasks, and is skipped without it, as when
/// a program prepares a dump outside a runtime.
fn can_spawn_tasks() -> bool {
    Handle::try_current().is_ok()
}

/// Reads the ring from an endpoint, and replaces the routing table. After a failure, the old table stays.
async fn refresh(client: Client, old: Option<Arc<RoutingTable>>) {
    let Ok(answer) = client.send(&Request::get("/v1/partitions")).await else { return };
    let Ok(ring) = answer.successful().and_then(|answer| answer.json()) else { return };

    // A node that is cut off reports most members without an address. Keep the old table, so that the client can still
    // reach those members.
    if old.is_some() && is_cut_off(&ring) {
        return;
    }

    let Some(router) = &client.shared.router else { return };
    let endpoints = &client.shared.endpoints;
    // `include` returns whether all endpoints are among the members' addresses.
    let may_route = router.routing == Routing::Always || router.known_members.include(endpoints, &ring.addresses).await;

    if may_route {
        let table = RoutingTable::new(ring, &client, old.as_deref());
        router.cache.lock().table = table.map(Arc::new);
    }
}

/// Whether the node that has sent the ring sees at most half of the members.
pub(crate) fn is_cut_off(ring: &Ring) -> bool {
    // A node of an earlier release sends no addresses.
    if ring.addresses.is_empty() {
        return false;
    }

    let members_seen = ring.addresses.iter().flatten().count();
    2 * members_seen <= ring.addresses.len()
}

impl RoutingTable {
    /// Builds the table from a node's ring. Returns `None` if its number of partitions is invalid. A node of an earlier
    /// release sends no addresses, which gives a table without members.
    fn new(ring: Ring, client: &Client, old: Option<&Self>) -> Option<Self> {
        // `owners` has each partition's replicas. With regions, `local_owners` has those in the responding node's
        // region.
        let replicas = if ring.local_owners.is_empty() { ring.owners } else { ring.local_owners };
        let partition_count = replicas.len().try_into().ok()?;
        let partitions = PartitionCount::new(partition_count).ok()?;

        // Members that stay are taken over from the old table, so that they keep their connections.
        let old_members: HashMap<_, _> = old
            .into_iter()
            .flat_map(|old| old.members.iter().flatten())
            .map(|member| ((member.cluster(), member.endpoint().authority()), member))
            .collect();
        let member_at = |endpoint: Endpoint| match old_members.get(&(&*ring.cluster_id, endpoint.authority())) {
            Some(&member) => Some(member.clone()),
            None => Member::new(endpoint, &ring.cluster_id, &client.shared.transport),
        };

        // Members advertise no scheme. If any endpoint uses TLS, no member gets a request without it.
        let endpoints = &client.shared.endpoints;
        let scheme_source = endpoints.iter().find(|endpoint| endpoint.is_tls()).unwrap_or(&endpoints[0]);

        let mut members = Vec::with_capacity(ring.addresses.len());
        for address in &ring.addresses {
            // `beside` makes an endpoint for this address, with the scheme of `scheme_source`.
            let endpoint = address.as_ref().and_then(|address| scheme_source.beside(address));
            members.push(endpoint.and_then(member_at));
        }

        Some(Self { partitions, replicas, members })
    }

    /// The replicas of a partition that can get requests now. For a member that cannot, `is_usable` also starts a check
    /// in the background if one is due.
    fn usable_replicas(&self, partition: usize) -> Vec<Arc<Member>> {
        let members = self.replicas[partition].iter().filter_map(|&replica| self.members.get(replica)?.as_ref());
        members.filter(|member| member.is_usable()).cloned().collect()
    }
}

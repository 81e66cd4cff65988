//! Finds the replicas of a key, so that a write need not be forwarded (Dynamo, SOSP 2007, section 6.4).
//!
//! Any node takes any request, so a stale table costs only a hop. Requests start the work in the background that is due,
//! and never wait for it (K4). An idle client sends nothing.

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

/// The age at which the table is read again.
const TABLE_AGE_MAX: Duration = Duration::from_secs(10);

/// When requests go straight to the replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Routing {
    IfEndpointsAreMembers,
    Always,
    Never,
}

pub(crate) struct Router {
    /// The table of replicas, and when it was last asked for.
    table: Mutex<(Option<Arc<Table>>, Option<Instant>)>,
    routing: Routing,
    members: KnownMembers,
}

struct Table {
    partitions: PartitionCount,
    /// Indexes of `members` for each partition.
    replicas: Vec<Vec<usize>>,
    /// `None` for those that are not up.
    members: Vec<Option<Arc<Member>>>,
}

impl Router {
    pub(crate) fn new(routing: Routing) -> Option<Self> {
        (routing != Routing::Never).then(|| Self { table: Mutex::default(), routing, members: KnownMembers::default() })
    }

    /// The replicas of a key that are known to answer, in the order of its preference list. A bucket with any N has a prefix
    /// of that list, so the first one owns the key in every bucket. It also leads the register and judges conditions.
    ///
    /// With regions, only the replicas in that of the endpoints are used. They forward requests on buckets that are elsewhere.
    pub(crate) fn replicas(&self, client: &Client, token: Token) -> Vec<Arc<Member>> {
        // A dump can be prepared outside of a runtime, where no work in the background can begin.
        let Some(table) = Handle::try_current().ok().and_then(|_| self.table(client)) else { return Vec::new() };
        table.usable_replicas(usize::from(table.partitions.partition_of(token).0))
    }

    /// Some members that are known to answer, for a request that has no replica.
    pub(crate) fn spares(&self) -> Vec<Arc<Member>> {
        let table = Handle::try_current().ok().and_then(|_| self.table.lock().0.clone());
        table.map(|table| table.usable_replicas(0)).unwrap_or_default()
    }

    fn table(&self, client: &Client) -> Option<Arc<Table>> {
        let (table, asked_at) = &mut *self.table.lock();
        if asked_at.is_none_or(|at| at.elapsed() >= TABLE_AGE_MAX) {
            *asked_at = Some(Instant::now());
            tokio::spawn(refresh(client.with_timeout(TABLE_AGE_MAX).failing_fast(), table.clone()));
        }
        table.clone()
    }
}

/// Without an answer, the old table stays.
async fn refresh(client: Client, old: Option<Arc<Table>>) {
    let answer = client.send(&Request::get("/v1/partitions")).await;
    let Ok(ring) = answer.and_then(|answer| answer.successful()?.json()) else { return };
    // The table of a node that is cut off would leave the client no other member to turn to.
    if old.is_some() && is_cut_off(&ring) {
        return;
    }
    let Some(router) = &client.shared.router else { return };
    if router.routing == Routing::Always || router.members.include(&client.shared.endpoints, &ring.addresses).await {
        let table = Table::new(ring, &client, old.as_deref());
        router.table.lock().0 = table.map(Arc::new);
    }
}

/// Whether the node that has sent the ring sees at most half of the members. An earlier release sends no addresses.
pub(crate) fn is_cut_off(ring: &Ring) -> bool {
    !ring.addresses.is_empty() && 2 * ring.addresses.iter().flatten().count() <= ring.addresses.len()
}

impl Table {
    fn usable_replicas(&self, partition: usize) -> Vec<Arc<Member>> {
        let members = self.replicas[partition].iter().filter_map(|&replica| self.members.get(replica)?.as_ref());
        members.filter(|member| member.is_usable()).cloned().collect()
    }

    /// Members that stay keep their connections. A node of an earlier release gives no addresses.
    fn new(ring: Ring, client: &Client, old: Option<&Self>) -> Option<Self> {
        let replicas = if ring.local_owners.is_empty() { ring.owners } else { ring.local_owners };
        let partitions = PartitionCount::new(replicas.len().try_into().ok()?).ok()?;
        let old = old.into_iter().flat_map(|old| old.members.iter().flatten());
        let known: HashMap<_, _> =
            old.map(|member| ((member.cluster(), member.endpoint().authority()), member)).collect();
        // With one endpoint that needs TLS, no member gets a request without it.
        let endpoints = &client.shared.endpoints;
        let model = endpoints.iter().find(|endpoint| endpoint.is_tls()).unwrap_or(&endpoints[0]);
        let member = |endpoint: Endpoint| match known.get(&(&*ring.cluster_id, endpoint.authority())) {
            Some(&member) => Some(member.clone()),
            None => Member::new(endpoint, &ring.cluster_id, &client.shared.transport),
        };
        let members = ring.addresses.iter().map(|address| member(model.beside(address.as_ref()?)?)).collect();
        Some(Self { partitions, replicas, members })
    }
}

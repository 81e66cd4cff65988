//! Looks at the operations that reach a replica. Some mutants are defects of this handler.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{Refusal, ReplicaReply, ReplicaRequest, ReplicaValue, ReplyTo};
use rondo_host::simulated::BoxFuture;
use rondo_peers::{Arrival, PeerHandler};
use rondo_ring::{Epoch, NodeId};
use rondo_server::Service;
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::Store;
use rondo_storage::versions::Object;

use crate::world::machine::draw;

/// A handler in front of the node's own.
pub(crate) struct Tap {
    inner: Arc<dyn PeerHandler>,
    service: Arc<Service>,
    store: Arc<Store>,
}

impl Tap {
    pub(crate) fn before(inner: Arc<dyn PeerHandler>, service: Arc<Service>, store: Arc<Store>) -> Arc<Self> {
        Arc::new(Self { inner, service, store })
    }

    /// Whether reads of the key do not ask this node yet.
    fn is_receiver(&self, key: &Key) -> bool {
        self.service.view().is_some_and(|view| {
            let placement = view.placement(key.token(), self.service.replication(&view, key.bucket()));
            !placement.read_set().contains(&view.this())
        })
    }

    /// Serves an operation late, whatever the fence says by then.
    fn serve_late(&self, from: NodeId, request: ReplicaRequest, arrival: Arrival, reply: ReplyTo) {
        let inner = self.inner.clone();
        rondo_host::spawn(async move {
            tokio::time::sleep(draw(|random| random.duration(Duration::ZERO, Duration::from_millis(1_500)))).await;
            inner.replica(from, request, Arrival { planned: Epoch::ANY, ..arrival }, reply);
        });
    }
}

impl PeerHandler for Tap {
    fn replica(&self, from: NodeId, mut request: ReplicaRequest, mut arrival: Arrival, reply: ReplyTo) {
        let is_dead = |key: &Key| Store::decode(&self.store.stored(key)).is_some_and(|object| !object.has_value());
        if mutant("stamps the newest epoch") {
            arrival.planned = self.service.view().map_or(arrival.planned, |view| view.topology().epoch());
        }
        match &mut request {
            ReplicaRequest::Forward(_) => reached("forwards"),
            ReplicaRequest::Hint { .. } => reached("hints kept"),
            ReplicaRequest::Deliver { .. } => reached("hints sent"),
            ReplicaRequest::Read { key, .. } if mutant("filters tombstones") && is_dead(key) => {
                return reply(Ok(ReplicaReply::Value(ReplicaValue::Missing)));
            }
            ReplicaRequest::Read { key, .. } if mutant("mixes up keys") && draw(|random| random.chance(50)) => {
                *key = Key::new(key.bucket(), "k0").expect("a valid key");
            }
            ReplicaRequest::Merge { object, .. } if mutant("forgets what was replaced") => {
                let mut bare = Object::decode(object).unwrap_or_default();
                bare.context = bare.dots().collect();
                *object = bare.encode();
            }
            // With the stable context of an earlier time, a receiver takes older versions for replaced ones.
            ReplicaRequest::Merge { key, object, .. } if mutant("keeps old contexts") && self.is_receiver(key) => {
                let mut thinned = Object::decode(object).unwrap_or_default();
                let newest = thinned.dots().map(|dot| dot.counter).max();
                thinned.siblings.retain(|sibling| Some(sibling.dot.counter) == newest);
                *object = thinned.encode();
            }
            ReplicaRequest::Merge { key, .. } if mutant("old owners suffice") && self.is_receiver(key) => {
                reply(Ok(ReplicaReply::Merged));
                return self.serve_late(from, request, arrival, Box::new(drop));
            }
            ReplicaRequest::Merge { key, .. }
                if mutant("compares the fence first") && self.store.read(key, arrival.planned).is_ok() =>
            {
                return self.serve_late(from, request, arrival, reply);
            }
            _ => {}
        }
        self.inner.replica(from, request, arrival, Box::new(|result| reply(result.map(pass_on))));
    }

    fn control(&self, from: NodeId, from_addr: SocketAddr, body: Bytes) -> BoxFuture<'static, Bytes> {
        self.inner.control(from, from_addr, body)
    }

    fn epoch_seen(&self, from: NodeId, epoch: Epoch) {
        self.inner.epoch_seen(from, epoch);
    }
}

fn pass_on(mut reply: ReplicaReply) -> ReplicaReply {
    match &mut reply {
        ReplicaReply::Moved(_) if mutant("names no new owners") => return ReplicaReply::Refused(Refusal::Storage),
        ReplicaReply::Moved(_) => reached("operations refused as moved"),
        ReplicaReply::Listed(page) if mutant("lists too little") => drop(page.rows.pop()),
        _ => {}
    }
    reply
}

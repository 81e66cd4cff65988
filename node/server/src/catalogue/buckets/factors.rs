//! Works out the replication factors (N) that buckets have in force, for repair, the store and the topology.
//!
//! A bucket's property `n` is only the requested N. The catalogue also has the bucket's *first N*, with which it got
//! its data. A later change of `n` needs a *resize*, in which the topology moves that data. From then on the topology
//! has a `Replication` for the bucket: its N before and after the resize. For a bucket that goes from 3 to 5:
//!
//! ```text
//!                       n   first N   topology   factors()   in_force()
//! at first              3   3         -          3           3
//! an operator sets n=5  5   3         -          3           3
//! the data is copied    5   3         3 to 5     3           3 and 5
//! the resize is done    5   3         5          5           5
//! ```
//!
//! `factors()` has one N for each bucket: the one whose replicas have all writes. `in_force()` is the set of every N
//! that requests use, over all buckets.
//!
//! A first N has the type `FirstN`, which also says where the number came from:
//!
//! - `Own(3)`: the bucket was given an N of its own.
//! - `Default(3)`: the bucket follows the default N, which was 3 at bootstrap. If the default is resized to 5, this
//!   bucket gets N=5 with it, and its first N stays `Default(3)`.
//!
//! The maps here list the default like a bucket with the empty name (`Topology::DEFAULTS`), which stands for all
//! buckets that are not listed.
//!
//! Most buckets simply follow the default. So the functions here do not go through all buckets (`by_name`), but only
//! through the `unusual` ones: those whose first N is `Own`, whose `n` has changed while they had data, or that are
//! *fenced*, that is, paused while they are empty and get another mode or N.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use rondo_ring::topology::TopologyFacts;
use rondo_ring::{FirstN, Replication, ReplicationFactor, Topology};
use rondo_storage::store::Store;
use xxhash_rust::xxh3::Xxh3;

use super::{BucketMap, Buckets};

impl Buckets {
    /// The N with which a bucket began. See [`Bucket::first_n`](rondo_coordinator::Bucket::first_n).
    pub(crate) fn first_n(&self, name: &str) -> FirstN {
        match self.unusual.load().get(name) {
            Some(bucket) => bucket.first_n(),
            None => self.defaults.load().bucket().first_n(),
        }
    }

    /// Like [`first_n`](Self::first_n), but `None` while the bucket is fenced. An empty bucket gets a new first N
    /// without a resize, and other nodes may already use that.
    pub(crate) fn first_n_unless_fenced(&self, name: &str) -> Option<FirstN> {
        match self.unusual.load().get(name) {
            Some(bucket) if bucket.state.fence.is_some() => None,
            Some(bucket) => Some(bucket.first_n()),
            None => Some(self.defaults.load().bucket().first_n()),
        }
    }

    /// The N of each bucket that may have one of its own, and under the empty name the N of all others. During a resize
    /// it is the old N, because only the old replicas have all writes.
    pub(crate) fn factors(&self) -> BTreeMap<String, u8> {
        self.factors_with(&self.unusual.load())
    }

    /// Like [`factors`](Self::factors), but computed from the given map of unusual buckets, which may not be in force
    /// yet.
    pub(super) fn factors_with(&self, unusual: &BucketMap) -> BTreeMap<String, u8> {
        let topology = self.topology.load();
        let mut factors = BTreeMap::new();

        for (name, first) in self.first_factors(unusual) {
            // `replication` is the bucket's N before and after its resize, or twice its first N if there was none. The
            // topology is `None` until this node has one.
            let n = match &*topology {
                Some(topology) => topology.n_with_all_writes(topology.replication(name, first)),
                None => first.n(),
            };
            factors.insert(name.into(), n.get());
        }

        // A resize in the topology counts even if this node's catalogue does not list the bucket as unusual.
        if let Some(topology) = &*topology {
            for (name, replication) in topology.resized_buckets() {
                factors.insert(name.into(), topology.n_with_all_writes(replication).get());
            }
        }

        factors
    }

    /// The first N of each of these buckets, and under the empty name the first N of all others.
    fn first_factors<'a>(&self, unusual: &'a BucketMap) -> impl Iterator<Item = (&'a str, FirstN)> + use<'a> {
        let own = unusual.iter().map(|(name, bucket)| (&**name, bucket.first_n()));
        own.chain([(Topology::DEFAULTS, self.defaults().first_n())])
    }

    /// A hash of the [`factors`](Self::factors). It changes with the N of any bucket, and is equal on nodes that have
    /// the same properties. Anti-entropy uses it to check that two nodes agree on where keys belong.
    pub(crate) fn factors_hash(&self) -> u64 {
        self.factors_hash.load(Ordering::Acquire)
    }

    /// Updates the hash that [`factors_hash`](Self::factors_hash) returns.
    pub(super) fn hash_factors(&self, factors: &BTreeMap<String, u8>) {
        let mut hasher = Xxh3::new();
        for (name, n) in factors {
            hasher.update(name.as_bytes());
            hasher.update(&[0, *n]);
        }
        self.factors_hash.store(hasher.digest(), Ordering::Release);
    }

    /// The values of N that linearizable buckets have. Each of them began with an N of its own, and so is in `unusual`.
    pub(crate) fn register_factors(&self) -> BTreeSet<ReplicationFactor> {
        self.unusual.load().values().filter(|bucket| bucket.is_linearizable()).map(|bucket| bucket.n).collect()
    }

    /// Every N that some bucket has. A bucket that is being resized counts with both its old and its new N.
    pub fn in_force(&self) -> BTreeSet<ReplicationFactor> {
        let topology = self.topology.load();
        let mut factors = self.never_resized();

        if let Some(topology) = &*topology {
            for (_, replication) in topology.resized_buckets() {
                factors.insert(replication.before);
                factors.insert(replication.after);
            }
        }

        factors
    }

    /// Every N of the buckets that were never resized, neither by themselves nor with the default that they follow.
    pub(crate) fn never_resized(&self) -> BTreeSet<ReplicationFactor> {
        let unusual = self.unusual.load();
        let topology = self.topology.load();

        let mut factors = BTreeSet::new();
        for (name, first) in self.first_factors(&unusual) {
            let was_resized = topology.as_ref().is_some_and(|topology| topology.resize_of(name, first).is_some());
            if !was_resized {
                factors.insert(first.n());
            }
        }
        factors
    }

    /// The largest N in force.
    pub(crate) fn n_max(&self) -> ReplicationFactor {
        self.in_force().pop_last().expect("invariant: there is a default")
    }

    /// The smallest N in force.
    pub(crate) fn n_min(&self) -> ReplicationFactor {
        self.in_force().pop_first().expect("invariant: there is a default")
    }

    /// Adds the buckets that may need a resize to the `facts` from which the next topology is computed.
    ///
    /// In the example at the top, this adds `before: 3, after: 5`: the bucket's first N and its requested N. The entry
    /// is added even after the resize is done. The topology has the progress, from which it works out what is left to
    /// do.
    pub(crate) fn add_wanted(&self, topology: &Topology, facts: &mut TopologyFacts) {
        let by_name = self.by_name.load();
        let unusual = self.unusual.load();
        let was_default_resized = self.current_defaults().was_resized();

        // `resized_from` is set once a bucket's `n` has changed while it had data. A bucket that the topology has
        // resized before is added too, but only if this node's catalogue has it, and so knows its requested N.
        let marked = unusual.iter().filter(|(_, bucket)| bucket.state.resized_from.is_some()).map(|(name, _)| &**name);
        let resized = topology.resized_buckets().map(|(name, _)| name).filter(|name| by_name.contains_key(*name));

        for name in marked.chain(resized) {
            let bucket = self.get(name);
            facts.factors.insert(name.into(), Replication { before: bucket.first_n().n(), after: bucket.n });
            // Rare: the bucket began with the default N (`first_default`), and the default has changed. Say the default
            // went from 3 to 5, and the bucket now asks for 4. Its data may be on 5 replicas, although `before` says 3.
            if was_default_resized && bucket.state.first_default.is_some() {
                facts.began_with_default.insert(name.into());
            }
        }

        if was_default_resized {
            let defaults = self.defaults();
            let wanted = Replication { before: defaults.first_n().n(), after: defaults.n };
            facts.factors.insert(Topology::DEFAULTS.into(), wanted);
        }
    }
}

/// Tells the store the N of each bucket. With a higher N, this node may be a replica of more keys than before.
pub(crate) fn follow_replication(store: &Store, factors: &BTreeMap<String, u8>) {
    if let Err(error) = store.stability().follow_replication(factors) {
        tracing::warn!(%error, "could not record the replication factors of the buckets; they will be recorded after \
            the next start");
    }
}

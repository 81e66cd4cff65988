//! Bucket properties in the form that requests need. They are parsed once, when the catalogue changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use rondo_coordinator::{Bucket, BucketState, TrafficLimits};
use rondo_gossip::Entry;
use rondo_gossip::catalogue::Entries;
use rondo_ring::topology::Role;
use rondo_ring::{Replication, ReplicationFactor, Topology};
use rondo_storage::store::{BucketRule, BucketRules, IndexId, Store};
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::sync::Notify;
use xxhash_rust::xxh3::Xxh3;

use crate::catalogue::access;
use crate::request::rate_limit::RateLimits;

/// The properties of all buckets. Shared by all workers; a lookup takes no lock.
pub struct Buckets {
    defaults: ArcSwap<Bucket>,
    set: ArcSwap<BucketMap>,
    /// The part of `set` that matters to more than the bucket's own requests. Searches look only at these few.
    unusual: ArcSwap<BucketMap>,
    /// The buckets with limits on their traffic.
    limited: ArcSwap<HashMap<String, LimitedBucket>>,
    /// The topology in force. It has the N of the buckets that were resized.
    topology: ArcSwapOption<Topology>,
    /// See [`replication`](Self::replication).
    replication: AtomicU64,
    /// Wakes the worker that builds indexes.
    indexes_changed: Notify,
}

type BucketMap = HashMap<Arc<str>, Arc<Bucket>>;

/// The limits of a bucket, with what was used.
type LimitedBucket = (TrafficLimits, Arc<RateLimits>);

impl Buckets {
    /// Starts with the defaults only.
    pub(crate) fn new(defaults: Bucket) -> Self {
        let buckets = Self {
            defaults: ArcSwap::from_pointee(defaults),
            set: ArcSwap::default(),
            unusual: ArcSwap::default(),
            limited: ArcSwap::default(),
            topology: ArcSwapOption::empty(),
            replication: AtomicU64::default(),
            indexes_changed: Notify::new(),
        };
        buckets.note_replication();
        buckets
    }

    /// Uses the cluster's N for buckets without properties of their own, even if this node's setting differs.
    pub(crate) fn follow(&self, n: ReplicationFactor) {
        let own = self.defaults.load().n;
        if own != n {
            tracing::warn!(
                setting = own.get(),
                cluster = n.get(),
                "the setting n differs from the cluster's n, which is used instead"
            );
            self.defaults.store(Arc::new(Bucket { n, ..Bucket::default() }));
            self.note_replication();
        }
    }

    /// Takes a topology before it is put into force. Only the membership task may call this.
    pub(crate) fn follow_topology(&self, topology: &Arc<Topology>, store: &Store) {
        self.topology.store(Some(topology.clone()));
        let factors = self.factors();
        self.set_replication(&factors);
        follow_replication(store, &factors);
        let lost = topology.members().iter().filter(|member| member.role == Role::Lost).count();
        let may_lack_writes = |bucket: &Arc<Bucket>| {
            let n = bucket.n.min(bucket.first_n());
            bucket.keep_changes.is_some() && lost >= bucket.w.count(n).unwrap_or(2).min(n.get()).into()
        };
        if lost > 0 && self.set.load().values().any(may_lack_writes) {
            store.kept().note_gap();
        }
    }

    /// The N of each bucket that may have one of its own, and under the empty name that of all others.
    pub(crate) fn factors(&self) -> BTreeMap<String, u8> {
        self.factors_with(&self.unusual.load())
    }

    fn factors_with(&self, unusual: &BucketMap) -> BTreeMap<String, u8> {
        let own = unusual.iter().map(|(name, bucket)| (name.to_string(), bucket.first_n()));
        let topology = self.topology.load();
        let resized = topology.iter().flat_map(|topology| topology.filled_factors()).map(|(name, n)| (name.into(), n));
        own.chain(resized).chain([(String::new(), self.defaults.load().n)]).map(|(name, n)| (name, n.get())).collect()
    }

    /// A number that changes with the N of any bucket. Equal on nodes that have the same properties.
    pub(crate) fn replication(&self) -> u64 {
        self.replication.load(Ordering::Acquire)
    }

    fn note_replication(&self) {
        self.set_replication(&self.factors());
    }

    fn set_replication(&self, factors: &BTreeMap<String, u8>) {
        let mut hasher = Xxh3::new();
        for (name, n) in factors {
            hasher.update(name.as_bytes());
            hasher.update(&[0, *n]);
        }
        self.replication.store(hasher.digest(), Ordering::Release);
    }

    /// Properties of a bucket, or the cluster's defaults.
    pub(crate) fn get(&self, name: &str) -> Arc<Bucket> {
        self.set.load().get(name).cloned().unwrap_or_else(|| self.defaults.load_full())
    }

    /// See [`Bucket::first_n`].
    pub(crate) fn first_n(&self, name: &str) -> ReplicationFactor {
        self.unusual.load().get(name).map_or_else(|| self.defaults.load().n, |bucket| bucket.first_n())
    }

    /// The limits on the traffic of a bucket, if it has some.
    pub fn rate_limits(&self, name: &str) -> Option<Arc<RateLimits>> {
        let limited = self.limited.load();
        if limited.is_empty() { None } else { limited.get(name).map(|(_, rate)| rate.clone()) }
    }

    /// The buckets that are fenced, each with its fence.
    pub(crate) fn fences(&self) -> BTreeSet<(String, u64)> {
        let unusual = self.unusual.load();
        unusual.iter().filter_map(|(name, bucket)| bucket.state.fence.map(|fence| (name.to_string(), fence))).collect()
    }

    /// Waits until the store may have other indexes to build or remove. Only one task may call this.
    pub(crate) async fn indexes_changed(&self) {
        self.indexes_changed.notified().await;
    }

    /// The values of N that linearizable buckets have.
    pub(crate) fn register_factors(&self) -> BTreeSet<ReplicationFactor> {
        self.unusual.load().values().filter(|bucket| bucket.is_linearizable()).map(|bucket| bucket.n).collect()
    }

    /// Properties of a bucket that has none of its own.
    pub fn defaults(&self) -> Arc<Bucket> {
        self.defaults.load_full()
    }

    /// All buckets with their own properties, in order of names.
    pub fn all(&self) -> Vec<(String, Arc<Bucket>)> {
        let mut all: Vec<_> = self.set.load().iter().map(|(name, bucket)| (name.to_string(), bucket.clone())).collect();
        all.retain(|(_, bucket)| bucket.state.has_properties);
        all.sort_by(|a, b| a.0.cmp(&b.0));
        all
    }

    /// Every N that a bucket has, before or after a resize.
    pub fn in_force(&self) -> BTreeSet<ReplicationFactor> {
        let topology = self.topology.load();
        let resized = topology.iter().flat_map(|topology| topology.resized_buckets());
        resized.flat_map(|(_, n)| [n.before, n.after]).chain(self.never_resized()).collect()
    }

    /// Every N of the buckets that were never resized. The default is among them.
    pub(crate) fn never_resized(&self) -> BTreeSet<ReplicationFactor> {
        let (unusual, topology) = (self.unusual.load(), self.topology.load());
        let own = unusual.iter().filter(|(name, _)| topology.as_ref().is_none_or(|t| t.resized(name).is_none()));
        own.map(|(_, bucket)| bucket.first_n()).chain([self.defaults.load().n]).collect()
    }

    /// The largest N in force.
    pub(crate) fn n_max(&self) -> ReplicationFactor {
        self.in_force().pop_last().expect("invariant: there is a default")
    }

    /// The smallest N in force.
    pub(crate) fn n_min(&self) -> ReplicationFactor {
        self.in_force().pop_first().expect("invariant: there is a default")
    }

    /// The buckets whose owners only a resize can change, each with its first N and the N that it is to have. A bucket that
    /// this node has not heard of is left as it is.
    pub(crate) fn wanted(&self, topology: &Topology) -> BTreeMap<String, Replication> {
        let (set, unusual) = (self.set.load(), self.unusual.load());
        let marked = unusual.iter().filter(|(_, bucket)| bucket.state.resized_from.is_some()).map(|(name, _)| &**name);
        let is_known = |name: &&str| set.contains_key(*name);
        let resized = topology.resized_buckets().map(|(name, _)| name).filter(is_known);
        let wanted = |name: &str| {
            let bucket = self.get(name);
            (name.to_owned(), Replication { before: bucket.first_n(), after: bucket.n })
        };
        marked.chain(resized).map(wanted).collect()
    }

    /// Replaces the table by these entries. A bucket whose entry this release cannot read gets the defaults.
    /// Only the membership task may call this: of two concurrent calls, the older could win. The store learns
    /// of the new N of buckets before they take effect.
    pub(crate) fn take(&self, entries: &dyn Entries, store: &Store) {
        let mut set = BucketMap::with_capacity(entries.count());
        self.parse(entries.values(), &mut set);
        self.put_in_force(set, entries.are_decided(), store);
    }

    /// Like [`take`](Self::take), if only the entries with these names may differ from those in force.
    pub(crate) fn change(&self, entries: &dyn Entries, names: &[&str], store: &Store) {
        let mut set = BucketMap::clone(&self.set.load());
        names.iter().for_each(|name| drop(set.remove(*name)));
        self.parse(names.iter().filter_map(|&name| Some((name, entries.value(name)?))), &mut set);
        self.put_in_force(set, entries.are_decided(), store);
    }

    fn parse<'a>(&self, entries: impl Iterator<Item = (&'a str, &'a str)>, set: &mut BucketMap) {
        let (mut by_text, defaults) = (HashMap::new(), self.defaults());
        for (name, text) in entries.filter(|(name, _)| !access::is_token(name)) {
            match by_text.entry(text).or_insert_with(|| read_entry(text, &defaults).map(Arc::new)) {
                Some(bucket) => drop(set.insert(name.into(), bucket.clone())),
                None => tracing::warn!(
                    bucket = name,
                    "cannot read bucket properties written by another release, using the defaults"
                ),
            }
        }
    }

    fn put_in_force(&self, set: BucketMap, are_decided: bool, store: &Store) {
        let n = self.defaults.load().n;
        // The previous release has every bucket in its number for the replication, so that is needed to agree with it.
        let unusual = set.iter().filter(|(_, bucket)| !are_decided || is_unusual(bucket, n));
        let unusual: BucketMap = unusual.map(|(name, bucket)| (name.clone(), bucket.clone())).collect();
        let factors = self.factors_with(&unusual);
        // First, so that what the owners agreed on before is refused from here on.
        self.set_replication(&factors);
        follow_replication(store, &factors);
        let leased = unusual.values().filter(|bucket| bucket.lease_reads);
        store.registers().follow_leases(leased.map(|bucket| bucket.n));
        self.follow_limits(&set);
        // Before a fence is lifted, so that no write which was planned for the former N passes it.
        self.unusual.store(Arc::new(unusual));
        store.buckets().follow(BucketRules { by_bucket: rules_of(&set), are_decided });
        // A node that has yet to fetch the catalogue must not drop its indexes.
        if are_decided {
            store.indexes().follow(indexes_of(&set));
            self.indexes_changed.notify_one();
        }
        self.set.store(Arc::new(set));
    }

    /// A bucket whose limits stay as they were keeps what was used of them.
    fn follow_limits(&self, set: &BucketMap) {
        let before = self.limited.load();
        let limited = set.iter().filter(|(_, bucket)| bucket.limits.are_set()).map(|(name, bucket)| {
            let kept = before.get(&**name).filter(|(limits, _)| *limits == bucket.limits);
            let new = || (bucket.limits, Arc::new(RateLimits::new(&bucket.limits)));
            (name.to_string(), kept.cloned().unwrap_or_else(new))
        });
        self.limited.store(Arc::new(limited.collect()));
    }
}

fn is_unusual(bucket: &Bucket, default_n: ReplicationFactor) -> bool {
    let BucketState { fence, resized_from, .. } = bucket.state;
    bucket.n != default_n || bucket.is_linearizable() || bucket.lease_reads || fence.is_some() || resized_from.is_some()
}

fn rules_of(set: &BucketMap) -> HashMap<String, BucketRule> {
    let special = set.iter().filter_map(|(name, bucket)| {
        let BucketState { generation, fence, .. } = bucket.state;
        let rule = BucketRule {
            generation,
            registers: bucket.is_linearizable().then_some(bucket.n),
            holds_documents: bucket.holds_documents(),
            is_fenced: fence.is_some(),
            keep_changes: bucket.keep_changes,
            kept_since: bucket.state.kept_since.unwrap_or_default(),
        };
        (rule != BucketRule::default()).then(|| (name.to_string(), rule))
    });
    special.collect()
}

fn indexes_of(set: &BucketMap) -> BTreeSet<IndexId> {
    let all = set.iter().flat_map(|(name, bucket)| bucket.indexes.values().map(move |fields| (name, fields)));
    all.map(|(name, fields)| IndexId { bucket: name.to_string(), fields: fields.clone() }).collect()
}

/// Parses the entry of a bucket. `None` if this release cannot read it. Properties of a later release are left out, so that
/// the others count while a cluster is upgraded.
pub(crate) fn read_entry(text: &str, defaults: &Bucket) -> Option<Bucket> {
    let mut fields: Map<_, _> = serde_json::from_str(text).ok()?;
    let state = BucketState::deserialize(&fields).ok()?;
    fields.retain(|name, _| Bucket::FIELDS.contains(&&**name));
    Some(Bucket {
        state: BucketState { has_properties: !fields.is_empty(), ..state },
        ..defaults.changed(&fields).ok()?
    })
}

/// The fields of a bucket's entry. It needs none if there are none.
pub(crate) fn entry_fields(bucket: &Bucket) -> Map<String, Value> {
    let properties = bucket.state.has_properties.then(|| serde_json::to_value(bucket));
    let parts = properties.into_iter().chain([serde_json::to_value(bucket.state)]);
    let fields =
        |part: Result<Value, _>| part.and_then(Map::deserialize).expect("invariant: both parts are JSON objects");
    parts.flat_map(fields).collect()
}

/// Whether an entry of a registry is that of a linearizable bucket.
pub(crate) fn is_linearizable(entry: &Entry) -> bool {
    let bucket = entry.value.as_ref().and_then(|text| read_entry(text, &Bucket::default()));
    bucket.is_some_and(|bucket| bucket.is_linearizable())
}

/// Tells the store of which buckets this node may own more keys than before.
pub(crate) fn follow_replication(store: &Store, factors: &BTreeMap<String, u8>) {
    if let Err(error) = store.stability().follow_replication(factors) {
        tracing::warn!(%error, "the N of the buckets could not be noted, and will be after the next start");
    }
}

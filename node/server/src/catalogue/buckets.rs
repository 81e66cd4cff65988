//! Bucket properties in the form that requests need. They are parsed once, when the catalogue changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use rondo_coordinator::{Bucket, BucketState, Conversion, TrafficLimits};
use rondo_gossip::Entry;
use rondo_gossip::catalogue::Entries;
use rondo_ring::topology::{Facts, Role};
use rondo_ring::{FirstN, Replication, ReplicationFactor, Topology};
use rondo_storage::store::{BucketRule, BucketRules, ConversionStep, IndexId, Store};
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::sync::{Notify, watch};
use xxhash_rust::xxh3::Xxh3;

use crate::base::rate_limit::RateLimits;
use crate::catalogue::access;
use crate::catalogue::defaults::{self, Defaults, has_a_number};
use crate::catalogue::gaps::Loss;

/// The field of an entry that says whether the bucket began with the default N. Entries of release 0.3.0 lack it.
const BEGAN_WITH_DEFAULT: &str = "began_with_default";

/// The properties of all buckets. Shared by all workers; a lookup takes no lock.
pub struct Buckets {
    defaults: ArcSwap<Defaults>,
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
    /// Wakes the worker that enforces quotas.
    quotas_changed: watch::Sender<()>,
    /// The conversions that are under way, by bucket.
    conversions: watch::Sender<BTreeMap<String, Conversion>>,
    /// See [`last_conversion_us`](Self::last_conversion_us).
    converted_us: AtomicU64,
    /// Wakes the worker that puts [gaps](super::gaps) into the catalogue.
    pub(crate) gaps_noted: Notify,
}

type BucketMap = HashMap<Arc<str>, Arc<Bucket>>;

/// The limits of a bucket, with what was used.
type LimitedBucket = (TrafficLimits, Arc<RateLimits>);

impl Buckets {
    /// Starts with the defaults only.
    pub(crate) fn new(defaults: Bucket) -> Self {
        let buckets = Self {
            defaults: ArcSwap::from_pointee(Defaults::bootstrapped(defaults)),
            set: ArcSwap::default(),
            unusual: ArcSwap::default(),
            limited: ArcSwap::default(),
            topology: ArcSwapOption::empty(),
            replication: AtomicU64::default(),
            indexes_changed: Notify::new(),
            quotas_changed: watch::Sender::new(()),
            conversions: watch::Sender::default(),
            converted_us: AtomicU64::default(),
            gaps_noted: Notify::new(),
        };
        buckets.note_replication();
        buckets
    }

    /// Takes the N with which the cluster was founded, even if this node's setting differs.
    pub(crate) fn follow(&self, n: ReplicationFactor) {
        let own = self.defaults().n;
        if own != n {
            tracing::warn!(
                setting = own.get(),
                cluster = n.get(),
                "the setting n is ignored, because it differs from the cluster's n. Use `rondo bucket defaults` to \
                 change the cluster's n"
            );
            self.defaults.store(Arc::new(Defaults::bootstrapped(Bucket { n, ..Bucket::default() })));
            self.note_replication();
        }
    }

    /// Takes a topology before it is put into force. Only the membership task may call this.
    pub(crate) fn follow_topology(&self, topology: &Arc<Topology>, store: &Store) {
        let before = self.topology.swap(Some(topology.clone()));
        let factors = self.factors();
        self.set_replication(&factors);
        follow_replication(store, &factors);
        // A loss is one gap, however many topologies it takes to replace the members.
        let was_lost = |id| before.as_ref().and_then(|it| it.member(id)).is_some_and(|it| it.role == Role::Lost);
        if topology.members().iter().any(|member| member.role == Role::Lost && !was_lost(member.id)) {
            let partitions = topology.current().partitions().all();
            self.note_losses(topology, &Vec::from_iter(partitions.map(Loss::of_members)), store);
        }
    }

    /// The N of each bucket that may have one of its own, and under the empty name that of all others.
    pub(crate) fn factors(&self) -> BTreeMap<String, u8> {
        self.factors_with(&self.unusual.load())
    }

    fn factors_with(&self, unusual: &BucketMap) -> BTreeMap<String, u8> {
        let topology = self.topology.load();
        let own = self.first_factors(unusual).map(|(name, first)| {
            (name, topology.as_ref().map_or(first.n(), |topology| topology.filled(topology.replication(name, first))))
        });
        let resized = topology.iter().flat_map(|it| it.resized_buckets().map(move |(name, n)| (name, it.filled(n))));
        own.chain(resized).map(|(name, n)| (name.into(), n.get())).collect()
    }

    /// The first N of these buckets, and that of all others.
    fn first_factors<'a>(&self, unusual: &'a BucketMap) -> impl Iterator<Item = (&'a str, FirstN)> + use<'a> {
        let own = unusual.iter().map(|(name, bucket)| (&**name, bucket.first_n()));
        own.chain([(Topology::DEFAULTS, self.defaults().first_n())])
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
        self.set.load().get(name).cloned().unwrap_or_else(|| self.defaults())
    }

    /// See [`Bucket::first_n`].
    pub(crate) fn first_n(&self, name: &str) -> FirstN {
        self.unusual.load().get(name).map_or_else(|| self.defaults.load().bucket().first_n(), |bucket| bucket.first_n())
    }

    /// The sorted names of the buckets that have an entry, with or without properties.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.set.load().keys().map(ToString::to_string));
        names.sort_unstable();
        names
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

    /// The conversions that are under way, by bucket.
    pub(crate) fn conversions(&self) -> watch::Receiver<BTreeMap<String, Conversion>> {
        self.conversions.subscribe()
    }

    /// A stamp that changes with each conversion of any bucket. `None` while one of them has closed its bucket.
    pub(crate) fn last_conversion_us(&self) -> Option<u64> {
        // In this order, because a bucket gets its stamp before it is seen to be open.
        let is_any_closed = self.conversions.borrow().values().any(Conversion::closes_bucket);
        (!is_any_closed).then(|| self.converted_us.load(Ordering::Acquire))
    }

    /// Waits until the store may have other indexes to build or remove. Only one task may call this.
    pub(crate) async fn indexes_changed(&self) {
        self.indexes_changed.notified().await;
    }

    /// Tells when the store may keep the sizes of other buckets.
    pub(crate) fn quota_changes(&self) -> watch::Receiver<()> {
        self.quotas_changed.subscribe()
    }

    /// The values of N that linearizable buckets have.
    pub(crate) fn register_factors(&self) -> BTreeSet<ReplicationFactor> {
        self.unusual.load().values().filter(|bucket| bucket.is_linearizable()).map(|bucket| bucket.n).collect()
    }

    /// Properties of a bucket that has none of its own.
    pub fn defaults(&self) -> Arc<Bucket> {
        self.defaults.load().bucket().clone()
    }

    /// The same, with what is known of their changes.
    pub fn chosen(&self) -> Arc<Defaults> {
        self.defaults.load_full()
    }

    /// All buckets with their own properties, in order of names.
    pub fn all(&self) -> Vec<(String, Arc<Bucket>)> {
        let mut all: Vec<_> = self.set.load().iter().map(|(name, bucket)| (name.to_string(), bucket.clone())).collect();
        all.retain(|(name, bucket)| bucket.state.has_properties && !Conversion::is_staging_bucket(name));
        all.sort_by(|a, b| a.0.cmp(&b.0));
        all
    }

    /// Every N that a bucket has, before or after a resize.
    pub fn in_force(&self) -> BTreeSet<ReplicationFactor> {
        let topology = self.topology.load();
        let resized = topology.iter().flat_map(|topology| topology.resized_buckets());
        resized.flat_map(|(_, n)| [n.before, n.after]).chain(self.never_resized()).collect()
    }

    /// Every N of the buckets that were never resized.
    pub(crate) fn never_resized(&self) -> BTreeSet<ReplicationFactor> {
        let (unusual, topology) = (self.unusual.load(), self.topology.load());
        let is_first = |&(name, first): &_| topology.as_ref().is_none_or(|it| it.resize_of(name, first).is_none());
        self.first_factors(&unusual).filter(is_first).map(|(_, first)| first.n()).collect()
    }

    /// The largest N in force.
    pub(crate) fn n_max(&self) -> ReplicationFactor {
        self.in_force().pop_last().expect("invariant: there is a default")
    }

    /// The smallest N in force.
    pub(crate) fn n_min(&self) -> ReplicationFactor {
        self.in_force().pop_first().expect("invariant: there is a default")
    }

    /// Adds the buckets whose replicas only a resize can change, each with its first N and the N that it is to have. A bucket that
    /// this node has not heard of is left as it is.
    pub(crate) fn add_wanted(&self, topology: &Topology, facts: &mut Facts) {
        let (set, unusual, was_resized) = (self.set.load(), self.unusual.load(), self.chosen().was_resized());
        let marked = unusual.iter().filter(|(_, bucket)| bucket.state.resized_from.is_some()).map(|(name, _)| &**name);
        let is_known = |name: &&str| set.contains_key(*name);
        for name in marked.chain(topology.resized_buckets().map(|(name, _)| name).filter(is_known)) {
            let bucket = self.get(name);
            facts.factors.insert(name.into(), Replication { before: bucket.first_n().n(), after: bucket.n });
            if was_resized && bucket.state.first_default.is_some() {
                facts.began_with_default.insert(name.into());
            }
        }
        if was_resized {
            let defaults = self.defaults();
            let wanted = Replication { before: defaults.first_n().n(), after: defaults.n };
            facts.factors.insert(Topology::DEFAULTS.into(), wanted);
        }
    }

    /// Replaces the table by these entries. A bucket whose entry this release cannot read gets the defaults.
    /// Only the membership task may call this: of two concurrent calls, the older could win. The store learns
    /// of the new N of buckets before they take effect.
    pub(crate) fn take(&self, entries: &dyn Entries, store: &Store) {
        let (mut set, defaults) = (BucketMap::with_capacity(entries.count()), self.chosen().of(entries));
        Self::parse(entries.values(), &defaults, &mut set);
        self.defaults.store(Arc::new(defaults));
        self.put_in_force(set, entries.are_decided(), store);
    }

    /// Like [`take`](Self::take), if only the entries with these names may differ from those in force.
    pub(crate) fn change(&self, entries: &dyn Entries, names: &[&str], store: &Store) {
        if names.contains(&defaults::ENTRY) {
            return self.take(entries, store);
        }
        let mut set = BucketMap::clone(&self.set.load());
        names.iter().for_each(|name| drop(set.remove(*name)));
        Self::parse(names.iter().filter_map(|&name| Some((name, entries.value(name)?))), &self.chosen(), &mut set);
        self.put_in_force(set, entries.are_decided(), store);
    }

    fn parse<'a>(entries: impl Iterator<Item = (&'a str, &'a str)>, defaults: &Defaults, set: &mut BucketMap) {
        let mut by_text = HashMap::new();
        for (name, text) in entries.filter(|(name, _)| !access::is_token(name) && *name != defaults::ENTRY) {
            match by_text.entry(text).or_insert_with(|| read_entry(text, defaults).map(Arc::new)) {
                Some(bucket) => drop(set.insert(name.into(), bucket.clone())),
                None => tracing::warn!(
                    bucket = name,
                    "cannot read bucket properties written by another release, using the defaults"
                ),
            }
        }
    }

    fn put_in_force(&self, set: BucketMap, are_decided: bool, store: &Store) {
        // The previous release has every bucket in its number for the replication, so that is needed to agree with it.
        let unusual = set.iter().filter(|(_, bucket)| !are_decided || is_unusual(bucket));
        let unusual: BucketMap = unusual.map(|(name, bucket)| (name.clone(), bucket.clone())).collect();
        let factors = self.factors_with(&unusual);
        // First, so that what the replicas agreed on before is refused from here on.
        self.set_replication(&factors);
        follow_replication(store, &factors);
        let leased = unusual.values().filter(|bucket| bucket.lease_reads);
        store.registers().follow_leases(leased.map(|bucket| bucket.n));
        self.follow_limits(&set);
        // Before a fence is lifted, so that no write which was planned for the former N passes it.
        self.unusual.store(Arc::new(unusual));
        store.buckets().follow(BucketRules { by_bucket: rules_of(&set), are_decided });
        // A node that has yet to fetch the catalogue must not drop its indexes and sizes.
        if are_decided {
            store.indexes().follow(indexes_of(&set));
            self.indexes_changed.notify_one();
            let with_quota = set.iter().filter(|(_, bucket)| bucket.quota.is_some());
            store.sizes().follow(with_quota.map(|(name, bucket)| (name.to_string(), bucket.footprint())).collect());
            if !store.sizes().is_empty() {
                self.quotas_changed.send_replace(());
            }
        }

        let conversions = set.iter().filter_map(|(name, bucket)| Some((name.to_string(), bucket.state.conversion?)));
        let conversions = BTreeMap::from_iter(conversions);
        let converted_us = set.values().filter_map(|bucket| bucket.state.converted_us).max();
        self.converted_us.store(converted_us.unwrap_or(0), Ordering::Release);
        self.set.store(Arc::new(set));
        if *self.conversions.borrow() != conversions {
            self.conversions.send_replace(conversions);
        }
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

fn is_unusual(bucket: &Bucket) -> bool {
    let BucketState { fence, resized_from, first_default, .. } = bucket.state;
    first_default.is_none() || fence.is_some() || resized_from.is_some()
}

fn rules_of(set: &BucketMap) -> HashMap<String, BucketRule> {
    let special = set.iter().filter_map(|(name, bucket)| {
        let BucketState { generation, fence, .. } = bucket.state;
        let conversion = bucket.state.conversion.map(|conversion| conversion.step);
        let rule = BucketRule {
            generation,
            registers: bucket.is_linearizable().then_some(bucket.n),
            holds_documents: bucket.holds_documents(),
            is_fenced: fence.is_some() || conversion == Some(ConversionStep::Copying),
            keep_changes: bucket.keep_changes,
            feed_start: bucket.state.feed_start.unwrap_or_default(),
            conversion,
            converted_us: bucket.state.converted_us.unwrap_or(0),
            widened_us: bucket.state.widened_us.unwrap_or(0),
            first_round: bucket.state.first_round.unwrap_or_default(),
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
pub(crate) fn read_entry(text: &str, defaults: &Defaults) -> Option<Bucket> {
    let mut fields: Map<_, _> = serde_json::from_str(text).ok()?;
    let mut state = BucketState::deserialize(&fields).ok()?;
    let has_default = fields.get(BEGAN_WITH_DEFAULT).and_then(Value::as_bool);
    fields.retain(|name, _| Bucket::FIELDS.contains(&&**name));
    let bootstrap_record = defaults.bootstrap_record();
    let bucket = bootstrap_record.changed(&fields).ok()?;
    state.has_properties = !fields.is_empty();
    state.has_own_strict = bucket.strict.is_some();
    (state.has_own_n, state.has_own_levels) = match has_default {
        Some(_) => (fields.contains_key("n"), fields.contains_key("r")),
        // Earlier releases wrote all properties. Those that differ from their defaults were set.
        None => (
            bucket.n != bootstrap_record.n || bucket.is_linearizable() || has_a_number(&bucket),
            (bucket.r, bucket.w) != (bootstrap_record.r, bootstrap_record.w),
        ),
    };
    let had_bootstrap_n = state.resized_from.unwrap_or(bucket.n) == bootstrap_record.n && !bucket.is_linearizable();
    state.first_default = has_default.unwrap_or(had_bootstrap_n).then_some(bootstrap_record.n);
    // The default has left this bucket behind. So the topology names it, like one that was resized.
    if state.has_own_n && defaults.was_resized() {
        state.resized_from = state.resized_from.or(state.first_default);
    }
    Some(defaults.applied_to(Bucket { state, ..bucket }))
}

/// The fields of a bucket's entry in these entries. It needs none if there are none. In the catalogue, an entry leaves out
/// what follows the defaults. Every release that has a catalogue reads it so.
pub(crate) fn entry_fields(bucket: &Bucket, entries: &dyn Entries) -> Map<String, Value> {
    let BucketState { has_properties, has_own_n, has_own_levels, has_own_strict, first_default, .. } = bucket.state;
    let properties = has_properties.then(|| serde_json::to_value(bucket));
    let parts = properties.into_iter().chain([serde_json::to_value(bucket.state)]);
    let fields =
        |part: Result<Value, _>| part.and_then(Map::deserialize).expect("invariant: both parts are JSON objects");
    let mut fields: Map<_, _> = parts.flat_map(fields).collect();
    if entries.are_decided() && !fields.is_empty() {
        fields.retain(|name, _| match name.as_str() {
            "n" => has_own_n,
            "r" | "w" => has_own_levels,
            "strict" => has_own_strict,
            _ => true,
        });
        fields.insert(BEGAN_WITH_DEFAULT.into(), first_default.is_some().into());
    }
    fields
}

/// Whether an entry of a registry is that of a linearizable bucket.
pub(crate) fn is_linearizable(entry: &Entry) -> bool {
    let bucket = entry.value.as_ref().and_then(|text| read_entry(text, &Defaults::bootstrapped(Bucket::default())));
    bucket.is_some_and(|bucket| bucket.is_linearizable())
}

/// Tells the store of which buckets this node may own more keys than before.
pub(crate) fn follow_replication(store: &Store, factors: &BTreeMap<String, u8>) {
    if let Err(error) = store.stability().follow_replication(factors) {
        tracing::warn!(%error, "could not record the replication factors of the buckets; they will be recorded after \
            the next start");
    }
}

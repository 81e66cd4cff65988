//! The bucket properties that are in force on this node, in the form that requests need.
//!
//! The catalogue has one *entry*, a name with a text, for each configured bucket, for each access token, and for the
//! cluster's defaults. Whenever it changes, the membership task calls [`Buckets::adopt_entries`] or
//! [`Buckets::adopt_changed_entries`]. They parse the entries once, and pass the result to `put_in_force`. That tells
//! the store and the background workers what has changed, and then replaces the tables that requests read.
//!
//! Only that one task writes, and a lookup takes no lock. A function whose name begins with `follow` passes new
//! settings to a component.
//!
//! Besides its properties, a bucket has a *state*, which records changes that are under way or past:
//!
//! - A *fence* pauses the requests of an empty bucket while its mode or N changes.
//! - A *resize* moves the data of a bucket whose N has changed.
//! - A *conversion* changes the mode of a bucket that has data. It *closes* the bucket to clients for a while, and
//!   keeps the data in a temporary *staging bucket*.
//!
//! The property `n` is only the requested N. If an operator raises it from 3 to 5, the N in force stays 3 until the
//! topology says that the resize has filled the new replicas. The *factors* (`factors.rs`) are a map of the N in force,
//! such as `{"": 3, "logs": 1}`, where the empty name stands for all buckets that are not listed.

mod entry;
mod factors;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use rondo_coordinator::{Bucket, BucketState, Conversion, TrafficLimits};
use rondo_gossip::catalogue::Entries;
use rondo_ring::topology::Role;
use rondo_ring::{NodeId, ReplicationFactor, Topology};
use rondo_storage::store::{BucketRule, BucketRules, ConversionStep, IndexId, Store};
use tokio::sync::{Notify, watch};

pub(crate) use entry::{entry_fields, is_linearizable, read_entry};
pub(crate) use factors::follow_replication;

use crate::base::rate_limit::RateLimits;
use crate::catalogue::access;
use crate::catalogue::defaults::{self, Defaults};
use crate::catalogue::gaps::Loss;

/// The properties of all buckets. Shared by all workers; a lookup takes no lock.
pub struct Buckets {
    defaults: ArcSwap<Defaults>,
    /// Every bucket that has an entry.
    by_name: ArcSwap<BucketMap>,
    /// The [unusual](is_unusual) buckets of `by_name`: those that began with an N of their own, are fenced, or are
    /// marked for a resize. All others have the default N and no fence. So with 10,000 buckets of which 3 are unusual,
    /// the factors and the list of fences are computed from those 3.
    unusual: ArcSwap<BucketMap>,
    /// The buckets with limits on their traffic.
    limited: ArcSwap<HashMap<String, LimitedBucket>>,
    /// The topology in force. It has the N of the buckets that were resized.
    topology: ArcSwapOption<Topology>,
    /// A hash of the *factors*, the N in force of every bucket. `hash_factors` sets it. Anti-entropy compares it
    /// between nodes, to check that they agree on where keys belong.
    factors_hash: AtomicU64,
    /// Wakes the worker that builds indexes.
    indexes_changed: Notify,
    /// Wakes the worker that enforces quotas.
    quotas_changed: watch::Sender<()>,
    /// The conversions that are under way, by bucket.
    conversions: watch::Sender<BTreeMap<String, Conversion>>,
    /// When the last conversion of any bucket ended, in µs since 1970, or 0.
    converted_us: AtomicU64,
    /// Wakes the worker that puts [gaps](super::gaps) into the catalogue. A gap tells the readers of a bucket's change
    /// feed that it may lack changes.
    pub(crate) gaps_noted: Notify,
}

type BucketMap = HashMap<Arc<str>, Arc<Bucket>>;

/// A bucket with limits on its traffic.
struct LimitedBucket {
    /// The limits, as the bucket's properties have them.
    limits: TrafficLimits,
    /// Enforces the limits, and remembers how much of them was used.
    rate: Arc<RateLimits>,
}

/// Lookups.
impl Buckets {
    /// Properties of a bucket, or the cluster's defaults.
    pub(crate) fn get(&self, name: &str) -> Arc<Bucket> {
        self.by_name.load().get(name).cloned().unwrap_or_else(|| self.defaults())
    }

    /// Properties of a bucket that has none of its own.
    pub fn defaults(&self) -> Arc<Bucket> {
        self.defaults.load().bucket().clone()
    }

    /// Like `defaults`, but with the rules for applying them to buckets, and the history of their changes.
    pub fn current_defaults(&self) -> Arc<Defaults> {
        self.defaults.load_full()
    }

    /// All buckets with their own properties, in order of names. The staging buckets of conversions are left out.
    pub fn all(&self) -> Vec<(String, Arc<Bucket>)> {
        let mut all: Vec<_> =
            self.by_name.load().iter().map(|(name, bucket)| (name.to_string(), bucket.clone())).collect();
        all.retain(|(name, bucket)| bucket.state.has_properties && !Conversion::is_staging_bucket(name));
        all.sort_by(|(one, _), (other, _)| one.cmp(other));
        all
    }

    /// The sorted names of the buckets that have an entry. Unlike `all`, it includes those whose entry has only a
    /// state, and no properties of their own.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.by_name.load().keys().map(ToString::to_string));
        names.sort_unstable();
        names
    }

    /// The limits on the traffic of a bucket, if it has some.
    pub fn rate_limits(&self, name: &str) -> Option<Arc<RateLimits>> {
        let limited = self.limited.load();
        if limited.is_empty() {
            return None;
        }
        limited.get(name).map(|bucket| bucket.rate.clone())
    }

    /// The buckets that are fenced, each with the id of its fence.
    pub(crate) fn fences(&self) -> BTreeSet<(String, u64)> {
        let unusual = self.unusual.load();
        unusual.iter().filter_map(|(name, bucket)| bucket.state.fence.map(|fence| (name.to_string(), fence))).collect()
    }

    /// The conversions that are under way, by bucket.
    pub(crate) fn conversions(&self) -> watch::Receiver<BTreeMap<String, Conversion>> {
        self.conversions.subscribe()
    }

    /// A timestamp that changes with each conversion of any bucket. `None` while a conversion has closed its bucket.
    pub(crate) fn last_conversion_us(&self) -> Option<u64> {
        // The timestamp must be read after this check. `publish` stores it before it announces that the bucket is open,
        // so an open bucket is never seen with the old timestamp.
        let is_any_closed = self.conversions.borrow().values().any(Conversion::closes_bucket);
        if is_any_closed {
            return None;
        }
        Some(self.converted_us.load(Ordering::Acquire))
    }

    /// Waits until the store may have other indexes to build or remove. Only one task may call this.
    pub(crate) async fn indexes_changed(&self) {
        self.indexes_changed.notified().await;
    }

    /// A receiver that is notified whenever the buckets with quotas may have changed.
    pub(crate) fn quota_changes(&self) -> watch::Receiver<()> {
        self.quotas_changed.subscribe()
    }
}

/// Updates.
impl Buckets {
    /// Starts with the defaults only.
    pub(crate) fn new(defaults: Bucket) -> Self {
        let buckets = Self {
            defaults: ArcSwap::from_pointee(Defaults::bootstrapped(defaults)),
            by_name: ArcSwap::default(),
            unusual: ArcSwap::default(),
            limited: ArcSwap::default(),
            topology: ArcSwapOption::empty(),
            factors_hash: AtomicU64::default(),
            indexes_changed: Notify::new(),
            quotas_changed: watch::Sender::new(()),
            conversions: watch::Sender::default(),
            converted_us: AtomicU64::default(),
            gaps_noted: Notify::new(),
        };

        buckets.hash_factors(&buckets.factors());
        buckets
    }

    /// Adopts the N with which the cluster was bootstrapped, even if this node's setting differs.
    pub(crate) fn adopt_bootstrap_n(&self, n: ReplicationFactor) {
        let own = self.defaults().n;
        if own == n {
            return;
        }

        tracing::warn!(
            setting = own.get(),
            cluster = n.get(),
            "the setting n is ignored, because it differs from the cluster's n. Use `rondo bucket defaults` to \
             change the cluster's n"
        );

        let defaults = Defaults::bootstrapped(Bucket { n, ..Bucket::default() });
        self.defaults.store(Arc::new(defaults));
        self.hash_factors(&self.factors());
    }

    /// Adopts a topology that is about to be put into force. Only the membership task may call this.
    pub(crate) fn follow_topology(&self, topology: &Arc<Topology>, store: &Store) {
        let before = self.topology.swap(Some(topology.clone()));

        // The topology says when a resize is complete, so it can change the N in force.
        let factors = self.factors();
        self.hash_factors(&factors);
        follow_replication(store, &factors);

        // When a member is declared lost, the writes that only it had are gone, so change feeds can have a gap. The
        // member can stay in several topologies while it is replaced, and only the first one counts.
        let was_lost = |node| before.as_ref().is_some_and(|before| is_lost_member(before, node));
        let has_new_loss = topology.members().iter().any(|member| member.role == Role::Lost && !was_lost(member.id));
        if has_new_loss {
            // `note_losses` records a gap in each bucket with a change feed in which the lost members made up a quorum.
            let losses = Vec::from_iter(topology.current().partitions().all().map(Loss::of_members));
            self.note_losses(topology, &losses, store);
        }
    }

    /// Replaces all properties by those in these entries. A bucket whose entry this release cannot read gets the
    /// defaults. Only the membership task may call this: of two concurrent calls, the older could win.
    pub(crate) fn adopt_entries(&self, entries: &dyn Entries, store: &Store) {
        let mut buckets = BucketMap::with_capacity(entries.count());
        let defaults = self.current_defaults().with_entries(entries);
        parse_into(&mut buckets, entries.values(), &defaults);

        self.defaults.store(Arc::new(defaults));
        self.put_in_force(buckets, entries.are_decided(), store);
    }

    /// Like [`adopt_entries`](Self::adopt_entries), but faster. Only the entries with these names may differ from those
    /// in force.
    pub(crate) fn adopt_changed_entries(&self, entries: &dyn Entries, names: &[&str], store: &Store) {
        // New defaults can affect every bucket.
        if names.contains(&defaults::ENTRY) {
            return self.adopt_entries(entries, store);
        }

        let mut buckets = BucketMap::clone(&self.by_name.load());
        for name in names {
            buckets.remove(*name);
        }

        let changed = names.iter().filter_map(|&name| Some((name, entries.value(name)?)));
        parse_into(&mut buckets, changed, &self.current_defaults());
        self.put_in_force(buckets, entries.are_decided(), store);
    }

    /// Puts these properties into force. The order matters:
    ///
    /// 1. The hash of the factors changes, and then the store gets the factors.
    /// 2. Requests get the new N (`unusual`).
    /// 3. The store gets its rules, which may lift a fence.
    /// 4. Requests get all other properties (`publish`), so that none runs under properties that the store lacks.
    ///
    /// `are_decided` is true if the properties come from the catalogue. Below cluster version 7 it is false, because
    /// they come from the gossiped registry.
    fn put_in_force(&self, buckets: BucketMap, are_decided: bool, store: &Store) {
        // Compatibility: the factors list only the unusual buckets, but the older releases that use the registry list
        // every bucket. `factors_hash` must be equal on all nodes, so all buckets count as unusual until there is a
        // catalogue.
        let unusual = buckets.iter().filter(|(_, bucket)| !are_decided || is_unusual(bucket));
        let unusual: BucketMap = unusual.map(|(name, bucket)| (name.clone(), bucket.clone())).collect();

        // Step 1. A *stable context*, the writes that every replica has seen, holds only for the factors under which it
        // was agreed, because another N means other replicas. With the new hash, this node refuses the contexts that
        // were agreed under the old factors. That must begin before `follow_replication` gives the store the new ones.
        let factors = self.factors_with(&unusual);
        self.hash_factors(&factors);
        follow_replication(store, &factors);

        // The store needs the N of each bucket whose leaders serve reads from their own copy, under a lease. Such a
        // bucket is linearizable, and so is among the unusual ones.
        let leased = unusual.values().filter(|bucket| bucket.lease_reads);
        store.registers().set_leased_factors(leased.map(|bucket| bucket.n));
        self.follow_limits(&buckets);

        // Steps 2 and 3. If the fence were lifted first, a write that was planned for the old N could get through.
        self.unusual.store(Arc::new(unusual));
        store.buckets().follow(BucketRules { by_bucket: rules_of(&buckets), are_decided });

        // Only the catalogue lists indexes and quotas. A node that has yet to fetch it would find none, and drop the
        // indexes and bucket sizes that its store has.
        if are_decided {
            self.follow_indexes_and_quotas(&buckets, store);
        }

        self.publish(buckets);
    }

    /// Rebuilds the table of traffic limits. A bucket whose limits are unchanged keeps the count of what it has used.
    fn follow_limits(&self, buckets: &BucketMap) {
        let before = self.limited.load();

        let mut limited = HashMap::new();
        for (name, bucket) in buckets.iter().filter(|(_, bucket)| bucket.limits.are_set()) {
            let rate = match before.get(&**name) {
                Some(old) if old.limits == bucket.limits => old.rate.clone(),
                _ => Arc::new(RateLimits::new(&bucket.limits)),
            };
            limited.insert(name.to_string(), LimitedBucket { limits: bucket.limits, rate });
        }

        self.limited.store(Arc::new(limited));
    }

    /// Tells the store which indexes and bucket sizes to maintain, and wakes the workers for them.
    fn follow_indexes_and_quotas(&self, buckets: &BucketMap, store: &Store) {
        store.indexes().follow(indexes_of(buckets));
        self.indexes_changed.notify_one();

        // The store counts the size only of buckets with a quota.
        let with_quota = buckets.iter().filter(|(_, bucket)| bucket.quota.is_some());
        store.sizes().follow(with_quota.map(|(name, bucket)| (name.to_string(), bucket.footprint())).collect());
        if !store.sizes().is_empty() {
            self.quotas_changed.send_replace(());
        }
    }

    /// Makes the properties visible to requests, and then announces any change of the conversions.
    fn publish(&self, buckets: BucketMap) {
        let conversions: BTreeMap<_, _> =
            buckets.iter().filter_map(|(name, bucket)| Some((name.to_string(), bucket.state.conversion?))).collect();

        let converted_us = buckets.values().filter_map(|bucket| bucket.state.converted_us).max();
        self.converted_us.store(converted_us.unwrap_or(0), Ordering::Release);

        self.by_name.store(Arc::new(buckets));

        if *self.conversions.borrow() != conversions {
            self.conversions.send_replace(conversions);
        }
    }
}

/// Parses those of the entries that describe buckets, and adds them to `buckets`.
fn parse_into<'a>(buckets: &mut BucketMap, entries: impl Iterator<Item = (&'a str, &'a str)>, defaults: &Defaults) {
    // Buckets with equal entries are parsed once, and share the result.
    let mut by_text = HashMap::new();

    for (name, text) in entries {
        if access::is_token(name) || name == defaults::ENTRY {
            continue;
        }

        let parsed = by_text.entry(text).or_insert_with(|| read_entry(text, defaults).map(Arc::new));
        let Some(bucket) = parsed else {
            tracing::warn!(
                bucket = name,
                "cannot read bucket properties written by another release, using the defaults"
            );
            continue;
        };
        buckets.insert(name.into(), bucket.clone());
    }
}

fn is_lost_member(topology: &Topology, node: NodeId) -> bool {
    topology.member(node).is_some_and(|member| member.role == Role::Lost)
}

/// Whether a bucket matters for the factors or the list of fences. That is so if it began with an N of its own (as
/// every linearizable bucket does), is fenced, or is marked for a resize.
fn is_unusual(bucket: &Bucket) -> bool {
    // `first_default` is set if the bucket began with the default N, and `resized_from` once its `n` has changed while
    // it held data.
    let BucketState { fence, resized_from, first_default, .. } = bucket.state;
    first_default.is_none() || fence.is_some() || resized_from.is_some()
}

/// The rules that the store enforces, for the buckets that need any.
fn rules_of(buckets: &BucketMap) -> HashMap<String, BucketRule> {
    let mut rules = HashMap::new();
    for (name, bucket) in buckets {
        let rule = rule_of(bucket);
        if rule != BucketRule::default() {
            rules.insert(name.to_string(), rule);
        }
    }
    rules
}

/// The part of a bucket's properties that the store needs.
fn rule_of(bucket: &Bucket) -> BucketRule {
    let state = &bucket.state;
    let conversion = state.conversion.map(|conversion| conversion.step);

    BucketRule {
        generation: state.generation,
        // The N of a linearizable bucket, or `None` for an eventual one.
        registers: bucket.is_linearizable().then_some(bucket.n),
        holds_documents: bucket.holds_documents(),
        // The store also refuses requests while a conversion is copying the bucket's data.
        is_fenced: state.fence.is_some() || conversion == Some(ConversionStep::Copying),
        keep_changes: bucket.keep_changes,
        feed_start: state.feed_start.unwrap_or_default(),
        conversion,
        converted_us: state.converted_us.unwrap_or(0),
        // When a conversion to a higher N closed the bucket. The added replicas have no record of the requests from
        // before then, and so cannot recognise their retries.
        widened_us: state.widened_us.unwrap_or(0),
        // The lowest round (term number) for the leaders of the bucket's registers. It is above all rounds from before
        // a conversion, so that ETags do not go back.
        first_round: state.first_round.unwrap_or_default(),
    }
}

/// The secondary indexes of all buckets.
fn indexes_of(buckets: &BucketMap) -> BTreeSet<IndexId> {
    let mut indexes = BTreeSet::new();
    for (name, bucket) in buckets {
        for fields in bucket.indexes.values() {
            indexes.insert(IndexId { bucket: name.to_string(), fields: fields.clone() });
        }
    }
    indexes
}

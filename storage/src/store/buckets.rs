//! Holds the store's state for buckets. Whenever the catalogue changes, the node passes the store the bucket properties
//! that concern storage, called *rules*.
//!
//! - [`generations`] defines the rules, and checks each write against them.
//! - [`late_writes`] keeps values that were written for a bucket's previous mode.
//! - [`sizes`] tracks the sizes of the buckets with a quota.
//! - [`bucket_names`] and [`deleted_keys`] list the buckets on this disk, and the deleted keys of a bucket.

pub(super) mod bucket_names;
pub(super) mod deleted_keys;
pub(super) mod generations;
pub(super) mod late_writes;
pub(super) mod sizes;

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

use super::WallClock;
use super::feed::Ledger;
use crate::engine::Engine;
use generations::BucketRules;
use sizes::SizeTable;

/// The rules of the buckets, and the bookkeeping that some rules need: for change feeds, and for quotas.
pub(super) struct BucketState {
    rules: ArcSwap<BucketRules>,
    /// The bookkeeping of the change feeds: the times that order their entries, and the gaps where changes may be
    /// missing.
    pub(super) ledger: Ledger,
    sizes: SizeTable,
}

impl BucketState {
    /// Reads the bookkeeping from the engine. No rule is known until [`replace_rules`](Self::replace_rules).
    pub(super) fn load(engine: &dyn Engine, clock: &dyn WallClock) -> Self {
        let ledger = Ledger::load(engine, clock);
        let sizes = SizeTable::load(engine, clock.now_us());
        Self { rules: ArcSwap::default(), ledger, sizes }
    }

    /// The rules that are in force.
    pub(super) fn rules(&self) -> Guard<Arc<BucketRules>> {
        self.rules.load()
    }

    /// Puts new rules into force, and returns the previous ones.
    fn replace_rules(&self, engine: &dyn Engine, rules: &Arc<BucketRules>) -> Arc<BucketRules> {
        // Tell the ledger which change feeds begin on an empty disk, before any write can see the new rules. After the
        // swap, tell it which feeds have been turned off, so that their entries are cleaned up.
        self.ledger.note_coming_rules(engine, &self.rules.load(), rules);
        let before = self.rules.swap(rules.clone());
        self.ledger.note_ended_periods(&before, rules);
        before
    }
}

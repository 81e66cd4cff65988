//! Turns the buckets of a drawn setup into grouped ones. This draws nothing, so the faults and the clients of a seed stay as they
//! are.

use rondo_ring::KeyGroup;
use rondo_storage::Key;

use crate::plan::setup::{BucketPlan, Setup};
use crate::run::slowness;

/// The number of keys in a group of a planned bucket.
const GROUP_KEYS: usize = 4;

/// The prefix of the keys that the watchers and the followers of a bucket ask for: its first group, or all.
pub(crate) fn watched_prefix(bucket: &str) -> &'static str {
    if KeyGroup::applies_to(bucket) { "g0/" } else { "" }
}

impl Setup {
    /// Groups the buckets in half of the seeds of each kind. The parity of the bits decides, because the kinds use the remainders.
    ///
    /// Scenes and mutants keep their plans. So do upgrades, which begin before groups, and clients that name their own buckets.
    #[must_use]
    pub fn grouped_by_seed(self) -> Self {
        let keeps_plan = self.kind == "scene" || !self.mutant.is_empty();
        let needs_plain = self.upgrade.is_some() || !self.incidents.is_empty() || self.kind == slowness::KIND;
        if keeps_plan || needs_plain || self.seed.count_ones().is_multiple_of(2) { self } else { self.grouped() }
    }

    /// Groups all buckets.
    #[must_use]
    pub fn grouped(mut self) -> Self {
        self.buckets = self.buckets.into_iter().map(BucketPlan::grouped).collect();
        self.workload.iter_mut().flat_map(|it| &mut it.buckets).for_each(|bucket| bucket.is_grouped = true);
        self
    }
}

impl BucketPlan {
    fn grouped(self) -> Self {
        let name: &'static str = format!("{}{}", self.name, KeyGroup::SUFFIX).leak();
        let in_group = |(number, key): (usize, &Key)| {
            Key::new(name, &format!("g{}/{}", number / GROUP_KEYS, key.key())).expect("a valid key")
        };
        let keys = self.keys.iter().enumerate().map(in_group).collect();
        Self { name, keys, ..self }
    }
}

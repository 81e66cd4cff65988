//! Decides which backups `--keep` retains, and which may be removed. `Verifier::prune` does the removing.
//!
//! `--keep N` retains the last N backups, and the earlier ones that these incremental backups *build on*. It may retain
//! more, because a newer backup does not always replace an older one (B6 to B8 are invariants in `lib.rs`):
//!
//! - It may have *gaps*: it lacks buckets, or the latest writes of a region that was unreachable (B6).
//! - It may contain half of a transaction (B8).
//! - A *recovery*, in which the cluster gives up on lost nodes and their data, may lie between the two (B7). Recoveries
//!   therefore divide the backups into *periods*, and each period keeps its own.
//!
//! For example, with `--keep 1`:
//!
//! ```text
//! Mon     Tue     | recovery |     Wed     Thu     Fri (lacks a bucket)
//!         kept                             kept    kept
//! ```
//!
//! Friday's is the last backup, Thursday's the last without gaps, and Tuesday's the last of its period.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use rondo_api::backup::Transactions;

use super::{State, StoredBackups, is_recent};
use crate::manifest::Manifest;
use crate::name::BackupName;

impl StoredBackups {
    /// The last backup of the period before this backup's. One that lacks no bucket is preferred.
    pub fn last_before_recovery(&self, name: &BackupName) -> Option<&BackupName> {
        let periods = self.periods();
        let own_period = periods.iter().position(|period| period.iter().any(|manifest| manifest.name == *name))?;
        let previous_period = periods.get(own_period + 1)?;

        let with_all_buckets = previous_period.iter().find(|manifest| !manifest.gaps.lacks_buckets());
        let manifest = with_all_buckets.or(previous_period.first())?;
        Some(&manifest.name)
    }

    /// Lets later backups replace those from before a recovery. This changes only the manifests in memory.
    pub fn ignore_recoveries(&mut self) {
        for state in self.backups.values_mut() {
            if let State::Complete(manifest) = state {
                manifest.recoveries = 0;
            }
        }
    }

    /// The complete backups, divided at each recovery. Periods and backups are ordered newest first.
    ///
    /// The cluster cannot tell which keys a recovery has given up, or whether they are back. So every recovery counts.
    fn periods(&self) -> Vec<Vec<&Manifest>> {
        let newest_first: Vec<_> = self.complete().rev().collect();

        // Each manifest counts the cluster's recoveries so far, so a period lasts while the count does not rise. A
        // falling count is no recovery: another cluster has taken over the backup location.
        let periods = newest_first.chunk_by(|later, earlier| later.recoveries <= earlier.recoveries);
        periods.map(|period| period.to_vec()).collect()
    }

    /// The backups that each period keeps, newest first.
    pub(crate) fn kept_by_period(&self, keep: usize) -> Vec<Vec<&Manifest>> {
        self.periods().iter().map(|period| kept_in_period(period, keep)).collect()
    }

    /// The backups that all periods keep, newest first. Those that they build on are not included.
    pub(crate) fn kept(&self, keep: usize) -> Vec<&Manifest> {
        self.kept_by_period(keep).concat()
    }

    /// The backups that may be removed, oldest first.
    pub(crate) fn expendable(&self, keep: usize, now: Timestamp) -> Vec<BackupName> {
        let Some(latest) = self.latest() else { return Vec::new() };

        // An incomplete backup may still finish if no complete one has followed it, or if it is recent enough to be
        // continued. Names sort by the time at which the backups began.
        let may_finish = |name: &BackupName| *name > latest.name || is_recent(name, now);

        // A backup's *base* is the one that it builds on. An incomplete backup that may finish still needs its base,
        // which is named in its *plan*, the first file that it writes.
        let mut needed: Vec<&BackupName> = self.kept(keep).into_iter().map(|manifest| &manifest.name).collect();
        let mut last_with_unknown_base = None;
        for (name, state) in &self.backups {
            match state {
                State::Interrupted(Some(plan)) if may_finish(name) => needed.extend(&plan.builds_on),
                State::Interrupted(None) if may_finish(name) => last_with_unknown_base = Some(name),
                // An unreadable manifest may belong to an intact backup that a later release has written.
                State::Unreadable(_) => last_with_unknown_base = Some(name),
                State::Complete(_) | State::Interrupted(_) => {}
            }
        }
        let needed = self.with_their_chains(needed);

        let mut expendable = Vec::new();
        for (name, state) in &self.backups {
            // A backup whose manifest or plan cannot be read may build on any earlier one.
            if last_with_unknown_base.is_some_and(|last| name <= last) {
                continue;
            }

            let stays = match state {
                State::Complete(_) => needed.contains(name),
                State::Interrupted(_) => may_finish(name),
                State::Unreadable(_) => true,
            };
            if !stays {
                expendable.push(name.clone());
            }
        }
        expendable
    }

    /// Returns these backups, and all that they build on, directly or indirectly.
    fn with_their_chains<'a>(&'a self, mut pending: Vec<&'a BackupName>) -> BTreeSet<&'a BackupName> {
        let mut found = BTreeSet::new();
        while let Some(name) = pending.pop() {
            let is_new = found.insert(name);
            if is_new && let Some(State::Complete(manifest)) = self.backups.get(name) {
                pending.extend(&manifest.builds_on);
            }
        }
        found
    }
}

/// Returns the backups that a period keeps. The period and the result are ordered newest first.
///
/// These are the last `keep` backups of each quality (any, with all buckets, without gaps), and the last one that is
/// known to have only whole transactions.
fn kept_in_period<'a>(period: &[&'a Manifest], keep: usize) -> Vec<&'a Manifest> {
    let newest_first = || period.iter().copied();

    let last = newest_first().take(keep);
    let with_all_buckets = newest_first().filter(|manifest| !manifest.gaps.lacks_buckets()).take(keep);
    let without_gaps = newest_first().filter(|manifest| manifest.gaps.is_empty()).take(keep);
    let consistent = newest_first().find(|manifest| manifest.transactions == Some(Transactions::Whole));

    // The selections overlap. The map removes duplicates, and restores the order.
    let kept = last.chain(with_all_buckets).chain(without_gaps).chain(consistent);
    let by_name: BTreeMap<_, _> = kept.map(|manifest| (&manifest.name, manifest)).collect();
    by_name.into_values().rev().collect()
}

//! Estimates how much disk space this node itself lacks, so that the status of the cluster can name the amount. There
//! are two occasions for that:
//!
//! - A move has stalled, because this node's disk refuses the copies.
//! - Members are down, and this node might have no room for its share of their data if they were removed.
//!
//! An estimate has to ask the other members. So `look_ahead` makes it in the background and stores it in `outlook`, and
//! the health checks `paused_copies` and `takeover_problem` only read that result.
//!
//! *Copies* are the rows that moves and repairs bring to this node. Its *room* is the number of bytes that they may add
//! before they take the space that is kept for clients.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::transfer::TransferObstacle;
use rondo_coordinator::Now;
use rondo_ring::topology::{Change, Role};
use rondo_ring::{Liveness, NodeId, View};
use rondo_storage::store::StoreStatus;

use super::{CountFreshness, Forecaster, ProposedMove};
use crate::background::backup::name_of;
use crate::problem::{MissingSpace, MoveBlocker, Problem};

/// How long an estimate is reused, as long as its occasion stays the same.
const REUSED_FOR: Duration = Duration::from_secs(10);
/// The least amount that is reported as missing. A disk that refuses copies lacks some room, even if the estimate is 0.
const MISSING_BYTES_MIN: u64 = 1_000_000;

/// The reasons to make an estimate. The default value means that there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Occasion {
    /// Whether the disk refuses the copies of a move.
    is_stalled: bool,
    /// The members that are down or suspect, if their data may be too much for this node.
    absent: BTreeSet<NodeId>,
}

/// The result of the last estimate. The default value, with no occasion and nothing missing, is the usual state.
#[derive(Debug, Default)]
pub(super) struct SpaceOutlook {
    occasion: Occasion,
    /// The room that is missing for the present move.
    missing_for_move: u64,
    /// The room that would be missing if the absent members were removed.
    missing_for_removal: u64,
    /// When the estimate was made, on the monotonic clock.
    made_at: Now,
    /// Whether a background task is making the next estimate.
    is_being_made: bool,
}

impl Forecaster {
    /// Begins an estimate in the background if one is needed. Must be called every second.
    pub(crate) fn look_ahead(self: &Arc<Self>) {
        let Some(view) = self.parts.membership.now().view.clone() else { return };
        // The room is unknown if the file system does not tell its size.
        let Some(room_bytes) = self.parts.store.copy_room_bytes() else { return };

        let is_stalled = self.is_move_stalled();
        let absent = self.absent_members(&view, room_bytes);
        let occasion = Occasion { is_stalled, absent };

        let mut outlook = self.outlook.lock();
        let is_current = outlook.occasion == occasion && self.parts.clock.now() < outlook.made_at + REUSED_FOR;
        if outlook.is_being_made || is_current {
            return;
        }

        // The usual case: no move has stalled, and no absent member's data is a concern.
        if occasion == Occasion::default() {
            *outlook = SpaceOutlook::default();
            return;
        }

        outlook.is_being_made = true;
        let this = self.clone();
        rondo_host::spawn(async move {
            let outlook = this.outlook_for(&view, occasion).await;
            *this.outlook.lock() = outlook;
        });
    }

    async fn outlook_for(&self, view: &Arc<View>, occasion: Occasion) -> SpaceOutlook {
        let this = view.this();
        let mut outlook = SpaceOutlook::default();

        // `forecast` computes what each member would lack after a proposed change. An empty proposal covers just the
        // moves that are already under way or requested.
        if occasion.is_stalled {
            let forecast = self.forecast(view, ProposedMove::default(), CountFreshness::Recent).await;
            outlook.missing_for_move = forecast.members[&this].missing_bytes;
        }

        if !occasion.absent.is_empty() {
            let removals = occasion.absent.iter().copied().map(Change::Remove).collect();
            let forecast = self.forecast(view, ProposedMove::of_members(removals), CountFreshness::Recent).await;
            // `worse_off` has the members that would lack more room with the removals than without them.
            if forecast.worse_off.contains(&this) {
                outlook.missing_for_removal = forecast.members[&this].missing_bytes;
            }
        }

        SpaceOutlook { occasion, made_at: self.parts.clock.now(), ..outlook }
    }

    fn is_move_stalled(&self) -> bool {
        let progress = self.parts.transfers.progress();
        progress.receiving.iter().any(|partition| partition.obstacle == Some(TransferObstacle::Disk))
    }

    /// The members that are not up, or none if this node certainly has room for their data.
    ///
    /// Suspect members are included, so that the estimate is ready when the status first suggests removing them.
    fn absent_members(&self, view: &View, room_bytes: i64) -> BTreeSet<NodeId> {
        let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
        let absent = members.map(|member| member.id).filter(|node| view.liveness(*node) != Liveness::Up);
        let absent = BTreeSet::from_iter(absent);

        // In the worst case, each of them has as much data as the largest member, and this node gets all of it.
        let largest = self.parts.membership.now().members.iter().map(|info| info.disk_used_bytes).max().unwrap_or(0);
        let worst_case_bytes = i128::from(largest) * absent.len() as i128;
        if i128::from(room_bytes) >= worst_case_bytes {
            return BTreeSet::new();
        }

        absent
    }

    /// Reports that this node's disk refuses copies.
    ///
    /// As a disk fills, the store first refuses copies (`are_copies_paused`), and later also clients' writes
    /// (`low_disk`):
    ///
    /// | the disk refuses | a move has stalled | no move has stalled |
    /// |---|---|---|
    /// | nothing | `None` | `None` |
    /// | copies | `MoveStuck` | `RepairsPaused` |
    /// | clients too | `MoveStuck` | `None`: another check reports the full disk |
    pub(crate) fn paused_copies(&self, own_name: &str, store: &StoreStatus) -> Option<Problem> {
        // The room is negative on a disk that is beyond the limit for copies.
        let room_bytes = self.parts.store.copy_room_bytes()?;
        let beyond_limit_bytes = u64::try_from(room_bytes.saturating_neg()).unwrap_or(0);
        let least_missing_bytes = beyond_limit_bytes.max(MISSING_BYTES_MIN);

        let refuses_copies = store.are_copies_paused || store.low_disk;
        if refuses_copies && self.is_move_stalled() {
            let outlook = self.outlook.lock();

            // The problem is reported only once the estimate for the stalled move is ready.
            if !outlook.occasion.is_stalled {
                return None;
            }

            let why = MoveBlocker::NoSpace { missing_bytes: outlook.missing_for_move.max(least_missing_bytes) };
            return Some(Problem::MoveStuck { member: own_name.into(), why });
        }

        // A disk that also refuses clients is reported as a problem of its own.
        if !store.are_copies_paused || store.low_disk {
            return None;
        }

        let missing = MissingSpace { member: own_name.into(), bytes: least_missing_bytes };
        Some(Problem::RepairsPaused { missing })
    }

    /// Reports that this node has no room for its share of the data of the members that are down.
    pub(crate) fn takeover_problem(&self, view: &View) -> Option<Problem> {
        let outlook = self.outlook.lock();
        if outlook.missing_for_removal == 0 {
            return None;
        }

        // The estimate is also made for members that are only suspect, but nothing is reported until one is down.
        let absent = &outlook.occasion.absent;
        if !absent.iter().any(|node| view.liveness(*node) == Liveness::Down) {
            return None;
        }

        let missing = MissingSpace { member: name_of(view, view.this()), bytes: outlook.missing_for_removal };
        let mut down = Vec::from_iter(absent.iter().map(|node| name_of(view, *node)));
        down.sort_unstable();
        Some(Problem::NoSpaceToTakeOver { missing, down })
    }
}

//! What this node lacks for a move that has stalled, and to take over from members that are down.
//!
//! An estimate asks the other members, so it is made in the background, and the status shows the last one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::transfer::Obstacle;
use rondo_coordinator::Now;
use rondo_ring::topology::{Change, Role};
use rondo_ring::{Liveness, NodeId, View};
use rondo_storage::store::StoreStatus;

use super::{Count, Forecaster, Proposal};
use crate::background::backup::name_of;
use crate::problem::{MissingSpace, MoveBlocker, Problem};

/// How long an estimate is used while its occasion lasts.
const REUSED_FOR: Duration = Duration::from_secs(10);
/// A copy that was refused needs some room, whatever the estimate says.
const MISSING_BYTES_MIN: u64 = 1_000_000;

/// The reasons for an estimate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Occasion {
    /// Whether the disk refuses the copies of a move.
    is_stalled: bool,
    /// The members that are down or suspect, if their data may be too much for this node.
    absent: BTreeSet<NodeId>,
}

/// The last estimate.
#[derive(Debug, Default)]
pub(super) struct Outlook {
    occasion: Occasion,
    /// The room that is missing for the present move.
    for_move: u64,
    /// The room that would be missing if the absent members were removed.
    for_removal: u64,
    made_at: Now,
    is_being_made: bool,
}

impl Forecaster {
    /// Begins an estimate in the background if one is needed. Must be called every second.
    pub(crate) fn look_ahead(self: &Arc<Self>) {
        let Some(view) = self.parts.membership.now().view.clone() else { return };
        let Some(room_bytes) = self.parts.store.copy_room_bytes() else { return };
        let occasion = Occasion { is_stalled: self.is_move_stalled(), absent: self.absent(&view, room_bytes) };

        let mut outlook = self.outlook.lock();
        let is_current = outlook.occasion == occasion && self.parts.clock.now() < outlook.made_at + REUSED_FOR;
        if outlook.is_being_made || is_current {
            return;
        }
        if occasion == Occasion::default() {
            *outlook = Outlook::default();
            return;
        }

        outlook.is_being_made = true;
        let this = self.clone();
        rondo_host::spawn(async move {
            let outlook = this.outlook_for(&view, occasion).await;
            *this.outlook.lock() = outlook;
        });
    }

    async fn outlook_for(&self, view: &Arc<View>, occasion: Occasion) -> Outlook {
        let this = view.this();
        let mut outlook = Outlook::default();
        if occasion.is_stalled {
            let forecast = self.forecast(view, Proposal::default(), Count::Recent).await;
            outlook.for_move = forecast.members[&this].missing_bytes;
        }

        if !occasion.absent.is_empty() {
            let removals = occasion.absent.iter().copied().map(Change::Remove).collect();
            let forecast = self.forecast(view, Proposal::of_members(removals), Count::Recent).await;
            if forecast.worse_off.contains(&this) {
                outlook.for_removal = forecast.members[&this].missing_bytes;
            }
        }
        Outlook { occasion, made_at: self.parts.clock.now(), ..outlook }
    }

    fn is_move_stalled(&self) -> bool {
        self.parts.transfers.progress().receiving.iter().any(|partition| partition.obstacle == Some(Obstacle::Disk))
    }

    /// Includes suspects, so that the estimate is there when the status first speaks of removing them.
    fn absent(&self, view: &View, room_bytes: i64) -> BTreeSet<NodeId> {
        let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
        let absent = BTreeSet::from_iter(members.map(|it| it.id).filter(|id| view.liveness(*id) != Liveness::Up));

        let largest = self.parts.membership.now().members.iter().map(|info| info.disk_used_bytes).max().unwrap_or(0);
        let could_take_all = i128::from(room_bytes) >= i128::from(largest) * absent.len() as i128;
        if could_take_all { BTreeSet::new() } else { absent }
    }

    /// What this node lacks for its copies: those of a move if it has any, and those of repairs otherwise.
    pub(crate) fn paused_copies(&self, this: &str, store: &StoreStatus) -> Option<Problem> {
        let beyond_limit = u64::try_from(self.parts.store.copy_room_bytes()?.saturating_neg()).unwrap_or(0);
        let least_bytes = beyond_limit.max(MISSING_BYTES_MIN);

        if (store.are_copies_paused || store.low_disk) && self.is_move_stalled() {
            let outlook = self.outlook.lock();
            let why = MoveBlocker::NoSpace { missing_bytes: outlook.for_move.max(least_bytes) };
            return outlook.occasion.is_stalled.then(|| Problem::MoveStuck { member: this.into(), why });
        }

        // A disk that refuses clients is a problem of its own.
        let are_paused = store.are_copies_paused && !store.low_disk;
        are_paused.then(|| Problem::RepairsPaused { missing: MissingSpace { member: this.into(), bytes: least_bytes } })
    }

    /// What this node lacks for its share of the members that are down.
    pub(crate) fn takeover(&self, view: &View) -> Option<Problem> {
        let outlook = self.outlook.lock();
        let absent = &outlook.occasion.absent;
        let is_down = |node: &NodeId| view.liveness(*node) == Liveness::Down;
        if outlook.for_removal == 0 || !absent.iter().any(is_down) {
            return None;
        }

        let missing = MissingSpace { member: name_of(view, view.this()), bytes: outlook.for_removal };
        let mut down = Vec::from_iter(absent.iter().map(|node| name_of(view, *node)));
        down.sort_unstable();
        Some(Problem::NoSpaceToTakeOver { missing, down })
    }
}

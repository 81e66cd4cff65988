//! Decides whether this node runs for leader, when it has a request on a linearizable key but does not lead that key.
//!
//! The request either asks the driver for an [`Election`](super::Election), or leaves the lead to another replica. All
//! nodes put a key's replicas in the same order (`plan.leaders()`), and prefer the first one as leader. The later
//! replicas hold back, so that two replicas do not keep deposing each other. For example, with the order A, B, C:
//!
//! 1. A is slow, so B takes over for a request, in round 5.
//! 2. A wins round 6 for another request. The replicas reject B's request as *outvoted*.
//! 3. B does not run for round 7 at once. It pauses, and then looks for the leader again, so that A can carry out the
//!    request.
//!
//! The methods belong to `Register`, the state machine of one request. The main path is `elect_or_pause`, the driver's
//! election, and `on_elected`. There are two other ways out:
//!
//! - `pause(now, k)` waits 10 ms + k × 10 ms, and then plans the request anew with the newest view of the cluster. That
//!   may forward it to another replica, or lead back here.
//! - `fail` ends the request on this node, with an error.

use std::sync::Arc;

use rondo_ring::View;
use rondo_simulation::mutant;

use super::{LeaderPhase, Register, RegisterAction, RegisterActions, RegisterPhase, majority_plan};
use crate::Now;
use crate::answer::Failure;

impl Register {
    /// Starts an election for this node, unless the request should wait or fail instead.
    pub(super) fn elect_or_pause(&mut self, now: Now, actions: &mut RegisterActions) {
        // This node's position in the order of leaders: 0 for A, 1 for B and 2 for C. It also scales the pause.
        let rank = self.plan.leaders().iter().position(|node| *node == self.plan.this).unwrap_or_default();
        let is_later_replica = rank > 0;

        // `outvoted_by` is the highest round for which replicas have rejected the request, and `yielded_to` is the
        // highest for which it has already paused. So a later replica pauses once for each new rival. The first replica
        // never does.
        let yields = is_later_replica && self.outvoted_by > self.yielded_to;
        // `has_moved` is rare: a replica has reported that the partition has other replicas, so the request needs a new
        // plan. `pause` clears the flag.
        if self.has_moved || yields {
            self.yielded_to = self.outvoted_by;
            return self.pause(now, rank as u32, actions);
        }

        // A later replica takes over only once for a request that another node has forwarded to it. (`has_taken_over`
        // means that it has already won an election for this request.) Otherwise one old request would depose the first
        // replica again and again. The failure goes to the forwarding node, which can try the first replica again.
        let has_had_its_turn = is_later_replica && self.has_taken_over && !self.is_from_client();
        let never_gives_up = mutant("takes over again and again");
        if has_had_its_turn && !never_gives_up {
            return self.fail(now, actions);
        }

        // `enter` also advances `self.step`, so that the results of earlier actions are ignored.
        self.enter(RegisterPhase::Leading(LeaderPhase::Electing));
        self.ask_for_election(actions);
        self.watch_own_disk(now, actions);
    }

    /// Asks the driver to make this node the leader. The driver responds with the result that `on_elected` handles.
    ///
    /// It holds an election for a round above `outvoted_by`, unless this node already leads a usable round: one that is
    /// at least `outvoted_by`, and higher than `tried_in`, the last round in which this node has tried the request.
    pub(super) fn ask_for_election(&self, actions: &mut RegisterActions) {
        actions.push(RegisterAction::Elect { step: self.step, above: self.outvoted_by, failed_in: self.tried_in });
    }

    /// Asks for a wake-up that checks whether this node's disk has stalled during the election.
    fn watch_own_disk(&self, now: Now, actions: &mut RegisterActions) {
        if mutant("awaits its own promise") {
            return;
        }

        // The failover delay is how long a request waits for a stalled node. It is `None` until it has been measured.
        if let Some(delay) = self.plan.scope.view.failover_delay() {
            self.wake_at(now + delay, actions);
        }
    }

    /// Handles that wake-up. An election needs this node to store its own vote, so if its disk hangs, another replica
    /// must lead (C21).
    pub(super) fn on_slow_election(&mut self, view: &View, now: Now, actions: &mut RegisterActions) {
        // `steps_down` is true if this node's disk is slow or full, and a later replica can lead without its vote. The
        // new plan after the pause then prefers that replica.
        if self.plan.steps_down(view) {
            self.pause(now, 0, actions);
        } else {
            self.watch_own_disk(now, actions);
        }
    }

    /// Handles the result of the election. After a win, this node carries out the request as the leader.
    pub(super) fn on_elected(
        &mut self,
        result: Result<(), Failure>,
        view: &Arc<View>,
        now: Now,
        actions: &mut RegisterActions,
    ) {
        match result {
            Ok(()) => {
                self.has_taken_over = true;
                self.plan = majority_plan(&self.request, view);
                // The partition may have moved during the election. `owns` is true if this node is still one of the
                // replicas that serve its reads.
                //
                // `propose` has the store carry out the request. Its `None` means that the key has not been read from a
                // majority yet.
                if self.plan.owns() { self.propose(None, actions) } else { self.pause(now, 0, actions) }
            }
            Err(Failure::Moved(_)) => {
                self.has_moved = true;
                self.pause(now, 0, actions);
            }
            // Too few replicas have voted. A client's request is retried a few times if a majority seems to be up.
            Err(_) => {
                self.plan = majority_plan(&self.request, view);
                if self.may_retry() { self.retry(now, actions) } else { self.fail(now, actions) }
            }
        }
    }
}

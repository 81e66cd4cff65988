//! The second round, in which a blind write replaces its rivals: versions that other replicas hold, and that its coordinator lacked.
//!
//! A client writes x through node A, and then y through node B, before B has got x. Without a second round, x and y would be
//! siblings, although the client has written one after the other. So each replica returns with its acknowledgement the versions that
//! it kept beside the new one. Every write that was acknowledged before is among them, because two quorums share a replica. The write
//! covers these versions, and the client is answered after that (C12).
//!
//! Two concurrent PUTs must not erase each other. The later one covers the earlier one as it is. The earlier one is written again
//! with a later dot. A DELETE covers everything as it is.
//!
//! Until then, and for ever if their second rounds race as well, both PUTs are stored. So their versions are marked as plain
//! overwrites, of which readers get only the latest (docs/decisions/0071-overwrites-and-lifetimes.md).

use rondo_storage::versions::{Concurrent, Conflict};

use super::additions::Rewrite;
use super::kind::ConcurrentVersions;
use super::phase::{FirstRound, Here, SecondRound};
use super::{Phase, Write};
use crate::{Actions, Event, Now};

impl Write {
    /// Records the versions that a replica has kept beside the write. The write covers them, or its answer counts them.
    pub(super) fn note_concurrent_versions(&mut self, concurrent_versions: &Concurrent) {
        // What a replica reports after the answer may be the client's next write. And a fallback knows nothing of what replicas hold.
        if self.is_answered || self.is_fallback() {
            return;
        }
        let are_hidden = self.instructions.is_overwrite || self.request.change.conflict == Conflict::Lww;
        let are_counted = match (self.kind.concurrent_versions, &mut self.phase) {
            (ConcurrentVersions::Siblings, _) => true,
            // The new version has a context, so it is like any write with one.
            (_, Phase::SecondRound(second)) => second.rewrite.is_some() && !are_hidden,
            (ConcurrentVersions::ReplacedInSecondRound, Phase::FirstRound(first)) => {
                first.concurrent_versions.join(&concurrent_versions.dots);
                false
            }
            (
                ConcurrentVersions::ReplacedInSecondRound
                | ConcurrentVersions::ReplacedAfterRead
                | ConcurrentVersions::Merged,
                _,
            ) => false,
        };
        if are_counted {
            let round = self.phase.round_mut();
            round.unseen_siblings = concurrent_versions.values.max(round.unseen_siblings);
        }
    }

    /// Whether replicas have reported versions that the write should replace, and has not replaced.
    pub(super) fn has_concurrent_versions_left(&self) -> bool {
        matches!(&self.phase, Phase::FirstRound(first) if !first.concurrent_versions.is_empty())
    }

    /// Decides about the rivals, once the first round has W acknowledgements.
    pub(super) fn settle_concurrent_versions(&mut self, now: Now, actions: &mut Actions) {
        let is_delete = self.request.change.value.is_none();
        if !self.fallbacks.asked().is_empty() {
            // A fallback does not report what its replica holds, and sloppy quorums need not share a node. The answer says so.
            self.succeed(actions);
        } else if now < self.exclusive_until {
            self.begin_second_round(now, actions);
        } else if is_delete || self.kind.needs_majority {
            // The client may have given up, or got its answer from another node, and written again. A rival may be that very write,
            // so it must stay. But success would tell the client that the rivals are gone.
            self.answer_unavailable(actions);
        } else {
            // Without a majority, a PUT does not promise to replace what it has not met.
            self.succeed(actions);
        }
    }

    fn begin_second_round(&mut self, now: Now, actions: &mut Actions) {
        assert!(
            !self.is_answered && now < self.exclusive_until,
            "C12: a write covers nothing that its client wrote later"
        );
        let Phase::FirstRound(FirstRound { mut round, concurrent_versions }) =
            std::mem::replace(&mut self.phase, Phase::Unwritten)
        else {
            unreachable!("invariant: only a first round has rivals left")
        };
        let is_first_durable = round.here == Here::Durable;
        // PUTs x and y race, and y has the later dot, so it covers x. If x covered y under its old dot, a replica that merges both
        // would be left with no value. So x takes a later dot, and no object with its old one ever covers y.
        let rewrite = if self.request.change.value.is_some() && concurrent_versions.is_above(round.version.dot) {
            let mut context = round.version.context.clone();
            context.join(&concurrent_versions);
            round.here = Here::Rewriting;
            Some(Rewrite { first: round.version.dot, context })
        } else {
            round.version.cover(&concurrent_versions);
            round.here = Here::Committing;
            None
        };
        let (object, is_rewritten) = (round.version.object.clone(), rewrite.is_some());
        let second = SecondRound { round, rewrite, first_object: object.clone(), is_first_durable };
        self.phase = Phase::SecondRound(Box::new(second));
        self.steps.outdate(|_| true);
        self.plan.quorum.reset_votes();
        if is_rewritten {
            self.update(actions);
        } else {
            self.send_to_others(&object, now, actions);
            self.merge_here(object, actions);
        }
        self.renew_hints();
    }

    /// Handles what this node's store reports of the first round, after the second one has begun. It is no vote, but it decides
    /// whether there are hints if the second round fails here.
    pub(super) fn on_first_round_here(&mut self, event: &Event, actions: &mut Actions) {
        if let (Phase::SecondRound(second), Event::Durable(Ok(())) | Event::MergedHere(Ok(()))) =
            (&mut self.phase, event)
        {
            second.is_first_durable = true;
            self.store_hints(actions);
        }
    }
}

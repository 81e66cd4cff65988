//! The second round, in which a blind write replaces its *concurrent versions*: versions that other replicas hold and
//! that its coordinator lacked. It solves this problem:
//!
//! 1. A client writes x through node A.
//! 2. It then writes y through node B, before B has received x.
//! 3. x and y would be siblings, although the client has written one after the other.
//!
//! So in the *first round*, in which B sends y to the replicas, each acknowledgement lists the versions that the
//! replica has kept beside y. One of them lists x, because two quorums share a replica. B then *covers* x: it adds x's
//! dot to the object's context, which makes a merge drop x. The *second round* sends that object to the replicas. Only
//! then is the client answered (C12).
//!
//! Most writes need no second round, because no replica reports anything.
//!
//! Two PUTs that really race must not cover each other, or no value would be left. So a PUT only covers earlier dots,
//! where dots are ordered by their counters. If a concurrent version has a later dot, the PUT is first *rewritten*: the
//! store writes its value again under a new dot. A DELETE always keeps its dot.
//!
//! ```text
//! y's dot   x's dot   the second round sends
//! B:7       A:5       y as B:7, covering A:5
//! B:7       A:9       y under a new dot such as B:10, covering A:9 and B:7
//! ```
//!
//! The second rounds of two PUTs can race as well, and there is no third round. Both versions then stay stored. To hide
//! that from readers, the versions of unconditional blind PUTs to a strict majority are marked as
//! plain overwrites, of which readers get only the latest (docs/internals/versions.md#overwrites).
//!
//! The methods belong to the state machine `Write`, which calls them in this order:
//!
//! 1. `note_concurrent_versions`, with the report in each acknowledgement.
//! 2. `settle_concurrent_versions`, once W replicas have acknowledged, if `has_concurrent_versions_left`. It either
//!    answers the client or begins the second round.
//!
//! `self.phase` holds the current round. A round's `version` is the object that it sends, and its `here` is the
//! progress of this node's own store with it. `self.kind` has what was decided about the write when it began.

use rondo_storage::versions::{CausalContext, ConcurrentValues, Conflict};

use super::additions::Rewrite;
use super::kind::ConcurrentVersions;
use super::phase::{FirstRound, LocalCommit, ReplicationRound, SecondRound};
use super::{Phase, Write};
use crate::{Actions, Event, Now};

impl Write {
    /// Records the versions that a replica has kept beside the write. Either a second round will cover them, or the
    /// response counts them as siblings.
    ///
    /// `reported` has their dots, and in `values` how many of them are live.
    pub(super) fn note_concurrent_versions(&mut self, reported: &ConcurrentValues) {
        // A version that is reported after the response may be the client's next write, which must not be covered.
        if self.is_answered {
            return;
        }

        // Rare: this node is no replica of the key, and coordinates as a fallback. It ignores the reports.
        if self.is_fallback() {
            return;
        }

        // The case of this file: a blind write in its first round collects the dots to cover.
        if self.kind.concurrent_versions == ConcurrentVersions::ReplacedInSecondRound
            && let Phase::FirstRound(first) = &mut self.phase
        {
            first.concurrent_versions.join(&reported.dots);
            return;
        }

        // No further round will cover these versions. Several replicas may report the same ones, so the response counts
        // the highest number and not the sum.
        if self.leaves_siblings() {
            let round = self.phase.round_mut();
            round.unseen_siblings = round.unseen_siblings.max(reported.values);
        }
    }

    /// Whether the response must count the versions that replicas report in this round as siblings of the write.
    fn leaves_siblings(&self) -> bool {
        // This kind of write replaces only what it has seen, and never has a second round.
        if self.kind.concurrent_versions == ConcurrentVersions::Siblings {
            return true;
        }
        let Phase::SecondRound(second) = &self.phase else { return false };

        // There is no third round, so what the replicas report now stays. It is counted only for a rewritten PUT. That
        // was stored with a context, and so reports its siblings like any write with a context. It is not counted if
        // readers get only the latest version anyway: with last writer wins, or among plain overwrites.
        let readers_get_one_version = self.instructions.is_overwrite || self.request.change.conflict == Conflict::Lww;
        second.rewrite.is_some() && !readers_get_one_version
    }

    /// Whether replicas have reported versions that the write should replace, and has not replaced.
    pub(super) fn has_concurrent_versions_left(&self) -> bool {
        matches!(&self.phase, Phase::FirstRound(first) if !first.concurrent_versions.is_empty())
    }

    /// Decides what to do about the concurrent versions, once the first round has W acknowledgements.
    pub(super) fn settle_concurrent_versions(&mut self, now: Now, actions: &mut Actions) {
        // If any fallback was asked, the reports are incomplete: a fallback does not know what its replica holds, and
        // sloppy quorums need not share a node. So the write succeeds as it is, and the response is marked as sloppy.
        if !self.fallbacks.asked().is_empty() {
            return self.succeed(actions);
        }

        // The usual case. Until the time `exclusive_until`, the client is still waiting for this node, and no other
        // node carries out the request. So no reported version can be the client's next write, and all may be covered.
        if now < self.exclusive_until {
            return self.begin_second_round(now, actions);
        }

        // By now the client may have given up, or got its response from another node, and written again. A concurrent
        // version may be that later write, so it must stay. But a successful DELETE, or a write whose W is a strict
        // majority (`needs_majority`), promises that earlier versions are gone, so these fail.
        let is_delete = self.request.change.value.is_none();
        if is_delete || self.kind.needs_majority {
            return self.answer_unavailable(actions);
        }

        // Without a majority, a PUT does not promise to replace versions that it has not seen.
        self.succeed(actions);
    }

    fn begin_second_round(&mut self, now: Now, actions: &mut Actions) {
        // `settle_concurrent_versions` has checked the time, and runs only while the client has no response.
        assert!(
            !self.is_answered && now < self.exclusive_until,
            "C12: a write covers nothing that its client wrote later"
        );
        // `Unwritten` is only a placeholder until the new phase is set below.
        let Phase::FirstRound(FirstRound { mut round, concurrent_versions }) =
            std::mem::replace(&mut self.phase, Phase::Unwritten)
        else {
            unreachable!("invariant: only a first round has concurrent versions left")
        };

        // This must be read first, because `cover_or_rewrite` resets `round.here` for the second round.
        let is_first_durable = round.here == LocalCommit::Durable;
        let rewrite = self.cover_or_rewrite(&mut round, &concurrent_versions);
        let is_rewritten = rewrite.is_some();
        // This object still has the first round's dot. It covers the concurrent versions, unless a rewrite is pending.
        let object = round.version.object.clone();
        let second = SecondRound { round, rewrite, first_object: object.clone(), is_first_durable };
        self.phase = Phase::SecondRound(Box::new(second));

        // No acknowledgement of the first round counts in the second. `steps` are the outstanding requests, to replicas
        // and to this node's store. Once they are marked as outdated, their results are no votes.
        self.steps.outdate(|_| true);
        self.plan.quorum.reset_votes();

        if is_rewritten {
            // `update` asks the store for the version with the later dot. It is sent to the replicas when the store
            // returns it.
            self.update(actions);
        } else {
            self.send_to_others(&object, now, actions);
            self.merge_here(object, actions);
        }
        // The hints of the first round do not replace the concurrent versions, so absent replicas need new ones. This
        // lists those replicas. Their hints are stored once the round is durable here.
        self.renew_hints();
    }

    /// Makes the round's version cover the concurrent versions, and returns `None`. If the version needs a later dot
    /// for that, leaves it as it is, and returns the instructions with which the store rewrites it.
    fn cover_or_rewrite(&self, round: &mut ReplicationRound, concurrent_versions: &CausalContext) -> Option<Rewrite> {
        // 1. PUTs x and y race. y has the later dot, so it covers x.
        // 2. If x covered y under its old dot, a replica that merges both would be left with no value.
        //
        // So x takes a later dot, and no object with its old dot ever covers y.
        let is_put = self.request.change.value.is_some();
        // `is_above` is true if some concurrent version has a later dot than this one.
        if is_put && concurrent_versions.is_above(round.version.dot) {
            let mut context = round.version.context.clone();
            context.join(concurrent_versions);
            round.here = LocalCommit::Rewriting;
            return Some(Rewrite { first_dot: round.version.dot, context });
        }

        round.version.cover(concurrent_versions);
        round.here = LocalCommit::Committing;
        None
    }

    /// Rare: handles the result of this node's store for the first round, if it arrives after the second has begun.
    ///
    /// That result is no vote in the second round, and matters only for hints, which may hold only an object that is
    /// durable here. If this node's store fails the second round but has stored the first, the hints get
    /// `first_object`, which has the first round's dot.
    pub(super) fn on_first_round_here(&mut self, event: &Event, actions: &mut Actions) {
        let is_durable = matches!(event, Event::Durable(Ok(())) | Event::MergedHere(Ok(())));
        if is_durable && let Phase::SecondRound(second) = &mut self.phase {
            second.is_first_durable = true;
            self.store_hints(actions);
        }
    }
}

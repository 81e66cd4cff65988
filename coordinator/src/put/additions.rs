//! What this node adds to the client's request. The request itself stays as it came: a store or another replica gets a copy, which is
//! put together here.

use std::num::NonZeroU32;

use rondo_storage::store::{Change, Findings};
use rondo_storage::versions::{CausalContext, Dot, Metadata, Series};

use super::kind::{ConcurrentVersions, Kind, Mark};
use super::{Origin, Phase, Write};
use crate::Now;
use crate::plan::Plan;
use crate::sites::site;

/// How the replicas recognise other attempts of the same request. It travels with a forwarded write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    /// The client's `Idempotency-Key`, or the random id that a write gets when it is forwarded. Otherwise 0.
    pub(super) write_id: u64,
    /// Whether the client has said that an earlier attempt may have been carried out, or this node has made one.
    pub(super) is_repeated: bool,
    series: Option<Series>,
}

impl Identity {
    pub(super) fn of(Change { metadata, attempt, .. }: &Change) -> Self {
        Self { write_id: metadata.write_id, is_repeated: attempt.is_repeated, series: attempt.series }
    }

    /// Takes a write that needs no majority out of its client's series.
    ///
    /// Request 2 of a series lets a replica forget the receipt of request 1 (V13). But a node may have forwarded request 1 to two
    /// replicas without its client's knowledge, and a weak request 2 may never meet the second attempt. That one would then surface as
    /// a write of its own. So weak writes form a series of their own, and forwarded ones have none.
    pub(super) fn leave_series(&mut self, origin: Origin) {
        self.series = match origin {
            Origin::Client { .. } => self.series.map(|series| Series { name: !series.name, ..series }),
            Origin::Peer { .. } => None,
        };
    }

    /// Gives this identity to a copy of the client's change.
    pub(super) fn give_to(&self, change: &mut Change) {
        change.metadata.write_id = self.write_id;
        (change.attempt.is_repeated, change.attempt.series) = (self.is_repeated, self.series);
    }
}

/// What the coordinator tells its own store beside the change. It outlasts the phases, so a write that begins anew keeps what it
/// has read.
#[derive(Debug, Default)]
pub(super) struct Instructions {
    pub(super) findings: Findings,
    /// See [`Metadata::is_overwrite`].
    pub(super) is_overwrite: bool,
    /// See [`Metadata::site`].
    site: Option<NonZeroU32>,
}

impl Instructions {
    /// Those of a write that has read nothing yet.
    pub(super) fn new(kind: &Kind, plan: &Plan) -> Self {
        let is_weak = !kind.needs_majority && plan.read_set.len() > 1;
        Self { findings: Findings { is_weak, ..Findings::default() }, ..Self::default() }
    }
}

/// What the store needs to write a version again with a later dot.
#[derive(Debug)]
pub(super) struct Rewrite {
    /// The dot of the first round.
    pub(super) first: Dot,
    /// All that the new version replaces: what the first one has replaced, that one itself, and its rivals.
    pub(super) context: CausalContext,
}

impl Write {
    /// Settles the mark of the version, when this node begins to coordinate.
    pub(super) fn settle_mark(&mut self, now: Now) {
        // It is too late for a second round (C12). The write would keep an earlier dot than an acknowledged rival, which would hide it.
        let is_late =
            self.kind.concurrent_versions == ConcurrentVersions::ReplacedInSecondRound && now >= self.exclusive_until;
        let mark = if is_late { Mark::None } else { self.kind.mark };
        let scope = &self.plan.scope;
        self.instructions.is_overwrite = mark != Mark::None;
        self.instructions.site =
            (mark == Mark::OverwriteOfSite).then(|| Metadata::mark_of(site(scope.view.topology(), scope.entry)));
    }

    /// The change that this node's store gets.
    pub(super) fn change_for_store(&self) -> Box<Change> {
        let Instructions { findings, is_overwrite, site } = &self.instructions;
        let mut change = Box::new(self.request.change.clone());
        self.identity.give_to(&mut change);
        change.findings = findings.clone();
        (change.metadata.is_overwrite, change.metadata.site) = (*is_overwrite, *site);
        if let Phase::SecondRound(second) = &self.phase
            && let Some(Rewrite { first, context }) = &second.rewrite
        {
            (change.findings.first_round, change.context) = (Some(*first), Some(context.clone()));
        }
        change
    }
}

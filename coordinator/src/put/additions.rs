//! What the coordinator adds to a client's write before it passes the write to its own store or to another replica. The
//! client's request is never modified: the additions are kept beside it, and are applied to a copy.
//!
//! - The request's *identity*, by which replicas recognise a retry ([`RequestIdentity`]).
//! - The result of the read before the write, if there was one.
//! - The *overwrite mark*, which is for an unconditional PUT without a context whose W is a strict majority. If Ann and
//!   Bob send such PUTs at the same time, both versions have the mark, and readers see only the one with the later dot.
//!   So racing PUTs leave no siblings. With a local quorum, the mark applies only among the writes of the client's
//!   site.
//! - The context for a *second round*. A blind write must replace all versions, but the replicas' acknowledgements may
//!   reveal *concurrent versions* that the coordinator lacked. The coordinator then sends the write again, with a
//!   context that covers them. If one of them has a later dot than a PUT, the PUT first gets a new dot ([`Rewrite`]).

use std::num::NonZeroU32;

use rondo_storage::store::{Change, ReadFindings};
use rondo_storage::versions::{CausalContext, Dot, Metadata, Series};

use super::kind::{ConcurrentVersions, OverwriteMark, WriteKind};
use super::{Origin, Phase, Write};
use crate::Now;
use crate::plan::Plan;
use crate::sites::site;

/// How the replicas recognise other attempts of the same request. It travels with a forwarded write.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestIdentity {
    /// The client's `Idempotency-Key`, or the random id that a write gets when it is forwarded. Otherwise 0.
    pub(super) write_id: u64,
    /// Whether an earlier attempt may have been carried out. Either the client has said so, or this node has made one.
    pub(super) is_repeated: bool,
    /// The *series* to which the client has assigned this request, and its number there. A client sends the requests of
    /// a series one at a time, so request 2 shows that it will not retry request 1.
    series: Option<Series>,
}

impl RequestIdentity {
    pub(super) fn of(change: &Change) -> Self {
        Self { write_id: change.metadata.write_id, is_repeated: change.attempt.is_retry, series: change.attempt.series }
    }

    /// Takes the write out of its client's series, and possibly into a separate one. Called if W is less than a strict
    /// majority.
    ///
    /// A replica keeps a *receipt* of each request, to recognise its other attempts. A later request of a series lets
    /// it forget the receipts of the earlier ones (V13). That is unsafe if the later request reaches only a minority:
    ///
    /// 1. A node forwards request 1 to n1, gets no response, and forwards it to n2. Both store it, under different
    ///    dots. The client knows nothing of that.
    /// 2. Request 2 replaces the value at n1, and removes the receipt of request 1. It never reaches n2.
    /// 3. n1 and n2 merge. Without the receipt, n2's version is not recognised as a duplicate, and surfaces as a write
    ///    of its own.
    ///
    /// So a write that a client has sent to this node goes into a separate series, where it cannot remove the receipts
    /// of majority writes. A write that another node has forwarded gets no series at all.
    pub(super) fn leave_series(&mut self, origin: Origin) {
        self.series = match origin {
            // Inverting the bits of the name gives the name of the separate series.
            Origin::Client { .. } => self.series.map(|series| Series { name: !series.name, ..series }),
            Origin::Peer { .. } => None,
        };
    }

    /// Writes this identity into a copy of the client's change.
    pub(super) fn apply_to(&self, change: &mut Change) {
        change.metadata.write_id = self.write_id;
        change.attempt.is_retry = self.is_repeated;
        change.attempt.series = self.series;
    }
}

/// What the coordinator tells its own store in addition to the change. A write that has to begin again, for example
/// because its partition has moved, keeps this, and so keeps what it has read.
#[derive(Debug, Default)]
pub(super) struct StoreInstructions {
    /// What the read before the write has found.
    pub(super) findings: ReadFindings,
    /// Whether the version gets the overwrite mark.
    pub(super) is_overwrite: bool,
    /// The site to which that mark is limited, as a number derived from its name.
    site: Option<NonZeroU32>,
}

impl StoreInstructions {
    /// The instructions of a write that has read nothing yet.
    pub(super) fn new(kind: &WriteKind, plan: &Plan) -> Self {
        // A write is *weak* if it goes ahead without having read a majority, and so may miss the receipt of an earlier
        // attempt. That is so if W is not a strict majority (`needs_majority`), and the key has several replicas
        // (`read_set`).
        let is_weak = !kind.needs_majority && plan.read_set.len() > 1;
        Self { findings: ReadFindings { is_weak, ..ReadFindings::default() }, ..Self::default() }
    }
}

/// What the store needs to write a version again with a later dot, in a second round.
#[derive(Debug)]
pub(super) struct Rewrite {
    /// The dot of the first round.
    pub(super) first_dot: Dot,
    /// Everything that the new version replaces: the first version, what that has replaced, and its concurrent
    /// versions.
    pub(super) context: CausalContext,
}

impl Write {
    /// Decides whether the version is marked as a plain overwrite. Called when this node begins to coordinate.
    pub(super) fn decide_overwrite_mark(&mut self, now: Now) {
        // `kind.mark` is the mark that this kind of write normally gets. Rarely, a write that relies on a second round
        // begins too late to have one, and then gets no mark:
        //
        // 1. After `exclusive_until`, the client may have given up and written again. A second round could replace that
        //    later write, so there is none (C12).
        // 2. Say this write gets dot 5, and has missed an older version with dot 8. Only a second round would give it a
        //    dot above 8.
        // 3. If both had the mark, readers would see only the older version. Without the mark, they see both as
        //    siblings.
        let relies_on_second_round = self.kind.concurrent_versions == ConcurrentVersions::ReplacedInSecondRound;
        let is_too_late = relies_on_second_round && now >= self.exclusive_until;
        let mark = if is_too_late { OverwriteMark::None } else { self.kind.mark };

        self.instructions.is_overwrite = mark != OverwriteMark::None;
        self.instructions.site = match mark {
            OverwriteMark::OverwriteOfSite => {
                // `entry` is the node that the client has asked.
                let client_site = site(self.plan.scope.view.topology(), self.plan.scope.entry);
                Some(Metadata::mark_of(client_site))
            }
            OverwriteMark::None | OverwriteMark::Overwrite => None,
        };
    }

    /// Returns the client's change with all additions, for this node's store.
    pub(super) fn change_for_store(&self) -> Box<Change> {
        let mut change = Box::new(self.request.change.clone());
        self.identity.apply_to(&mut change);

        let StoreInstructions { findings, is_overwrite, site } = &self.instructions;
        change.findings = findings.clone();
        change.metadata.is_overwrite = *is_overwrite;
        change.metadata.site = *site;

        // The store is asked a second time if the version needs a later dot. The new version then replaces the first
        // one and its concurrent versions.
        if let Phase::SecondRound(second) = &self.phase
            && let Some(rewrite) = &second.rewrite
        {
            change.findings.first_round = Some(rewrite.first_dot);
            change.context = Some(rewrite.context.clone());
        }
        change
    }
}

//! Proposes the edits that this node's clients make to the catalogue, and reports their results.
//!
//! The catalogue is a map of named *entries*, such as buckets and access tokens. The voters decide each version of it,
//! an *edition*, by Paxos. Editions are numbered by their *epoch*. An edit passes through three stages:
//!
//! 1. It *waits* until this node can make a proposal.
//! 2. It is *proposed*, together with the other waiting edits, as the next edition of the catalogue. If another node's
//!    proposal wins, the edit waits again, and is then applied to the newer entries.
//! 3. Once it is decided, it *spreads*: this node sends the edition to all members before it acknowledges the edit, so
//!    that the client's next request finds the change on any node.
//!
//! An edit is applied at most once, and is acknowledged only after a majority of the voters has it (G21). To that end
//! each proposal has a random id, and each edition lists the ids of the last few proposals that were decided. Suppose
//! that this node proposes edition 8, and next learns of edition 10:
//!
//! - If edition 10 lists the id, the proposal was chosen, and its edits spread.
//! - If it does not, although its list reaches back to edition 8, the proposal has lost, and its edits wait again.
//! - If the list does not reach back that far, or no decision arrives, the proposal's *fate* is unknown. Its edits fail
//!   as `Unconfirmed`, unless no voter was ever asked to accept them.
//!
//! The field `decisions` runs Paxos, and `known()` is the latest edition that this node has learnt. A member has an
//! edition *in force* once it has stored it and uses its entries.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use rondo_ring::{Epoch, NodeId};

use super::edition::{DraftEdition, ProposalFate};
use super::{Catalogue, CatalogueRequest, ClusterSituation, Edition, Entries, REPEAT_AFTER, Writes};
use crate::consensus::decisions::{self, Ballot, Decided, Outcome};

/// Maximum number of edits that wait to be proposed.
const WAITING_MAX: usize = 256;
/// An edit fails if it is not decided within this time.
const DECISION_MAX: Duration = Duration::from_secs(8);
/// While most voters are down, an edit fails after this time instead. It does not fail at once, because a voter that
/// has just started may still count as down.
const HOPELESS_MAX: Duration = Duration::from_millis(500);
/// A decided edit waits at most this long to come into force on this node and on half of the members.
const SPREADING_MAX: Duration = Duration::from_secs(4);
/// The wait for the remaining members is shorter, because the disk of one of them may hang. It is this time, plus twice
/// the time that the decision took, plus [`STRAGGLERS_TRIPS`] round trips.
const STRAGGLERS_MAX: Duration = Duration::from_millis(400);
/// The number of round trips that it takes to tell a distant member over a new connection.
const STRAGGLERS_TRIPS: u32 = 6;

/// The result of an edit: the members that have it in force.
pub type Edited = Result<BTreeSet<NodeId>, EditError>;

/// A client's change of the catalogue.
pub trait Edit: Send {
    /// Returns what to write. If another proposal is chosen, this is called again with the newer entries.
    fn apply(&mut self, entries: &dyn Entries) -> Writes;

    /// Takes the result. After a success, the last call of [`apply`](Self::apply) is the one that was decided.
    fn finish(self: Box<Self>, result: Edited);
}

/// Why an edit was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum EditError {
    #[error("{WAITING_MAX} changes of buckets and tokens are waiting, which is the maximum; nothing was changed")]
    Busy,
    #[error(
        "no majority of the voters can store the change: they are down, or their disks are failing; nothing was changed"
    )]
    NoMajority,
    #[error(
        "after an upgrade or a recovery, every member must respond once before buckets or tokens can change: start or \
         remove the members that are down; nothing was changed"
    )]
    AwaitsMembers,
    #[error("too few voters have confirmed the change; it may still take effect")]
    Unconfirmed,
    #[error("the change is committed, but this node will apply it only once it is stored on the local disk")]
    NotInForce,
}

/// An edit that has no result yet.
struct PendingEdit {
    edit: Box<dyn Edit>,
    arrived_at: Duration,
}

/// All edits that have no result yet, by stage.
#[derive(Default)]
pub(super) struct PendingEdits {
    waiting: VecDeque<PendingEdit>,
    proposal: Option<Proposal>,
    spreading: Vec<DecidedEdits>,
    /// When to send the edition again to the members that have not confirmed it.
    next_spread: Duration,
    /// The Paxos ballot (a round and the proposing node) that this node has last promised as a voter.
    /// `is_turn_of_others` keeps this copy, to notice when the promise changes.
    promised: Ballot,
    /// When that promise was first noticed.
    promised_at: Duration,
}

/// The edits that this node is proposing.
struct Proposal {
    /// A random id, by which this node recognises its proposal in later editions.
    id: u64,
    /// The epoch of the edition to which the edits were applied.
    after: Epoch,
    /// Oldest first, and not empty.
    edits: Vec<PendingEdit>,
    /// Whether a voter was asked to accept the proposal. From then on, another proposer can complete it, so it may be
    /// chosen even if this node gives up.
    is_offered: bool,
}

/// The edits of one decided edition, while it spreads to the members.
struct DecidedEdits {
    epoch: Epoch,
    /// Oldest first, and not empty.
    edits: Vec<PendingEdit>,
    decided_at: Duration,
    /// The members that have the edition in force, or a later one.
    confirmed: BTreeSet<NodeId>,
}

impl PendingEdit {
    fn has_waited(&self, time: Duration, now: Duration) -> bool {
        now >= self.arrived_at + time
    }
}

impl PendingEdits {
    pub(super) fn are_proposed(&self) -> bool {
        self.proposal.is_some()
    }

    /// Notes that a member has this edition in force, or a later one.
    pub(super) fn confirm(&mut self, member: NodeId, epoch: Epoch) {
        for decided in &mut self.spreading {
            if decided.epoch <= epoch {
                decided.confirmed.insert(member);
            }
        }
    }

    /// Takes a Paxos request that this node sends, to notice when its edits are offered to a voter.
    pub(super) fn note_sent(&mut self, request: &decisions::DecisionRequest<Edition>) {
        let Some(proposal) = &mut self.proposal else { return };

        // Paxos can make this node offer another node's edition instead of its own. `fate_of` returns `Chosen` only if
        // the edition in the request carries this proposal's id.
        if let decisions::DecisionRequest::Accept { value, .. } = request
            && value.fate_of(proposal.id, proposal.after) == ProposalFate::Chosen
        {
            proposal.is_offered = true;
        }
    }

    /// Moves the proposed edits on when their proposal has ended.
    fn on_outcome(&mut self, outcome: &Outcome<Edition>, now: Duration) {
        let Some(Proposal { id, after, edits, is_offered }) = self.proposal.take() else { return };

        let mut fate = ProposalFate::Unknown;
        if let Outcome::Chosen(edition) = outcome {
            fate = edition.fate_of(id, after);
            if fate == ProposalFate::Chosen {
                let epoch = edition.epoch();
                self.spreading.push(DecidedEdits { epoch, edits, decided_at: now, confirmed: BTreeSet::new() });
                self.next_spread = now;
                return;
            }
        }

        // Edits are proposed again only if it is certain that they were not chosen. Otherwise one could be applied
        // twice (G21).
        if fate == ProposalFate::Unknown && is_offered {
            finish_all(edits, &Err(EditError::Unconfirmed));
            return;
        }

        // The edits return to the front of the queue, in their original order.
        for edit in edits.into_iter().rev() {
            self.waiting.push_front(edit);
        }
    }
}

impl DecidedEdits {
    /// Whether the clients should get their results now. `situation` is this node's current view of the members.
    fn have_waited_enough(&self, this: NodeId, situation: &ClusterSituation<'_>, now: Duration) -> bool {
        let waited = now - self.decided_at;
        if waited >= SPREADING_MAX {
            return true;
        }

        let members = situation.members();
        let has_reached_half = 2 * self.confirmed.len() >= members.len();
        if !has_reached_half || !self.confirmed.contains(&this) {
            return false;
        }

        // The `silent` members, which are suspect or down, are not waited for.
        let mut unconfirmed = members.difference(&self.confirmed);
        if unconfirmed.all(|member| situation.silent.contains(member)) {
            return true;
        }

        // `distance` is the round-trip time to the farthest member.
        let decision_took = self.decided_at - self.edits[0].arrived_at;
        waited >= STRAGGLERS_MAX + 2 * decision_took + STRAGGLERS_TRIPS * situation.distance
    }
}

impl Catalogue {
    /// Takes an edit. It gets its result within 12 s.
    pub fn edit(&mut self, edit: Box<dyn Edit>, now: Duration) {
        if self.edits.waiting.len() >= WAITING_MAX {
            edit.finish(Err(EditError::Busy));
            return;
        }
        self.edits.waiting.push_back(PendingEdit { edit, arrived_at: now });
    }

    /// Whether an edit has no result yet.
    pub fn has_edits(&self) -> bool {
        !self.edits.waiting.is_empty() || self.edits.are_proposed() || !self.edits.spreading.is_empty()
    }

    /// Takes the outcome of the last proposal, and finishes the edits that have spread or timed out.
    pub(super) fn advance_edits(&mut self, situation: &ClusterSituation<'_>, now: Duration) {
        let timeout = if self.has_live_majority(situation) { DECISION_MAX } else { HOPELESS_MAX };

        // Give up a proposal whose oldest edit has timed out. That produces an outcome, which is handled next.
        if let Some(proposal) = &self.edits.proposal
            && proposal.edits[0].has_waited(timeout, now)
        {
            self.decisions.withdraw();
        }
        if let Some(outcome) = self.decisions.take_outcome() {
            self.edits.on_outcome(&outcome, now);
        }

        let spread =
            self.edits.spreading.extract_if(.., |decided| decided.have_waited_enough(self.this, situation, now));
        for decided in spread {
            let is_in_force = decided.confirmed.contains(&self.this);
            let result = if is_in_force { Ok(decided.confirmed) } else { Err(EditError::NotInForce) };
            finish_all(decided.edits, &result);
        }

        // Fail the waiting edits that have timed out. None of them can still be chosen, so nothing was changed.
        let error = if self.takes_edits(situation) { EditError::NoMajority } else { EditError::AwaitsMembers };
        let timed_out = self.edits.waiting.iter().take_while(|edit| edit.has_waited(timeout, now)).count();
        finish_all(self.edits.waiting.drain(..timed_out), &Err(error));
    }

    /// Whether edits can be proposed. There are two exceptions, in which the catalogue first needs to hear from all
    /// members:
    ///
    /// - After an upgrade from a release that gossiped buckets and tokens, until it has imported every member's copy
    ///   (`is_complete`).
    /// - After a majority of the voters, or of their votes, was lost, until all remaining members have agreed on how to
    ///   continue (a *recovery*).
    fn takes_edits(&self, situation: &ClusterSituation<'_>) -> bool {
        self.known().is_complete() && !self.needs_recovery(situation)
    }

    /// Whether this node should hold back its proposal for the sake of other nodes. Without this, a node with many
    /// clients would win every time.
    fn is_turn_of_others(&mut self, now: Duration) -> bool {
        let promised = self.state().promised;
        if promised != self.edits.promised {
            self.edits.promised = promised;
            self.edits.promised_at = now;
        }

        // A recent promise to another node shows that it is proposing. Round 0 means that there is no promise.
        let has_promised_another = promised.round > 0 && promised.node != self.this;
        // `YIELD` is the time that a proposer leaves to a competitor.
        if has_promised_another && now < self.edits.promised_at + Edition::YIELD {
            return true;
        }

        // Right after this node's last decision, the others have had no chance to propose yet.
        self.edits.spreading.last().is_some_and(|last| now < last.decided_at + REPEAT_AFTER)
    }

    /// Proposes as many waiting edits as fit into one edition.
    ///
    /// An edit that writes nothing is proposed too. The entries that it has read may be outdated, and only a decision
    /// shows that they were the latest.
    pub(super) fn propose_edits(&mut self, situation: &ClusterSituation<'_>, now: Duration) {
        if self.is_turn_of_others(now) || self.edits.are_proposed() || !self.takes_edits(situation) {
            return;
        }
        let Some(oldest) = self.edits.waiting.front() else { return };

        // The higher Paxos round wins. It rises by one for each millisecond of waiting, so the node whose clients have
        // waited longest wins.
        let waited = now - oldest.arrived_at;
        self.decisions.skip_rounds(waited.as_millis() as u64);

        let id = self.random.bits();
        let known = self.decisions.known();
        // The draft begins with the current entries (`table`), and each edit sees the writes of the edits before it.
        let mut draft = DraftEdition::new(known.table(&self.base), situation.topology, id);

        let mut edits = Vec::new();
        while draft.has_room()
            && let Some(mut pending) = self.edits.waiting.pop_front()
        {
            for (name, value) in pending.edit.apply(&draft) {
                draft.write(name, value);
            }
            edits.push(pending);
        }

        self.edits.proposal = Some(Proposal { id, after: known.epoch(), edits, is_offered: false });
        self.decisions.propose(draft.edition);
    }

    /// Sends the known edition to the members that have not confirmed this node's latest decided edits.
    pub(super) fn spread_edition(&mut self, situation: &ClusterSituation<'_>, now: Duration) {
        let Some(latest) = self.edits.spreading.last() else { return };
        if now < self.edits.next_spread {
            return;
        }

        let learn = CatalogueRequest::Decision(decisions::DecisionRequest::Learn(self.known().clone()));
        for member in situation.members().difference(&latest.confirmed) {
            // Right after a decision, `decisions` has already queued the same request for the voters.
            let request = (*member, learn.clone());
            if !self.requests.contains(&request) {
                self.requests.push(request);
            }
        }

        self.edits.next_spread = now + REPEAT_AFTER;
    }
}

fn finish_all(edits: impl IntoIterator<Item = PendingEdit>, result: &Edited) {
    for pending in edits {
        pending.edit.finish(result.clone());
    }
}

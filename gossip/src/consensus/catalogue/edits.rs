//! The edits of this node's clients: they wait, are proposed together, and spread to the members (G21).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use rondo_ring::{Epoch, NodeId};

use super::edition::Draft;
use super::{Catalogue, Edition, Entries, REPEAT_AFTER, Request, Situation, Writes};
use crate::consensus::decisions::{self, Ballot, Decided, Outcome};

/// Maximum number of edits that wait to be proposed.
const WAITING_MAX: usize = 256;
/// An edit fails if it is not decided within this time.
const DECISION_MAX: Duration = Duration::from_secs(8);
/// The same while most voters are down. One that has just started may still count as down.
const HOPELESS_MAX: Duration = Duration::from_millis(500);
/// A decided edit waits this long until it is in force here and on half of the members.
const SPREADING_MAX: Duration = Duration::from_secs(4);
/// For the others it waits this long, and twice the time of the decision. The disk of one may hang.
const STRAGGLERS_MAX: Duration = Duration::from_millis(400);
/// And this many round trips, in which a far member is told over a new connection.
const STRAGGLERS_TRIPS: u32 = 6;

/// The result of an edit: the members that have it in force.
pub type Edited = Result<BTreeSet<NodeId>, EditError>;

/// A client's change of the catalogue.
pub trait Edit: Send {
    /// Returns what to write. If another proposal is chosen, it is called again with the later entries.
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

/// An edit, and when it arrived.
type Waiting = (Box<dyn Edit>, Duration);

/// All edits that have no result yet.
#[derive(Default)]
pub(super) struct Edits {
    waiting: VecDeque<Waiting>,
    proposal: Option<Proposal>,
    spreading: Vec<Spreading>,
    next_telling: Duration,
    /// The ballot that this node has last promised, and since when.
    promised: (Ballot, Duration),
}

struct Proposal {
    id: u64,
    after: Epoch,
    /// Oldest first, and not empty.
    edits: Vec<Waiting>,
    /// Whether a voter was asked to accept it. From then on, another proposer can complete it.
    is_offered: bool,
}

struct Spreading {
    epoch: Epoch,
    edits: Vec<Waiting>,
    since: Duration,
    confirmed: BTreeSet<NodeId>,
}

impl Edits {
    pub(super) fn are_proposed(&self) -> bool {
        self.proposal.is_some()
    }

    /// Notes that a member has this edition in force, or a later one.
    pub(super) fn confirm(&mut self, member: NodeId, epoch: Epoch) {
        for spreading in self.spreading.iter_mut().filter(|spreading| spreading.epoch <= epoch) {
            spreading.confirmed.insert(member);
        }
    }

    pub(super) fn note_sent(&mut self, request: &decisions::Request<Edition>) {
        if let (Some(proposal), decisions::Request::Accept { value, .. }) = (&mut self.proposal, request) {
            proposal.is_offered |= value.has_chosen(proposal.id, proposal.after) == Some(true);
        }
    }

    /// Edits are proposed again only if it is certain that they were not chosen. Otherwise one could be applied twice.
    fn on_outcome(&mut self, outcome: &Outcome<Edition>, now: Duration) {
        let Some(Proposal { id, after, edits, is_offered }) = self.proposal.take() else { return };
        let chosen = if let Outcome::Chosen(edition) = outcome { Some(edition) } else { None };
        match (chosen, chosen.and_then(|edition| edition.has_chosen(id, after))) {
            (Some(edition), Some(true)) => {
                self.spreading.push(Spreading {
                    epoch: edition.epoch(),
                    edits,
                    since: now,
                    confirmed: BTreeSet::new(),
                });
                self.next_telling = now;
            }
            (_, None) if is_offered => finish(edits, &Err(EditError::Unconfirmed)),
            _ => edits.into_iter().rev().for_each(|edit| self.waiting.push_front(edit)),
        }
    }
}

impl Spreading {
    /// Whether the clients have waited enough. Their next request should find the change on any node.
    fn is_over(&self, this: NodeId, situation: &Situation<'_>, now: Duration) -> bool {
        let members = situation.members();
        let has_reached_all = members.difference(&self.confirmed).all(|member| situation.silent.contains(member));
        let has_reached_most = 2 * self.confirmed.len() >= members.len() && self.confirmed.contains(&this);
        let (took, waited) = (self.since - self.edits[0].1, now - self.since);
        let patience = STRAGGLERS_MAX + 2 * took + STRAGGLERS_TRIPS * situation.distance;
        has_reached_most && (has_reached_all || waited >= patience) || waited >= SPREADING_MAX
    }
}

impl Catalogue {
    /// Takes an edit. It gets its result within 12 s.
    pub fn edit(&mut self, edit: Box<dyn Edit>, now: Duration) {
        if self.edits.waiting.len() >= WAITING_MAX {
            return edit.finish(Err(EditError::Busy));
        }
        self.edits.waiting.push_back((edit, now));
    }

    /// Whether an edit has no result yet.
    pub fn has_edits(&self) -> bool {
        !self.edits.waiting.is_empty() || self.edits.are_proposed() || !self.edits.spreading.is_empty()
    }

    /// Takes the outcome of the last proposal, and finishes the edits that have waited enough.
    pub(super) fn end_proposal(&mut self, situation: &Situation<'_>, now: Duration) {
        let patience = if self.has_live_majority(situation) { DECISION_MAX } else { HOPELESS_MAX };
        let is_late = |(_, since): &Waiting| now >= *since + patience;
        if self.edits.proposal.as_ref().is_some_and(|proposal| is_late(&proposal.edits[0])) {
            self.decisions.withdraw();
        }
        if let Some(outcome) = self.decisions.take_outcome() {
            self.edits.on_outcome(&outcome, now);
        }
        for over in self.edits.spreading.extract_if(.., |spreading| spreading.is_over(self.this, situation, now)) {
            let is_in_force = over.confirmed.contains(&self.this);
            finish(over.edits, &if is_in_force { Ok(over.confirmed) } else { Err(EditError::NotInForce) });
        }
        let error = if self.takes_edits(situation) { EditError::NoMajority } else { EditError::AwaitsMembers };
        let late = self.edits.waiting.iter().take_while(|edit| is_late(edit)).count();
        finish(self.edits.waiting.drain(..late), &Err(error));
    }

    fn takes_edits(&self, situation: &Situation<'_>) -> bool {
        self.known().is_complete() && !self.needs_recovery(situation)
    }

    /// Whether another node is proposing, or has had no chance to since this node's last decision. A node with many
    /// clients would otherwise win every time.
    fn is_turn_of_others(&mut self, now: Duration) -> bool {
        let promised = self.state().promised;
        if promised != self.edits.promised.0 {
            self.edits.promised = (promised, now);
        }
        let has_competitor =
            promised.round > 0 && promised.node != self.this && now < self.edits.promised.1 + Edition::YIELD;
        has_competitor || self.edits.spreading.last().is_some_and(|last| now < last.since + REPEAT_AFTER)
    }

    /// Proposes the waiting edits, also those that write nothing: the entries that they have read may be outdated.
    pub(super) fn propose_edits(&mut self, situation: &Situation<'_>, now: Duration) {
        if self.is_turn_of_others(now) || self.edits.are_proposed() || !self.takes_edits(situation) {
            return;
        }
        let Some((_, since)) = self.edits.waiting.front() else { return };
        // The node whose clients have waited longest goes first.
        self.decisions.skip_rounds((now - *since).as_millis() as u64);
        let (id, known, mut edits) = (self.random.bits(), self.decisions.known(), Vec::new());
        let mut draft = Draft::new(known.table(&self.base), situation.topology, id);
        while draft.has_room()
            && let Some((mut edit, since)) = self.edits.waiting.pop_front()
        {
            edit.apply(&draft).into_iter().for_each(|write| draft.write(write));
            edits.push((edit, since));
        }
        self.edits.proposal = Some(Proposal { id, after: known.epoch(), edits, is_offered: false });
        self.decisions.propose(draft.edition);
    }

    /// Tells the known edition to the members that decided edits wait for.
    pub(super) fn spread(&mut self, situation: &Situation<'_>, now: Duration) {
        let Some(last) = self.edits.spreading.last().filter(|_| now >= self.edits.next_telling) else { return };
        let learn = Request::Decision(decisions::Request::Learn(self.known().clone()));
        for member in situation.members().difference(&last.confirmed) {
            let request = (*member, learn.clone());
            if !self.requests.contains(&request) {
                self.requests.push(request);
            }
        }
        self.edits.next_telling = now + REPEAT_AFTER;
    }
}

fn finish(edits: impl IntoIterator<Item = Waiting>, result: &Edited) {
    edits.into_iter().for_each(|(edit, _)| edit.finish(result.clone()));
}

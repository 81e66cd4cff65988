//! Runs one anti-entropy round, in which two nodes compare their data and repair what differs. This is the side that
//! starts the round. The other side is in `responder.rs`.
//!
//! An ordinary round has four steps:
//! 1. **Compare** the Merkle roots of all partitions that the two nodes share.
//! 2. **Descend** the trees whose roots differ, to find the leaves that differ.
//! 3. **Confirm** after a pause that those leaves still differ in the same way, so that a write in flight causes no
//!    repair (A4).
//! 4. **Repair** the keys under those leaves (`reconcile.rs`).
//!
//! An ordinary round may leave differences to the next one. Three other kinds must find every difference in a given
//! list of partitions. So they skip steps 1 and 3, and where a tree is missing or untrusted, they compare every key:
//!
//! | kind | afterwards |
//! |---|---|
//! | *complete* | this node has everything that the other one had |
//! | *refill* | the same, for a node that may have lost rows |
//! | *push* | the other node has everything that this one had; nothing is fetched |
//!
//! A complete round or a refill first asks for the other node's [`StableContext`]s, the writes that every replica has
//! seen. If such a context covers a version here that the other node lacks, the version was replaced and its row reaped
//! there. So the repair removes it here too.
//!
//! The *difference* of two digests is their XOR. A digest is itself the XOR of its rows' digests, so the difference
//! does not change when both nodes store the same write. Say a leaf is `a^b` here and `a` there, a difference of `b`.
//! After a write `c` they are `a^b^c` and `a^c`, and the difference is still `b`. That is how step 3 recognises a
//! lasting difference under load.
//!
//! The driver calls [`RepairRound::step`] with an event, carries out the returned action, and passes in its result as the
//! next event. The round reads the store but never waits, and its memory is bounded by [`LEAVES_MAX`] and one page of
//! versions. It can be dropped at any moment: merged data stays merged, and the next round finds what remains.
//!
//! A `ReplicaPair` is this node's store and view together with the other node. The rounds take these paths, of which
//! `descend` (steps 2 and 3) is in `round/descent.rs`:
//!
//! ```text
//! ordinary           begin -> on_roots           -> descend -> repair_persistent -> repair
//! complete, refill   begin -> on_stable_contexts -> descend -> repair_all        -> repair
//! push               begin                       -> descend -> repair_all        -> repair
//! ```

mod descent;
mod leaves;
mod outcome;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rondo_ring::{PartitionId, PartitionSet};
use rondo_storage::store::StableContext;

use crate::backlog::Unrepaired;
use crate::compare::{ReplicaPair, Roots};
use crate::options::AntiEntropyOptions;
use crate::reconcile::{Direction, Reconciliation, RepairAction};
use crate::request::{AntiEntropyRequest, AntiEntropyResponse, DIGESTS_MAX, DigestRequest, LeafSpan};
use leaves::{Leaf, spans};
pub use outcome::{PairState, RoundOutcome};

/// Maximum number of partitions that one round descends into. The next round continues after them.
pub const PARTITIONS_MAX: usize = 64;
/// Number of differing leaves after which a round descends no further.
pub const LEAVES_MAX: usize = 1 << 16;
/// The number of tree levels that one request covers. A tree node then has 64 digests below it, which take 512 bytes.
const LEVELS: u8 = 6;
/// Number of digests after which a request is full.
const QUESTION_DIGESTS_MAX: usize = DIGESTS_MAX / 4;

/// What has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The round starts.
    Begin,
    /// The other node has responded to the request.
    Answered(AntiEntropyResponse),
    /// The requested time has passed.
    Waited,
    /// The rows are merged durably. The number says how many of them changed something here.
    Merged(u64),
    /// There was no answer, or the merge failed.
    Failed,
}

/// What the driver must do. Exactly one action is outstanding.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Ask the other node. [`Event::Answered`] or [`Event::Failed`] follows.
    Ask(AntiEntropyRequest),
    /// Wait for this time. [`Event::Waited`] follows.
    Wait(Duration),
    /// Merge these rows here, durably. [`Event::Merged`] or [`Event::Failed`] follows.
    Merge(Vec<(Bytes, Bytes)>),
    /// Like [`Merge`](Self::Merge), for rows that this node copies because it may have lost them
    /// ([`Store::merge_copy`](rondo_storage::store::Store::merge_copy)). The store then does not take the absence of a
    /// version as proof that it was replaced.
    Copy(Vec<(Bytes, Bytes)>),
    /// The round is over.
    Finish(RoundOutcome),
}

/// The purpose of a round.
#[derive(Debug)]
enum RoundPurpose {
    /// The two nodes compare everything that they share, and repair the differences that last.
    Compare,
    /// Afterwards, this node has all that the other one had in these partitions.
    Complete {
        partitions: Vec<PartitionId>,
        /// Whether this node may have lost rows of these partitions.
        is_refill: bool,
    },
    /// Afterwards, the other node has all that this one had in these partitions.
    Push(Vec<PartitionId>),
}

#[derive(Debug)]
enum RoundState {
    /// The other node is asked for its stable contexts.
    AskingStable,
    /// The other node is asked whether it has the same roots as these.
    Comparing(Roots),
    /// The other node is asked for the digests in `asked`. The requests in `frontier` come next. A `DigestRequest`
    /// names some tree nodes at `depth`, and asks for the digests `below` levels under them.
    Descending { asked: Vec<DigestRequest>, frontier: VecDeque<DigestRequest> },
    /// The round pauses, so that writes in flight can reach both nodes.
    Waiting,
    /// The other node is asked again for the leaves in `asked`. The requests in `left` come next.
    Confirming { asked: Vec<DigestRequest>, left: VecDeque<DigestRequest> },
    /// The rows under the differing leaves are being repaired.
    Reconciling(Box<Reconciliation>),
    /// The round has not begun, or it is finished.
    Idle,
}

/// The state machine of one round.
#[derive(Debug)]
pub struct RepairRound {
    purpose: RoundPurpose,
    options: AntiEntropyOptions,
    /// The partitions that the two nodes shared when the round was created.
    shared: PartitionSet,
    /// The depth of the leaves in each tree.
    height: u8,
    state: RoundState,
    /// The leaves that differ, as step 2 finds them. They are sorted while they are being confirmed.
    leaves: Vec<Leaf>,
    /// The other node's stable contexts, in a complete round.
    stable: BTreeMap<PartitionId, StableContext>,
    /// The leaves whose difference has changed during a pause of step 3. They are checked again, a few times at most.
    changing: Vec<Leaf>,
    /// The leaves whose difference has lasted through step 3, and which are therefore repaired.
    persistent: Vec<Leaf>,
    /// How many times the differing leaves have been checked again.
    checks: u32,
    /// The partitions that were not compared down to every leaf, so that they may have further differences. An ordinary
    /// round leaves those to the next one, and the other kinds repair the whole partition.
    partial: BTreeSet<PartitionId>,
    outcome: RoundOutcome,
}

impl RepairRound {
    /// Creates an ordinary round with the other node of the pair.
    ///
    /// `pair_state` is what their previous round has passed on: which differences are harmless, the partition with
    /// which to continue, and whether the two nodes agreed (`in_sync`).
    pub fn new(pair: &ReplicaPair<'_>, pair_state: PairState, options: &AntiEntropyOptions) -> Self {
        Self {
            purpose: RoundPurpose::Compare,
            options: options.clone(),
            shared: pair.partitions(),
            height: pair.height(),
            state: RoundState::Idle,
            leaves: Vec::new(),
            stable: BTreeMap::new(),
            changing: Vec::new(),
            persistent: Vec::new(),
            checks: 0,
            partial: BTreeSet::new(),
            outcome: RoundOutcome { pair_state, ..RoundOutcome::default() },
        }
    }

    /// Creates a round after which this node has all that the other one had in these partitions when the round began.
    /// `pair_state` comes from the last such round with the other node.
    pub fn complete(pair: &ReplicaPair<'_>, pair_state: PairState, partitions: Vec<PartitionId>) -> Self {
        let round = Self::new(pair, pair_state, &AntiEntropyOptions::default());
        Self { purpose: RoundPurpose::Complete { partitions, is_refill: false }, ..round }
    }

    /// Creates a complete round for a node that may have lost rows of these partitions.
    pub fn refill(pair: &ReplicaPair<'_>, partitions: Vec<PartitionId>) -> Self {
        let purpose = RoundPurpose::Complete { partitions, is_refill: true };
        Self { purpose, ..Self::complete(pair, PairState::default(), Vec::new()) }
    }

    /// Creates a round after which the other node has all that this one had in these partitions when the round began.
    /// This node fetches nothing.
    pub fn push(pair: &ReplicaPair<'_>, partitions: Vec<PartitionId>) -> Self {
        let round = Self::new(pair, PairState::default(), &AntiEntropyOptions::default());
        Self { purpose: RoundPurpose::Push(partitions), ..round }
    }

    /// What an ordinary round has yet to repair. `None` unless it has found writes that are too old to be in flight.
    pub fn unrepaired(&self) -> Option<Unrepaired> {
        match (&self.purpose, &self.state) {
            (RoundPurpose::Compare, RoundState::Reconciling(reconciliation)) => reconciliation.unrepaired(),
            _ => None,
        }
    }

    /// Takes an event and returns the next action. Reads from the disk.
    pub fn step(&mut self, event: Event, pair: &ReplicaPair<'_>) -> Action {
        let state = std::mem::replace(&mut self.state, RoundState::Idle);

        match (state, event) {
            (RoundState::Idle, Event::Begin) => self.begin(pair),
            (RoundState::AskingStable, Event::Answered(AntiEntropyResponse::StableContexts(contexts))) => {
                self.on_stable_contexts(contexts, pair)
            }
            (RoundState::Comparing(ours), Event::Answered(answer)) => self.on_roots(&ours, answer, pair),
            (RoundState::Descending { asked, frontier }, Event::Answered(AntiEntropyResponse::Digests(theirs)))
                if theirs.len() == asked.len() =>
            {
                self.on_digests(&asked, frontier, &theirs, pair)
            }
            (RoundState::Waiting, Event::Waited) => self.check_again(pair),
            (RoundState::Confirming { asked, left }, Event::Answered(AntiEntropyResponse::Digests(theirs)))
                if theirs.len() == asked.len() =>
            {
                self.on_confirmation(&asked, left, &theirs, pair)
            }
            (
                RoundState::Reconciling(mut reconciliation),
                event @ (Event::Answered(_) | Event::Merged(_) | Event::Waited),
            ) => {
                let action = reconciliation.step(event, pair);
                self.on_repair_action(reconciliation, action)
            }
            // A failure, a refusal, or an answer that does not fit the request.
            _ => self.fail(),
        }
    }

    fn begin(&mut self, pair: &ReplicaPair<'_>) -> Action {
        match &self.purpose {
            RoundPurpose::Compare => {
                // Only one hash of all roots is sent. The other node responds with `Same`, or with its roots.
                let roots = Roots::of(pair.store, &self.shared);
                let request =
                    AntiEntropyRequest::Compare { hash: roots.hash(), in_sync: self.outcome.pair_state.in_sync };
                self.state = RoundState::Comparing(roots);
                Action::Ask(request)
            }
            RoundPurpose::Complete { partitions, .. } => {
                let request = AntiEntropyRequest::StableContexts {
                    partitions: partitions.clone(),
                    replication: pair.replication,
                };
                self.state = RoundState::AskingStable;
                Action::Ask(request)
            }
            RoundPurpose::Push(partitions) => self.descend_from_roots(partitions.clone(), pair),
        }
    }

    /// Takes the other node's stable contexts, and begins the descent of a complete round.
    fn on_stable_contexts(&mut self, contexts: Vec<StableContext>, pair: &ReplicaPair<'_>) -> Action {
        let RoundPurpose::Complete { partitions, is_refill } = &self.purpose else { return self.fail() };
        if contexts.len() != partitions.len() {
            return self.fail();
        }
        self.stable = partitions.iter().copied().zip(contexts).collect();

        // During a refill, a missing row may be one that was reaped, or one that has not been copied yet. Say the other
        // node's stable context covers n1:5, and an old hint brings that write. Storing it could bring back a deleted
        // value. So after `expect_copy`, the store refuses objects whose writes are all covered by that context. If
        // they are alive, the refill itself brings them (`Action::Copy`).
        if *is_refill {
            for (partition, context) in &self.stable {
                pair.store.stability().expect_copy(*partition, context);
            }
        }

        // If this node has nothing left of a partition, all of it differs, so a descent would be wasted. It goes into
        // `partial`, for which `repair_all` compares every key. An empty tree has the root 0.
        let is_lost =
            |partition: &PartitionId| *is_refill && pair.store.merkle().root(*partition).is_none_or(|root| root == 0);
        let (lost, compared): (Vec<_>, Vec<_>) = partitions.iter().copied().partition(is_lost);

        self.partial = lost.into_iter().collect();
        self.descend_from_roots(compared, pair)
    }

    /// Takes the other node's roots, and begins the descent of an ordinary round.
    fn on_roots(&mut self, ours: &Roots, answer: AntiEntropyResponse, pair: &ReplicaPair<'_>) -> Action {
        let theirs = match answer {
            AntiEntropyResponse::Same => ours.clone(),
            AntiEntropyResponse::Roots { partitions, roots } => {
                // `of` returns the number of partitions in the ring.
                let Some(theirs) = Roots::from_answer(self.shared.of(), partitions, &roots) else { return self.fail() };
                self.outcome.roots = theirs.partitions.len();
                theirs
            }
            _ => return self.fail(),
        };

        // This has each partition for which both nodes have a root, with the XOR of the two roots. 0 means equal.
        let differences = ours.differences(&theirs);
        self.outcome.compared = differences.len();
        // `outcome.complete` says that both nodes had a root for every shared partition. It is unrelated to
        // `RoundPurpose::Complete`.
        self.outcome.complete = differences.len() == self.shared.len();

        // The first requests ask for the digests `LEVELS` below each root, which is node 0 at depth 0. `descend` runs
        // steps 2 and 3, and then calls `repair_persistent`.
        let partitions = self.choose_partitions(&differences);
        let below_root =
            |partition| DigestRequest { partition, depth: 0, below: LEVELS.min(self.height), nodes: vec![0] };
        let frontier = partitions.into_iter().map(below_root).collect();
        self.descend(frontier, pair)
    }

    /// Chooses the partitions to descend into, given the difference of the roots for each partition in order.
    fn choose_partitions(&mut self, differences: &[(PartitionId, u64)]) -> Vec<PartitionId> {
        let pair_state = &mut self.outcome.pair_state;

        // Some differences are harmless. With N=1, for example, only the first replica has a bucket's rows, so the
        // roots differ, and no repair can change that. `explained` has the differences that an earlier round has found
        // to be of this kind. Drop those that have changed since, and skip the partitions of the others.
        pair_state
            .explained
            .retain(|&partition, difference| differences.binary_search(&(partition, *difference)).is_ok());

        let mut partitions = Vec::new();
        for &(partition, difference) in differences {
            if difference != 0 && !pair_state.explained.contains_key(&partition) {
                partitions.push(partition);
            }
        }

        // Continue where the previous round stopped, so that every partition gets its turn.
        if let Some(next) = pair_state.next.take() {
            let start = partitions.partition_point(|&partition| partition < next);
            partitions.rotate_left(start);
        }

        if let Some(&first_left_out) = partitions.get(PARTITIONS_MAX) {
            pair_state.next = Some(first_left_out);
            partitions.truncate(PARTITIONS_MAX);
        }

        partitions
    }

    /// Begins the repair of an ordinary round, which covers the leaves whose difference has lasted.
    fn repair_persistent(&mut self, pair: &ReplicaPair<'_>) -> Action {
        self.persistent.sort_unstable();
        self.outcome.leaves = self.persistent.len();
        // If the next round has the same fingerprint, this repair has made no progress.
        self.outcome.fingerprint = leaves::fingerprint(&self.persistent);

        self.repair(spans(&self.persistent), pair)
    }

    /// Begins the repair of a complete round or a push. It covers every leaf that differs, and the whole of each
    /// partition that could not be compared.
    fn repair_all(&mut self, pair: &ReplicaPair<'_>) -> Action {
        self.leaves.retain(|leaf| !self.partial.contains(&leaf.partition));
        self.leaves.sort_unstable();
        // These rounds have no step 3, so every difference counts as lasting. `note_explained` reads `persistent`.
        self.persistent.clone_from(&self.leaves);

        let last_leaf = (1 << self.height) - 1;
        let mut all = Vec::from(spans(&self.leaves));
        all.extend(self.partial.iter().map(|&partition| LeafSpan { partition, first: 0, last: last_leaf }));
        all.sort_unstable_by_key(|span| (span.partition, span.first));

        self.repair(all.into(), pair)
    }

    /// Begins step 4 for these `LeafSpan`s, which are runs of adjacent leaves.
    fn repair(&mut self, spans: VecDeque<LeafSpan>, pair: &ReplicaPair<'_>) -> Action {
        // A complete round guarantees only what this node receives, but it also sends what the other node lacks.
        let direction = match self.purpose {
            RoundPurpose::Compare | RoundPurpose::Complete { .. } => Direction::Both,
            RoundPurpose::Push(_) => Direction::Outward,
        };
        let stable = std::mem::take(&mut self.stable);
        let mut reconciliation = Box::new(Reconciliation::new(direction, spans, stable));

        let action = reconciliation.step(Event::Begin, pair);
        self.on_repair_action(reconciliation, action)
    }

    /// Passes the next action of the repair on to the driver, or ends the round.
    fn on_repair_action(&mut self, reconciliation: Box<Reconciliation>, action: RepairAction) -> Action {
        self.outcome.keys_differing = reconciliation.keys_differing;
        self.outcome.keys_repaired = reconciliation.keys_repaired;
        self.outcome.sync_status = reconciliation.sync_status;

        let is_refill = matches!(self.purpose, RoundPurpose::Complete { is_refill: true, .. });
        let action = match action {
            RepairAction::Ask(request) => Action::Ask(request),
            RepairAction::Merge(rows) if is_refill => Action::Copy(rows),
            RepairAction::Merge(rows) => Action::Merge(rows),
            RepairAction::Wait(pause) => Action::Wait(pause),
            RepairAction::Failed => return self.fail(),
            RepairAction::Done => {
                self.note_explained(&reconciliation.differing);
                return self.succeed();
            }
        };

        self.state = RoundState::Reconciling(reconciliation);
        action
    }

    /// Remembers the partitions whose leaves differed although no shared key did. Such a difference comes from keys
    /// that only one of the two nodes stores, so the next rounds ignore it.
    fn note_explained(&mut self, with_differing_keys: &BTreeSet<PartitionId>) {
        for leaves in self.persistent.chunk_by(|a, b| a.partition == b.partition) {
            let partition = leaves[0].partition;
            if with_differing_keys.contains(&partition) || self.partial.contains(&partition) {
                continue;
            }

            // A root is the XOR of its leaves, so this is the difference of the roots.
            let difference = leaves.iter().fold(0, |all, leaf| all ^ leaf.difference);
            self.outcome.pair_state.explained.insert(partition, difference);
        }
    }

    fn succeed(&mut self) -> Action {
        self.outcome.succeeded = true;
        self.finish()
    }

    fn fail(&mut self) -> Action {
        self.outcome.succeeded = false;
        self.finish()
    }

    fn finish(&mut self) -> Action {
        let mut outcome = std::mem::take(&mut self.outcome);
        outcome.has_left_differences = outcome.pair_state.next.is_some() || !self.partial.is_empty();

        // The nodes are in sync only if the round has looked at everything, and found no key to repair. `complete` says
        // that an ordinary round has compared the roots of all shared partitions.
        let has_covered_all = outcome.complete && !outcome.has_left_differences;
        outcome.pair_state.in_sync = outcome.succeeded && has_covered_all && outcome.keys_differing == 0;

        Action::Finish(outcome)
    }
}

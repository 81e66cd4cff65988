//! One exchange, on the side that starts it. It compares the roots, descends the trees where they differ, checks
//! whether the difference lasts, and repairs the keys behind it. A complete round repairs every difference at once. If
//! one side has no tree of a partition or does not trust it, that round lists all of it. It also removes versions here
//! that the other node has seen replaced ([`StableContext`]).
//!
//! The state machine takes events and returns actions. It reads the store and never waits. One question is outstanding
//! at a time, and memory is bounded by [`LEAVES_MAX`] and one page of versions. A round can be dropped at any moment:
//! merged data stays merged, and the next round finds the remaining differences.

mod leaves;
mod outcome;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rondo_ring::{PartitionId, PartitionSet};
use rondo_storage::store::StableContext;

use crate::backlog::Unrepaired;
use crate::compare::{Pair, Roots, digests};
use crate::options::AntiEntropyOptions;
use crate::question::{Answer, DIGESTS_MAX, Group, Question, Span};
use crate::reconcile::{Direction, Reconciliation, Step};
use leaves::{Leaf, differences, spans, take_groups};
pub use outcome::{PairState, RoundOutcome};

/// Maximum number of partitions that one round descends into. The next round continues behind them.
pub const PARTITIONS_MAX: usize = 64;
/// Number of differing leaves after which a round descends no further.
pub const LEAVES_MAX: usize = 1 << 16;
/// Levels of a tree that one question covers. A node has 64 digests below it, which take 512 bytes.
const LEVELS: u8 = 6;
/// Maximum number of nodes in a group. Their digests take 32 KiB.
const GROUP_NODES_MAX: usize = 64;
/// Number of digests after which a question is complete.
const QUESTION_DIGESTS_MAX: usize = DIGESTS_MAX / 4;
/// Maximum number of checks of a leaf whose difference keeps changing. After that it is repaired anyway. Otherwise a
/// key that is written all the time could hide a lost write beside it forever.
const CHECKS_MAX: u32 = 3;

/// What has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The round starts.
    Begin,
    /// The other node has answered the question.
    Answered(Answer),
    /// The requested time has passed.
    Waited,
    /// The rows are merged durably. The number is that of the rows that changed something here.
    Merged(u64),
    /// There was no answer, or the merge failed.
    Failed,
}

/// What the driver must do. Exactly one action is outstanding.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Ask the other node. [`Event::Answered`] or [`Event::Failed`] follows.
    Ask(Question),
    /// Wait for this time. [`Event::Waited`] follows.
    Wait(Duration),
    /// Merge these rows here, durably. [`Event::Merged`] or [`Event::Failed`] follows.
    Merge(Vec<(Bytes, Bytes)>),
    /// The same for rows that this node copies, because it may have lost them
    /// ([`Store::merge_copy`](rondo_storage::store::Store::merge_copy)).
    Copy(Vec<(Bytes, Bytes)>),
    /// The round is over.
    Finish(RoundOutcome),
}

/// The purpose of a round.
#[derive(Debug)]
enum RoundPurpose {
    /// The two nodes compare everything that they share, and repair what lasts.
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
enum State {
    /// The other node is asked for its stable contexts.
    AskingStable,
    Comparing(Roots),
    Descending {
        asked: Vec<Group>,
        frontier: VecDeque<Group>,
    },
    /// The difference gets time to disappear.
    Waiting,
    Confirming {
        asked: Vec<Group>,
        left: VecDeque<Group>,
    },
    Reconciling(Box<Reconciliation>),
    /// The round has not begun, or it is finished.
    Idle,
}

/// The state machine of one round.
#[derive(Debug)]
pub struct Round {
    purpose: RoundPurpose,
    options: AntiEntropyOptions,
    shared: PartitionSet,
    height: u8,
    state: State,
    /// Leaves that differ. They are sorted while they are being confirmed.
    leaves: Vec<Leaf>,
    /// The other node's stable contexts, in a complete round.
    stable: BTreeMap<PartitionId, StableContext>,
    /// Leaves whose difference has changed since the last check.
    unstable: Vec<Leaf>,
    /// Leaves whose difference has lasted.
    persistent: Vec<Leaf>,
    checks: u32,
    /// Partitions that were not compared down to every leaf, so their differences cannot be explained.
    partial: BTreeSet<PartitionId>,
    outcome: RoundOutcome,
}

impl Round {
    /// Creates a round with the other node of the pair.
    pub fn new(pair: &Pair<'_>, pair_state: PairState, options: &AntiEntropyOptions) -> Self {
        Self {
            purpose: RoundPurpose::Compare,
            options: options.clone(),
            shared: pair.partitions(),
            height: pair.height(),
            state: State::Idle,
            leaves: Vec::new(),
            stable: BTreeMap::new(),
            unstable: Vec::new(),
            persistent: Vec::new(),
            checks: 0,
            partial: BTreeSet::new(),
            outcome: RoundOutcome { pair_state, ..RoundOutcome::default() },
        }
    }

    /// Creates a round after which this node has all that the other one had in these partitions when the round began.
    /// `pair_state`: that of the last such round with the other node.
    pub fn complete(pair: &Pair<'_>, pair_state: PairState, partitions: Vec<PartitionId>) -> Self {
        let round = Self::new(pair, pair_state, &AntiEntropyOptions::default());
        Self { purpose: RoundPurpose::Complete { partitions, is_refill: false }, ..round }
    }

    /// Creates a complete round for a node that may have lost rows of these partitions.
    pub fn refill(pair: &Pair<'_>, partitions: Vec<PartitionId>) -> Self {
        let purpose = RoundPurpose::Complete { partitions, is_refill: true };
        Self { purpose, ..Self::complete(pair, PairState::default(), Vec::new()) }
    }

    /// Creates a round after which the other node has all that this one had in these partitions when the round began.
    /// This node fetches nothing.
    pub fn push(pair: &Pair<'_>, partitions: Vec<PartitionId>) -> Self {
        let round = Self::new(pair, PairState::default(), &AntiEntropyOptions::default());
        Self { purpose: RoundPurpose::Push(partitions), ..round }
    }

    /// What a comparison has yet to repair. `None` unless it has found writes that are too old to be in flight.
    pub fn unrepaired(&self) -> Option<Unrepaired> {
        match (&self.purpose, &self.state) {
            (RoundPurpose::Compare, State::Reconciling(reconciliation)) => reconciliation.unrepaired(),
            _ => None,
        }
    }

    /// Takes an event and returns the next action. Reads from the disk.
    pub fn step(&mut self, event: Event, pair: &Pair<'_>) -> Action {
        match (std::mem::replace(&mut self.state, State::Idle), event) {
            (State::Idle, Event::Begin) => self.begin(pair),
            (State::AskingStable, Event::Answered(Answer::StableContexts(contexts))) => self.on_stable(contexts, pair),
            (State::Comparing(ours), Event::Answered(answer)) => self.on_roots(&ours, answer, pair),
            (State::Descending { asked, frontier }, Event::Answered(Answer::Digests(theirs)))
                if theirs.len() == asked.len() =>
            {
                self.on_digests(&asked, frontier, &theirs, pair)
            }
            (State::Waiting, Event::Waited) => self.check_again(pair),
            (State::Confirming { asked, left }, Event::Answered(Answer::Digests(theirs)))
                if theirs.len() == asked.len() =>
            {
                self.on_confirmation(&asked, left, &theirs, pair)
            }
            (
                State::Reconciling(mut reconciliation),
                event @ (Event::Answered(_) | Event::Merged(_) | Event::Waited),
            ) => {
                let step = reconciliation.step(event, pair);
                self.on_reconciled(reconciliation, step)
            }
            _ => self.finish(false),
        }
    }

    fn begin(&mut self, pair: &Pair<'_>) -> Action {
        if let RoundPurpose::Complete { partitions, .. } = &self.purpose {
            let (partitions, replication) = (partitions.clone(), pair.replication);
            self.state = State::AskingStable;
            return Action::Ask(Question::StableContexts { partitions, replication });
        }
        if let RoundPurpose::Push(partitions) = &self.purpose {
            return self.descend_from_roots(partitions.clone(), pair);
        }
        let roots = Roots::of(pair.store, &self.shared);
        let question = Question::Compare { hash: roots.hash(), in_sync: self.outcome.pair_state.in_sync };
        self.state = State::Comparing(roots);
        Action::Ask(question)
    }

    /// Takes what the other node has seen. In a refill, what was replaced must not come back while the rows arrive.
    fn on_stable(&mut self, contexts: Vec<StableContext>, pair: &Pair<'_>) -> Action {
        let RoundPurpose::Complete { partitions, is_refill } = &self.purpose else { return self.finish(false) };
        if contexts.len() != partitions.len() {
            return self.finish(false);
        }
        self.stable = partitions.iter().copied().zip(contexts).collect();
        if *is_refill {
            let contexts = self.stable.iter();
            contexts.for_each(|(partition, context)| pair.store.stability().expect_copy(*partition, context));
        }
        self.descend_all(pair)
    }

    fn descend_all(&mut self, pair: &Pair<'_>) -> Action {
        let RoundPurpose::Complete { partitions, is_refill } = &self.purpose else { return self.finish(false) };
        // A partition that was lost is listed as a whole, because all of it differs.
        let is_compared =
            |partition: &PartitionId| !is_refill || pair.store.merkle().root(*partition).is_some_and(|root| root != 0);
        let (compared, listed) = partitions.iter().copied().partition::<Vec<_>, _>(is_compared);
        self.partial = listed.into_iter().collect();
        self.descend_from_roots(compared, pair)
    }

    fn descend_from_roots(&mut self, partitions: Vec<PartitionId>, pair: &Pair<'_>) -> Action {
        let root = |partition| Group { partition, depth: 0, below: 0, nodes: vec![0] };
        self.descend(partitions.into_iter().map(root).collect(), pair)
    }

    fn on_roots(&mut self, ours: &Roots, answer: Answer, pair: &Pair<'_>) -> Action {
        let theirs = match answer {
            Answer::Same => ours.clone(),
            Answer::Roots { partitions, roots } => match Roots::from_answer(self.shared.of(), partitions, &roots) {
                Some(theirs) => {
                    self.outcome.roots = theirs.partitions.len();
                    theirs
                }
                None => return self.finish(false),
            },
            _ => return self.finish(false),
        };
        let both = ours.differences(&theirs);
        self.outcome.compared = both.len();
        self.outcome.complete = both.len() == self.shared.len();
        let pair_state = &mut self.outcome.pair_state;
        pair_state.explained.retain(|&partition, by| both.binary_search(&(partition, *by)).is_ok());
        let unexplained =
            |(partition, by): &(PartitionId, u64)| *by != 0 && !pair_state.explained.contains_key(partition);
        let mut differing: Vec<_> = both.into_iter().filter(unexplained).map(|(partition, _)| partition).collect();
        if let Some(next) = pair_state.next.take() {
            let place = differing.partition_point(|&partition| partition < next);
            differing.rotate_left(place);
        }
        if let Some(&next) = differing.get(PARTITIONS_MAX) {
            pair_state.next = Some(next);
            differing.truncate(PARTITIONS_MAX);
        }
        let root = |partition| Group { partition, depth: 0, below: LEVELS.min(self.height), nodes: vec![0] };
        let frontier = differing.into_iter().map(root).collect();
        self.descend(frontier, pair)
    }

    fn descend(&mut self, mut frontier: VecDeque<Group>, pair: &Pair<'_>) -> Action {
        if self.leaves.len() >= LEAVES_MAX {
            self.partial.extend(frontier.drain(..).map(|group| group.partition));
        }
        let asked = take_groups(&mut frontier);
        if asked.is_empty() {
            return self.wait(pair);
        }
        let question = Question::Digests(asked.clone());
        self.state = State::Descending { asked, frontier };
        Action::Ask(question)
    }

    fn on_digests(
        &mut self,
        asked: &[Group],
        mut frontier: VecDeque<Group>,
        theirs: &[Option<Bytes>],
        pair: &Pair<'_>,
    ) -> Action {
        for (group, differing) in self.differing(asked, theirs, pair) {
            let (partition, depth) = (group.partition, group.depth + group.below);
            if depth == self.height {
                self.leaves.extend(differing.into_iter().map(|(at, by)| Leaf { partition, index: at, difference: by }));
                continue;
            }
            let below = LEVELS.min(self.height - depth);
            let nodes: Vec<u32> = differing.into_iter().map(|(node, _)| node).collect();
            let next = |nodes: &[u32]| Group { partition, depth, below, nodes: nodes.to_vec() };
            frontier.extend(nodes.chunks(GROUP_NODES_MAX).map(next));
        }
        self.descend(frontier, pair)
    }

    /// For each group, the requested nodes that differ, each with the exclusive-or of its two digests. If either side
    /// is rebuilding the tree of a partition, a later round compares it.
    fn differing<'g>(
        &mut self,
        asked: &'g [Group],
        theirs: &[Option<Bytes>],
        pair: &Pair<'_>,
    ) -> Vec<(&'g Group, Vec<(u32, u64)>)> {
        let mut all = Vec::with_capacity(asked.len());
        for (group, theirs) in asked.iter().zip(theirs) {
            match (theirs, digests(pair.store, group)) {
                (Some(theirs), Some(ours)) if theirs.len() == size_of_val(&ours[..]) => {
                    let differing = differences(group, &ours, theirs);
                    if !self.is_explained(group, &differing) {
                        all.push((group, differing));
                    }
                }
                _ => {
                    self.partial.insert(group.partition);
                }
            }
        }
        all
    }

    /// Whether the roots of a partition differ only by keys that do not concern this pair.
    fn is_explained(&self, group: &Group, differing: &[(u32, u64)]) -> bool {
        let explained = self.outcome.pair_state.explained.get(&group.partition);
        group.depth + group.below == 0 && matches!(differing, [(_, by)] if explained == Some(by))
    }

    /// Waits, because a write that has reached only one of the two nodes so far is a difference too.
    fn wait(&mut self, pair: &Pair<'_>) -> Action {
        if let RoundPurpose::Complete { .. } | RoundPurpose::Push(_) = self.purpose {
            return self.reconcile_all(pair);
        }
        if self.leaves.is_empty() {
            return self.begin_repair(pair);
        }
        self.leaves.sort_unstable();
        self.state = State::Waiting;
        Action::Wait(self.options.confirm_after())
    }

    fn check_again(&mut self, pair: &Pair<'_>) -> Action {
        self.checks += 1;
        let mut left = VecDeque::new();
        for leaves in self.leaves.chunk_by(|a, b| a.partition == b.partition) {
            let (partition, depth) = (leaves[0].partition, self.height);
            let nodes: Vec<u32> = leaves.iter().map(|leaf| leaf.index).collect();
            let group = |nodes: &[u32]| Group { partition, depth, below: 0, nodes: nodes.to_vec() };
            left.extend(nodes.chunks(QUESTION_DIGESTS_MAX).map(group));
        }
        self.confirm(left, pair)
    }

    fn confirm(&mut self, mut left: VecDeque<Group>, pair: &Pair<'_>) -> Action {
        let asked = take_groups(&mut left);
        if !asked.is_empty() {
            let question = Question::Digests(asked.clone());
            self.state = State::Confirming { asked, left };
            return Action::Ask(question);
        }
        self.leaves = std::mem::take(&mut self.unstable);
        if self.checks < CHECKS_MAX {
            return self.wait(pair);
        }
        self.persistent.append(&mut self.leaves);
        self.begin_repair(pair)
    }

    fn on_confirmation(
        &mut self,
        asked: &[Group],
        left: VecDeque<Group>,
        theirs: &[Option<Bytes>],
        pair: &Pair<'_>,
    ) -> Action {
        for (group, differing) in self.differing(asked, theirs, pair) {
            for (at, by) in differing {
                let leaf = Leaf { partition: group.partition, index: at, difference: by };
                let lasts = self.leaves.binary_search(&leaf).is_ok();
                let list = if lasts { &mut self.persistent } else { &mut self.unstable };
                list.push(leaf);
            }
        }
        self.confirm(left, pair)
    }

    /// Begins the repair once it is known which leaves differ.
    fn begin_repair(&mut self, pair: &Pair<'_>) -> Action {
        self.persistent.sort_unstable();
        self.outcome.leaves = self.persistent.len();
        let fold = |all: u64, leaf: &Leaf| all.rotate_left(1) ^ leaf.difference ^ u64::from(leaf.partition.0);
        self.outcome.fingerprint = self.persistent.iter().fold(0, fold);
        self.reconcile(spans(&self.persistent), pair)
    }

    /// Repairs every leaf that differs, and all of the partitions that could not be compared.
    fn reconcile_all(&mut self, pair: &Pair<'_>) -> Action {
        self.leaves.retain(|leaf| !self.partial.contains(&leaf.partition));
        self.leaves.sort_unstable();
        self.persistent.clone_from(&self.leaves);
        let last = (1 << self.height) - 1;
        let whole = self.partial.iter().map(|&partition| Span { partition, first: 0, last });
        let mut all: Vec<Span> = spans(&self.leaves).into_iter().chain(whole).collect();
        all.sort_unstable_by_key(|span| (span.partition, span.first));
        self.reconcile(all.into(), pair)
    }

    fn reconcile(&mut self, spans: VecDeque<Span>, pair: &Pair<'_>) -> Action {
        let direction = match self.purpose {
            RoundPurpose::Compare | RoundPurpose::Complete { .. } => Direction::Both,
            RoundPurpose::Push(_) => Direction::Outward,
        };
        let mut reconciliation = Box::new(Reconciliation::new(direction, spans, std::mem::take(&mut self.stable)));
        let step = reconciliation.step(Event::Begin, pair);
        self.on_reconciled(reconciliation, step)
    }

    fn on_reconciled(&mut self, reconciliation: Box<Reconciliation>, step: Step) -> Action {
        (self.outcome.keys_differing, self.outcome.keys_repaired) =
            (reconciliation.keys_differing, reconciliation.keys_repaired);
        self.outcome.sync_status = reconciliation.sync_status;
        match step {
            Step::Ask(question) => {
                self.state = State::Reconciling(reconciliation);
                Action::Ask(question)
            }
            Step::Merge(rows) => {
                self.state = State::Reconciling(reconciliation);
                let is_copy = matches!(self.purpose, RoundPurpose::Complete { is_refill: true, .. });
                if is_copy { Action::Copy(rows) } else { Action::Merge(rows) }
            }
            Step::Wait(pause) => {
                self.state = State::Reconciling(reconciliation);
                Action::Wait(pause)
            }
            Step::Failed => self.finish(false),
            Step::Done => {
                self.explain(&reconciliation.differing);
                self.finish(true)
            }
        }
    }

    /// Remembers the differences that come only from rows that do not concern this pair. The next rounds ignore them.
    fn explain(&mut self, acted: &BTreeSet<PartitionId>) {
        for leaves in self.persistent.chunk_by(|a, b| a.partition == b.partition) {
            let partition = leaves[0].partition;
            if !acted.contains(&partition) && !self.partial.contains(&partition) {
                let by = leaves.iter().fold(0, |all, leaf| all ^ leaf.difference);
                self.outcome.pair_state.explained.insert(partition, by);
            }
        }
    }

    fn finish(&mut self, succeeded: bool) -> Action {
        self.outcome.succeeded = succeeded;
        self.outcome.has_left_differences = self.outcome.pair_state.next.is_some() || !self.partial.is_empty();
        let whole = self.outcome.complete && !self.outcome.has_left_differences;
        self.outcome.pair_state.in_sync = succeeded && whole && self.outcome.keys_differing == 0;
        Action::Finish(std::mem::take(&mut self.outcome))
    }
}

//! Tracks the actions of a write whose results are outstanding.
//!
//! One write can send the same node several requests, whose replies look alike, especially the errors. So each action
//! opens a numbered *step*, and the driver returns the number with the result.
//!
//! For example, step 2 asks n2 to merge the new version. n3's reply then reveals a concurrent version that the write
//! must replace too, so the write begins a *second round*, and step 5 sends n2 the extended object. When n2
//! acknowledges, only the number tells whether it has that object, or only the one from step 2, which is *outdated*.

use rondo_ring::NodeId;
use smallvec::SmallVec;

use crate::StepNumber;

/// What a node was asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplicaTask {
    /// Another node coordinates the write.
    Forward,
    /// Another node reads the key, only to show that it is reachable, so that the write could be forwarded to it.
    Probe,
    /// This node reads the key from a quorum before it writes.
    Read,
    /// This node's store merges what that read has found, before it evaluates a condition.
    MergeRead,
    /// This node checks whether another node is evaluating a condition on the same key. That can happen while the role
    /// of the key's evaluator moves.
    RequestPermission,
    /// That other evaluator says whether the write may go ahead.
    AskEvaluator,
    /// This node's store makes the write's version. It is the only task with two results: the version, and later that
    /// the version is durable.
    Update,
    /// A replica merges the version. That can be this node.
    Merge,
    /// A fallback stores the version as a hint for a replica.
    Hint,
    /// This node stores the version as a hint for a replica.
    HintHere,
    /// The node has refused for the moment, and is asked again at the next wake-up. No action has this number.
    AskAgain,
}

/// An action whose result is outstanding.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenStep {
    pub(super) number: StepNumber,
    pub(super) node: NodeId,
    pub(super) task: ReplicaTask,
    /// Whether an acknowledgement would no longer count, because the second round has begun or because the node may
    /// have given up the partition.
    pub(super) is_outdated: bool,
}

/// The open steps of a write.
#[derive(Debug, Default)]
pub(super) struct OpenSteps {
    /// One step for each replica fits without an allocation, up to N=7.
    open: SmallVec<OpenStep, 7>,
    /// The number of the step that was opened last.
    last: StepNumber,
}

impl OpenSteps {
    /// Opens a step, and returns the number for its action.
    pub(super) fn open(&mut self, node: NodeId, task: ReplicaTask) -> StepNumber {
        self.last = self.last.next();
        self.open.push(OpenStep { number: self.last, node, task, is_outdated: false });
        self.last
    }

    /// Opens a step that takes the place of a closed one. If that one was outdated, so is the new one.
    pub(super) fn follow_up(&mut self, closed: OpenStep, task: ReplicaTask) -> StepNumber {
        self.last = self.last.next();
        self.open.push(OpenStep { number: self.last, task, ..closed });
        self.last
    }

    /// Closes the step that an event answers, and returns it.
    pub(super) fn close(&mut self, number: StepNumber) -> Option<OpenStep> {
        let index = self.open.iter().position(|step| step.number == number)?;
        Some(self.open.swap_remove(index))
    }

    /// Opens a step again, because it has a second result.
    pub(super) fn keep_open(&mut self, step: OpenStep) {
        self.open.push(step);
    }

    /// Closes all steps with this task, and returns them in the order in which they were opened.
    pub(super) fn close_all(&mut self, task: ReplicaTask) -> Vec<OpenStep> {
        let mut closed: Vec<OpenStep> = self.open.iter().copied().filter(|step| step.task == task).collect();
        self.open.retain(|step| step.task != task);
        closed.sort_by_key(|step| step.number);
        closed
    }

    /// Marks the steps for which the predicate is true as outdated.
    pub(super) fn outdate(&mut self, is_outdated: impl Fn(&OpenStep) -> bool) {
        for step in &mut self.open {
            if is_outdated(step) {
                step.is_outdated = true;
            }
        }
    }

    /// Whether the node has this task and has not replied.
    pub(super) fn awaits(&self, node: NodeId, task: ReplicaTask) -> bool {
        self.open.iter().any(|step| step.node == node && step.task == task)
    }

    /// Whether an outstanding result may require more work for a replica, such as a hint. A forwarded write does not
    /// count, because its receiver completes it.
    pub(super) fn has_work_left(&self) -> bool {
        self.open
            .iter()
            .any(|step| !matches!(step.task, ReplicaTask::Forward | ReplicaTask::Probe | ReplicaTask::AskEvaluator))
    }
}

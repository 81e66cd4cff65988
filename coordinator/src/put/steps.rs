//! The actions of a write whose results are outstanding.
//!
//! One node can be asked several things for one write: to coordinate it, whether it is there, and to merge it, in two rounds and again
//! after a move. Its replies look alike, above all the errors. So each action has a number, which its result brings back.

use rondo_ring::NodeId;
use smallvec::SmallVec;

use crate::StepNumber;

/// What a node was asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Another node coordinates the write.
    Forward,
    /// Another node shows that it can be reached.
    Probe,
    /// This node reads the replicas.
    Read,
    /// This node's store merges what that read has found, before it judges a condition.
    MergeRead,
    /// This node decides whether the write may evaluate its condition.
    RequestPermission,
    /// Another evaluator of the key says whether the write may.
    AskEvaluator,
    /// This node's store makes a version, and then makes it durable. The only task with two results.
    Update,
    /// A replica merges the version. That can be this node.
    Merge,
    /// A fallback keeps the version for a replica.
    Hint,
    /// This node keeps the version for a replica.
    HintHere,
    /// The node has refused for the moment, and is asked again at the next wake-up. No action has this number.
    AskAgain,
}

/// An action whose result is outstanding.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) number: StepNumber,
    pub(super) node: NodeId,
    pub(super) task: Task,
    /// Whether an acknowledgement comes too late to count: the second round has begun since, or the node may have given the
    /// partition up.
    pub(super) is_outdated: bool,
}

/// The open steps of a write.
#[derive(Debug, Default)]
pub(super) struct Steps {
    /// There is room for one step on each replica, with the greatest N.
    open: SmallVec<Step, 7>,
    last: StepNumber,
}

impl Steps {
    /// Opens a step, and returns the number for its action.
    pub(super) fn open(&mut self, node: NodeId, task: Task) -> StepNumber {
        self.last = self.last.next();
        self.open.push(Step { number: self.last, node, task, is_outdated: false });
        self.last
    }

    /// Opens a step that takes the place of a closed one. If that one was outdated, so is the new one.
    pub(super) fn follow_up(&mut self, closed: Step, task: Task) -> StepNumber {
        self.last = self.last.next();
        self.open.push(Step { number: self.last, task, ..closed });
        self.last
    }

    /// Closes the step that an event answers, and returns it.
    pub(super) fn close(&mut self, number: StepNumber) -> Option<Step> {
        let index = self.open.iter().position(|step| step.number == number)?;
        Some(self.open.swap_remove(index))
    }

    /// Opens a step again, because it has a second result.
    pub(super) fn keep_open(&mut self, step: Step) {
        self.open.push(step);
    }

    /// Closes all steps with this task, and returns them in the order in which they were opened.
    pub(super) fn close_all(&mut self, task: Task) -> Vec<Step> {
        let mut closed: Vec<Step> = self.open.iter().copied().filter(|step| step.task == task).collect();
        self.open.retain(|step| step.task != task);
        closed.sort_by_key(|step| step.number);
        closed
    }

    /// Marks the steps for which the predicate is true as outdated.
    pub(super) fn outdate(&mut self, is_outdated: impl Fn(&Step) -> bool) {
        self.open.iter_mut().for_each(|step| step.is_outdated |= is_outdated(step));
    }

    /// Whether the node has this task and has not replied.
    pub(super) fn awaits(&self, node: NodeId, task: Task) -> bool {
        self.open.iter().any(|step| step.node == node && step.task == task)
    }

    /// Whether a result is outstanding after which this node may have to do more for a replica. A node to which the write was
    /// forwarded completes it by itself.
    pub(super) fn has_work_left(&self) -> bool {
        self.open.iter().any(|step| !matches!(step.task, Task::Forward | Task::Probe | Task::AskEvaluator))
    }
}

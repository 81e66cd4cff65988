//! Every request is answered exactly once, by its deadline. A node that dies no longer answers. A node that was stopped
//! answers when it resumes.

use std::time::Duration;

use crate::history::{At, History, Op};

/// Name of the invariant.
pub const NAME: &str = "every request is answered by its deadline, once";

/// Largest rounding error between the world's time and a node's clock.
const ROUNDING: Duration = Duration::from_millis(1);

/// Checks all requests at the end of the run.
pub fn in_the_end(history: &mut History, at: At) {
    let bad: Vec<String> = history.ops.iter().filter_map(|(id, op)| complaint(*id, op)).collect();
    bad.into_iter().for_each(|what| history.violated(NAME, at, what));
}

fn complaint(id: u64, op: &Op) -> Option<String> {
    let due = op.deadline.max(op.stopped_until.unwrap_or_default()) + ROUNDING;
    match op.ended {
        _ if op.answers > 1 => Some(format!("request {id} was answered {} times", op.answers)),
        None if !op.orphaned => Some(format!("request {id} was never answered: {:?}", op.request)),
        Some(ended) if ended > due => Some(format!("request {id} was answered {:?} late: {op:?}", ended - due)),
        _ => None,
    }
}

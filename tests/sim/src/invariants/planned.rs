//! A planned change fails no request: while nodes join and leave, and nothing else happens, every request succeeds. A write
//! may be refused for its own reasons, such as its condition.

use rondo_coordinator::Failure;

use super::is_not_applied;
use crate::exclusions;
use crate::history::{Answer, At, History, Op};

/// Name of the invariant.
pub const NAME: &str = "a planned change fails no request";

/// Checks an answer to a client. `has_left` says whether the asked node is no member any more.
pub fn on_answer(history: &mut History, op: &Op, answer: &Answer, has_left: bool, at: At) {
    let (Answer::Write(Err(failure)) | Answer::Read(Err(failure)) | Answer::List(Err(failure))) = answer else {
        return;
    };
    let is_refused = matches!(failure, Failure::ConditionFailed { .. } | Failure::TooManySiblings { .. });
    if history.is_calm && !is_refused && !exclusions::HAS_LEFT.applies_if(has_left && is_not_applied(failure)) {
        history.violated(NAME, at, format!("{failure:?}: {:?} at node {}", op.request, op.node));
    }
}

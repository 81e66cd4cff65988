//! A counter with more increments than a node can remember. Each adds 1, so a read must lie between two counts of calls.

use crate::Violation;
use crate::history::{Answer, KeyHistory};

pub(crate) fn judge(history: &KeyHistory) -> Result<(), Violation> {
    let increments = || history.calls.iter().filter(|call| call.may_have_written());
    for (call, read) in history.calls.iter().enumerate().filter(|(_, call)| matches!(call.answer, Answer::Read(_))) {
        let least = increments().filter(|increment| increment.precedes(read)).count() as u64;
        let most = increments().filter(|increment| increment.began <= read.ended).count() as u64;
        let sum = read.versions().first().map_or(Some(0), |version| version.value.as_u64());
        if !sum.is_some_and(|sum| (least..=most).contains(&sum)) {
            let what = format!("got {} after {least} to {most} increments", read.answer);
            return Err(Violation { promise: "each increment counts once", call, what });
        }
    }
    Ok(())
}

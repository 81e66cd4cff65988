//! What the checker reports.

use std::fmt;

use crate::operation::Operation;
use crate::reason::{Reason, explain, writer};
use crate::step::{Step, moments};

/// Operations of a history that no order explains.
///
/// Nothing that the other operations did could explain them either. Its text is a timeline with one line for each
/// operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The operations, in the order of their begins.
    pub operations: Vec<Culprit>,
    /// What is wrong, if that is plain.
    pub reason: Option<Reason>,
}

/// An operation of a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Culprit {
    /// Index of the operation in the history.
    pub index: usize,
    /// The operation.
    pub operation: Operation,
    /// What speaks against the operation.
    pub remark: Option<String>,
}

impl Violation {
    /// Describes steps that contradict each other. Adds the writes of the values that they saw, so that a reader sees
    /// where these come from.
    pub(crate) fn new(steps: &[Step], history: &[Operation]) -> Self {
        let sorted = |mut indices: Vec<usize>| {
            indices.sort_unstable_by_key(|&index| (history[index].begin, index));
            indices.dedup();
            indices
        };
        let mut indices = sorted(steps.iter().map(|step| step.source).collect());
        let mut finding = None;
        if steps.len() <= ROWS_MAX {
            let writers = indices.iter().filter_map(|&index| writer(&history[index], history));
            let all = sorted(indices.iter().copied().chain(writers).collect());
            finding = explain(&indices, &all, history);
            indices = all;
        }
        let remark =
            |at: usize| finding.as_ref().filter(|finding| finding.at == at).map(|finding| finding.remark.clone());
        let culprit = |&index: &usize| Culprit { index, operation: history[index].clone(), remark: remark(index) };
        let operations = indices.iter().map(culprit).collect();
        Self { operations, reason: finding.map(|finding| finding.reason) }
    }
}

/// Most operations that are shown.
const ROWS_MAX: usize = 40;
/// Width of the whole timeline, in characters.
const WIDTH: usize = 72;
/// Most characters between two times.
const STEP_MAX: usize = 4;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "no order of these operations explains their results")?;
        let shown = &self.operations[..self.operations.len().min(ROWS_MAX)];
        let operations: Vec<Operation> = shown.iter().map(|culprit| culprit.operation.clone()).collect();
        let names: Vec<String> = operations.iter().map(|operation| format!("client {}", operation.client)).collect();
        let texts: Vec<String> = operations.iter().map(Operation::to_string).collect();
        let widest = |texts: &[String]| texts.iter().map(|text| text.chars().count()).max().unwrap_or(0);
        let (name_width, text_width) = (widest(&names), widest(&texts));
        let bars = bars(&operations);
        let bar_width = widest(&bars);
        for (((culprit, name), text), bar) in shown.iter().zip(names).zip(texts).zip(bars) {
            let remark = culprit.remark.as_ref().map(|remark| format!("  ← {remark}")).unwrap_or_default();
            let line = format!("  {name:name_width$}  {text:text_width$}  {bar:bar_width$}{remark}");
            writeln!(f, "{}", line.trim_end())?;
        }
        if self.operations.len() > ROWS_MAX {
            writeln!(f, "  … and {} more", self.operations.len() - ROWS_MAX)?;
        }
        self.reason.map_or(Ok(()), |reason| writeln!(f, "  {reason}"))
    }
}

/// Draws when each operation began and ended. Only the order of the times is to scale. An operation without an answer
/// has no end.
fn bars(operations: &[Operation]) -> Vec<String> {
    let times = operations.len() + operations.iter().filter(|operation| operation.end.is_some()).count();
    let step = (WIDTH / times.max(1)).clamp(1, STEP_MAX);
    let bar = |(begin, end): (u32, u32)| {
        let (begin, is_open) = ((begin as usize - 1) * step, end as usize > times);
        let end = if is_open { times * step } else { (end as usize - 1) * step };
        let line = "=".repeat(end - begin - 1);
        format!("{:begin$}|{line}{}", "", if is_open { ">" } else { "|" })
    };
    moments(operations).into_iter().map(bar).collect()
}

//! The report of a history that is not linearizable: the operations that contradict each other, shown as a timeline.

use std::fmt;

use crate::operation::Operation;
use crate::reason::{Reason, explain, find_writer};
use crate::step::{Step, moments};

/// The largest number of operations that are shown.
const ROWS_MAX: usize = 40;

/// The width that the timeline aims for, in characters.
const TIMELINE_WIDTH: usize = 72;

/// The largest distance between two consecutive times on the timeline, in characters.
const SPACING_MAX: usize = 4;

/// Operations of a history whose responses no sequential order explains.
///
/// The history's other operations cannot explain them either. `Display` writes a timeline with one line for each
/// operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The operations, in the order of their begins.
    pub operations: Vec<Culprit>,

    /// What is wrong, if the operations match a known pattern.
    pub reason: Option<Reason>,
}

/// One of the operations that a violation shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Culprit {
    /// The index of the operation in the history.
    pub index: usize,

    /// The operation.
    pub operation: Operation,

    /// Why the operation's response is wrong. At most one operation of a violation has a remark.
    pub remark: Option<String>,
}

impl Violation {
    /// Builds the report from the `steps` that the checker found to contradict each other. A step stands for the
    /// operation of `history` whose index is its `source`.
    pub(crate) fn new(steps: &[Step], history: &[Operation]) -> Self {
        let culprits = sorted_by_begin(steps.iter().map(|step| step.source), history);

        // A violation that is too long to be shown in full gets no explanation.
        if steps.len() > ROWS_MAX {
            return Self::unexplained(&culprits, history);
        }

        // Add the writes whose values the culprits saw, so that a reader sees where these come from.
        let writers = culprits.iter().filter_map(|&index| find_writer(&history[index], history));
        let shown = sorted_by_begin(culprits.iter().copied().chain(writers), history);
        let mut violation = Self::unexplained(&shown, history);

        // `explain` looks for a known pattern, such as a stale read, and names the operation whose response is wrong.
        if let Some(explanation) = explain(&culprits, &shown, history) {
            violation.reason = Some(explanation.reason);
            if let Some(culprit) = violation.operations.iter_mut().find(|culprit| culprit.index == explanation.index) {
                culprit.remark = Some(explanation.remark);
            }
        }
        violation
    }

    fn unexplained(indices: &[usize], history: &[Operation]) -> Self {
        let culprit = |&index: &usize| Culprit { index, operation: history[index].clone(), remark: None };
        Self { operations: indices.iter().map(culprit).collect(), reason: None }
    }
}

/// Sorts indices of operations by their begins, and removes duplicates.
fn sorted_by_begin(indices: impl Iterator<Item = usize>, history: &[Operation]) -> Vec<usize> {
    let mut indices: Vec<usize> = indices.collect();
    indices.sort_unstable_by_key(|&index| (history[index].begin, index));
    indices.dedup();
    indices
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "no order of these operations explains their results")?;

        let shown_count = self.operations.len().min(ROWS_MAX);
        write_timeline(f, &self.operations[..shown_count])?;
        if self.operations.len() > ROWS_MAX {
            writeln!(f, "  … and {} more", self.operations.len() - ROWS_MAX)?;
        }

        if let Some(reason) = self.reason {
            writeln!(f, "  {reason}")?;
        }
        Ok(())
    }
}

/// Writes a line for each culprit, with aligned columns for its client, its operation and its bar.
fn write_timeline(f: &mut fmt::Formatter<'_>, culprits: &[Culprit]) -> fmt::Result {
    let operations: Vec<Operation> = culprits.iter().map(|culprit| culprit.operation.clone()).collect();
    let names: Vec<String> = operations.iter().map(|operation| format!("client {}", operation.client)).collect();
    let texts: Vec<String> = operations.iter().map(Operation::to_string).collect();
    let bars = bars(&operations);

    let name_width = column_width(&names);
    let text_width = column_width(&texts);
    let bar_width = column_width(&bars);

    for (row, culprit) in culprits.iter().enumerate() {
        let name = &names[row];
        let text = &texts[row];
        let bar = &bars[row];
        let remark = culprit.remark.as_ref().map(|remark| format!("  ← {remark}")).unwrap_or_default();

        let line = format!("  {name:name_width$}  {text:text_width$}  {bar:bar_width$}{remark}");
        writeln!(f, "{}", line.trim_end())?;
    }
    Ok(())
}

fn column_width(cells: &[String]) -> usize {
    cells.iter().map(|cell| cell.chars().count()).max().unwrap_or(0)
}

/// Draws a bar such as `|===|` from the begin to the end of each operation. The times are evenly spaced, so only their
/// order is meaningful. The bar of an operation without a response runs to the right edge: `|=====>`.
fn bars(operations: &[Operation]) -> Vec<String> {
    let end_count = operations.iter().filter(|operation| operation.end.is_some()).count();
    let time_count = operations.len() + end_count;
    let spacing = (TIMELINE_WIDTH / time_count.max(1)).clamp(1, SPACING_MAX);

    let mut bars = Vec::new();
    for (begin, end) in moments(operations) {
        // `moments` replaces each time with its rank among all begins and ends, counted from 1. A missing end becomes a
        // number above all ranks.
        let has_end = end as usize <= time_count;
        let begin_column = (begin as usize - 1) * spacing;
        let end_column = if has_end { (end as usize - 1) * spacing } else { time_count * spacing };

        let indent = " ".repeat(begin_column);
        let line = "=".repeat(end_column - begin_column - 1);
        let tip = if has_end { "|" } else { ">" };
        bars.push(format!("{indent}|{line}{tip}"));
    }
    bars
}

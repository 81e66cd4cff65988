//! Displays the progress of transfers on stderr while a command waits for them.
//!
//! A terminal gets a progress bar for each member. Any other output gets a line for each member every few seconds.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::wait::Observation;
use super::{fraction_done, progress_line};
use crate::terminal::output::say;

/// The shortest time between two lines about one member, if stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// The layout of a bar. A long message wraps instead of being cut off, because its end says what holds the member up.
const BAR_TEMPLATE: &str = "{bar:10} {msg}";

/// The position of a full bar.
const BAR_STEPS: u64 = 1_000;

/// The display for all members that have transfers.
pub(super) struct ProgressDisplay {
    is_terminal: bool,
    bars: MultiProgress,
    members_by_name: BTreeMap<String, MemberDisplay>,
}

struct MemberDisplay {
    /// Hidden if stderr is not a terminal.
    bar: ProgressBar,

    /// Used only if stderr is not a terminal.
    last_line: Option<PrintedLine>,
}

struct PrintedLine {
    text: String,
    printed_at: Instant,
}

impl ProgressDisplay {
    pub(super) fn new() -> Self {
        let is_terminal = std::io::stderr().is_terminal();
        let target = if is_terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        Self { is_terminal, bars: MultiProgress::with_draw_target(target), members_by_name: BTreeMap::new() }
    }

    /// Shows the latest state of the cluster's transfers.
    pub(super) fn update(&mut self, observation: &Observation) {
        let active = &observation.transfers.members;

        // Remove the members that have finished.
        self.members_by_name.retain(|name, display| {
            let is_active = active.iter().any(|progress| progress.name == *name);
            if !is_active {
                display.bar.finish_and_clear();
            }
            is_active
        });

        for progress in active {
            let line = progress_line(progress, &observation.cluster.members);
            let entry = self.members_by_name.entry(progress.name.clone());
            let display = entry.or_insert_with(|| MemberDisplay::new(&self.bars));

            if self.is_terminal {
                let position = fraction_done(progress) * BAR_STEPS as f64;
                display.bar.set_message(line);
                display.bar.set_position(position as u64);
            } else if let Some(line) = display.line_to_print(line, Instant::now()) {
                say(&line);
            }
        }
    }

    /// Removes the bars.
    pub(super) fn finish(&self) {
        for display in self.members_by_name.values() {
            display.bar.finish_and_clear();
        }
    }
}

impl MemberDisplay {
    fn new(bars: &MultiProgress) -> Self {
        let style =
            ProgressStyle::with_template(BAR_TEMPLATE).expect("invariant: the template is valid, as a test shows");
        let bar = bars.add(ProgressBar::new(BAR_STEPS).with_style(style));
        Self { bar, last_line: None }
    }

    /// Returns the line and records it as printed, unless it repeats the last line or follows it too soon.
    fn line_to_print(&mut self, line: String, now: Instant) -> Option<String> {
        if let Some(last) = &self.last_line
            && (last.text == line || now < last.printed_at + LINE_INTERVAL)
        {
            return None;
        }

        self.last_line = Some(PrintedLine { text: line.clone(), printed_at: now });
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_printed_when_it_is_new_and_not_too_often() {
        let start = Instant::now();
        let mut shown = MemberDisplay::new(&MultiProgress::with_draw_target(ProgressDrawTarget::hidden()));
        let mut due =
            |line: &str, seconds| shown.line_to_print(line.into(), start + Duration::from_secs(seconds)).is_some();
        assert!(due("a", 0) && !due("b", 4) && due("b", 5) && !due("b", 60) && due("c", 60));
    }
}

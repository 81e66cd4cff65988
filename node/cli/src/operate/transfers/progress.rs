//! Progress of transfers: a bar for each member on a terminal, otherwise lines every few seconds.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::wait::Observation;
use crate::terminal::output::say;

/// Minimum time between two lines of a member if stderr is not a terminal.
const INTERVAL: Duration = Duration::from_secs(5);
/// A message that is longer than the line is wrapped, since what holds the member up comes last.
const TEMPLATE: &str = "{bar:10} {msg}";
/// Steps of a bar.
const STEPS: u64 = 1_000;

/// Prints the progress to stderr.
pub(super) struct Progress {
    is_terminal: bool,
    bars: MultiProgress,
    /// The members that are shown, by name.
    shown: BTreeMap<String, Shown>,
}

struct Shown {
    bar: ProgressBar,
    /// The last line, and when it was printed. Only used without a terminal.
    printed: Option<(String, Instant)>,
}

impl Progress {
    pub(super) fn new() -> Self {
        let is_terminal = std::io::stderr().is_terminal();
        let target = if is_terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        Self { is_terminal, bars: MultiProgress::with_draw_target(target), shown: BTreeMap::new() }
    }

    /// Shows the present state.
    pub(super) fn update(&mut self, now: &Observation) {
        let moves = &now.transfers.members;
        self.shown.retain(|name, shown| {
            let moves = moves.iter().any(|moves| moves.name == *name);
            if !moves {
                shown.bar.finish_and_clear();
            }
            moves
        });
        for moves in moves {
            let line = super::line(moves, &now.cluster.members);
            let shown = self.shown.entry(moves.name.clone()).or_insert_with(|| Shown::new(&self.bars));
            if self.is_terminal {
                shown.bar.set_message(line);
                shown.bar.set_position((super::share(moves) * STEPS as f64) as u64);
            } else if let Some(line) = shown.due(line, Instant::now()) {
                say(&line);
            }
        }
    }

    /// Removes the bars.
    pub(super) fn finish(&self) {
        self.shown.values().for_each(|shown| shown.bar.finish_and_clear());
    }
}

impl Shown {
    fn new(bars: &MultiProgress) -> Self {
        let style = ProgressStyle::with_template(TEMPLATE).expect("invariant: the template is valid, as a test shows");
        Self { bar: bars.add(ProgressBar::new(STEPS).with_style(style)), printed: None }
    }

    /// Returns the line if it is new and the last one is old enough.
    fn due(&mut self, line: String, now: Instant) -> Option<String> {
        let is_due = self.printed.as_ref().is_none_or(|(last, at)| *last != line && now >= *at + INTERVAL);
        if !is_due {
            return None;
        }
        self.printed = Some((line.clone(), now));
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_printed_when_it_is_new_and_not_too_often() {
        let start = Instant::now();
        let mut shown = Shown::new(&MultiProgress::with_draw_target(ProgressDrawTarget::hidden()));
        let mut due = |line: &str, seconds| shown.due(line.into(), start + Duration::from_secs(seconds)).is_some();
        assert!(due("a", 0) && !due("b", 4) && due("b", 5) && !due("b", 60) && due("c", 60));
    }
}

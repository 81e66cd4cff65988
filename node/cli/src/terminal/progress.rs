//! Progress of a command whose end may be unknown: a bar on a terminal, otherwise a line every few seconds.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::terminal::output::{bytes, say};

/// Interval between two lines if stderr is not a terminal.
const INTERVAL: Duration = Duration::from_secs(5);

/// Prints progress to stderr.
pub(crate) struct Progress {
    /// What is counted, such as `keys deleted`.
    unit: &'static str,
    total: Option<u64>,
    started: Instant,
    printed_at: Instant,
    bar: ProgressBar,
}

impl Progress {
    /// `total` is the expected count, if it is known.
    pub(crate) fn new(total: Option<u64>, unit: &'static str) -> Self {
        let target =
            if std::io::stderr().is_terminal() { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        let template = if total.is_some() { "{bar:30} {msg}" } else { "{spinner} {msg}" };
        let style = ProgressStyle::with_template(template).expect("both templates are valid: a test draws with them");
        let bar = ProgressBar::with_draw_target(total, target).with_style(style);
        let started = Instant::now();
        Self { unit, total, started, printed_at: started, bar }
    }

    /// Shows the count so far, and the size if there is one.
    pub(crate) fn set(&mut self, count: u64, size: Option<u64>) {
        if !self.bar.is_hidden() {
            self.bar.set_message(self.line(count, size));
            self.bar.set_position(count);
        } else if self.printed_at.elapsed() >= INTERVAL {
            self.printed_at = Instant::now();
            say(&self.line(count, size));
        }
    }

    /// Removes the bar.
    pub(crate) fn finish(&self) {
        self.bar.finish_and_clear();
    }

    fn line(&self, count: u64, size: Option<u64>) -> String {
        let rate = count as f64 / self.started.elapsed().as_secs_f64().max(1e-3);
        let total = self.total.map(|total| format!("/{total}")).unwrap_or_default();
        let size = size.map(|size| format!(", {}", bytes(size))).unwrap_or_default();
        let left = self.total.filter(|_| count > 0).map(|total| total.saturating_sub(count) as f64 / rate);
        let left = left.map(|seconds| format!(", ETA {seconds:.0} s")).unwrap_or_default();
        format!("{count}{total} {}{size}, {rate:.0}/s{left}", self.unit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_what_is_known() {
        let started = |total| {
            let mut progress = Progress::new(total, "records");
            progress.started = Instant::now() - Duration::from_secs(10);
            progress
        };
        assert_eq!(started(None).line(5_000, None), "5000 records, 500/s");
        assert_eq!(started(Some(9_000)).line(0, None), "0/9000 records, 0/s");
        assert_eq!(started(Some(9_000)).line(5_000, Some(3 << 20)), "5000/9000 records, 3.00 MiB, 500/s, ETA 8 s");
    }
}

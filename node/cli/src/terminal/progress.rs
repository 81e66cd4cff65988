//! Shows the progress of a long command: a bar or a spinner on a terminal, otherwise a line every few seconds.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::terminal::output::{bytes, say};

/// The interval between two lines if stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Prints progress to stderr.
pub(crate) struct Progress {
    /// What is counted, such as `keys deleted`.
    unit: &'static str,

    /// The expected count, if it is known.
    total: Option<u64>,

    started: Instant,

    /// When the last line was printed.
    printed_at: Instant,

    /// The bar, which is hidden if stderr is not a terminal.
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

    /// Shows the count so far, and the size in bytes if there is one.
    pub(crate) fn set(&mut self, count: u64, size: Option<u64>) {
        if !self.bar.is_hidden() {
            self.bar.set_message(self.line(count, size));
            self.bar.set_position(count);
        } else if self.printed_at.elapsed() >= LINE_INTERVAL {
            self.printed_at = Instant::now();
            say(&self.line(count, size));
        }
    }

    /// Removes the bar.
    pub(crate) fn finish(&self) {
        self.bar.finish_and_clear();
    }

    /// Returns a line such as `5000/9000 records, 3.00 MiB, 500/s, ETA 8 s`, without the parts that are unknown.
    fn line(&self, count: u64, size: Option<u64>) -> String {
        // The lower bound avoids a division by zero.
        let elapsed_seconds = self.started.elapsed().as_secs_f64().max(1e-3);
        let rate = count as f64 / elapsed_seconds;

        let total = self.total.map(|total| format!("/{total}")).unwrap_or_default();
        let size = size.map(|size| format!(", {}", bytes(size))).unwrap_or_default();
        let left = match self.total {
            Some(total) if count > 0 => {
                let seconds = total.saturating_sub(count) as f64 / rate;
                format!(", ETA {seconds:.0} s")
            }
            _ => String::new(),
        };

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

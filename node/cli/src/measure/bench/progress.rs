//! Shows the progress of `rondo bench` as a bar on a terminal.
//!
//! The bar is rarely redrawn, because that takes CPU time from the nodes if they run on the same machine.

use std::convert::Infallible;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::generator::RunProgress;

const REDRAW_INTERVAL: Duration = Duration::from_millis(500);

/// The position of a full bar.
const BAR_LENGTH: u64 = 1_000;

const TEMPLATE: &str = "{prefix:8} {bar:30} {percent:>3} %, {msg} requests";

/// Draws the bar until the future is dropped.
pub(crate) async fn draw(label: &'static str, progress: &RunProgress) -> Infallible {
    let bar = bar(label);
    let mut ticks = tokio::time::interval(REDRAW_INTERVAL);

    loop {
        ticks.tick().await;

        // The message comes first, so that `set_position` draws the bar with it.
        bar.set_message(progress.finished_requests().to_string());
        bar.set_position((progress.finished_fraction() * BAR_LENGTH as f64) as u64);
    }
}

/// Creates the bar on stderr. It is hidden if stderr is not a terminal.
fn bar(label: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template(TEMPLATE).expect("the template is valid: a test draws with it");
    ProgressBar::new(BAR_LENGTH).with_style(style).with_prefix(label).with_finish(ProgressFinish::AndClear)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_template_is_valid() {
        bar("measure").set_position(1);
    }
}

//! Shows the progress of a run as a bar on a terminal. It is rarely redrawn, because that takes CPU time from the
//! nodes.

use std::convert::Infallible;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::generator::View;

/// Interval between two updates.
const INTERVAL: Duration = Duration::from_millis(500);
const STEPS: u64 = 1_000;
const TEMPLATE: &str = "{prefix:8} {bar:30} {percent:>3} %, {msg} requests";

/// Draws the bar until the future is dropped.
pub(crate) async fn draw(name: &'static str, view: &View) -> Infallible {
    let bar = bar(name);
    let mut ticks = tokio::time::interval(INTERVAL);
    loop {
        ticks.tick().await;
        // `set_position` draws the bar with the new message.
        bar.set_message(view.done().to_string());
        bar.set_position((view.share() * STEPS as f64) as u64);
    }
}

/// Creates the bar on stderr. It is hidden if stderr is not a terminal.
fn bar(name: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template(TEMPLATE).expect("the template is valid: a test draws with it");
    ProgressBar::new(STEPS).with_style(style).with_prefix(name).with_finish(ProgressFinish::AndClear)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_template_is_valid() {
        bar("measure").set_position(1);
    }
}

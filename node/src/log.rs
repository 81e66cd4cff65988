//! The node's log on stderr. Its last lines stay in memory, where `rondo log` finds them.

mod queue;

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use rondo_config::{LogFormat, LogOptions};
use rondo_http::Log;
use rondo_text::{printable, printable_lines};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::Tee;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, fmt, reload};

/// Number of lines that are kept, and the length of each.
const LINES_MAX: usize = 1_000;
const LINE_BYTES_MAX: usize = 1_024;

/// The lines that wait for stderr.
pub(crate) static STDERR: LazyLock<queue::LineQueue> = LazyLock::new(Default::default);

/// Starts the log. The level was validated with the settings, and can change later.
pub(crate) fn begin(options: &LogOptions) -> io::Result<Log> {
    std::thread::Builder::new().name("log".into()).spawn(|| STDERR.write_to(io::stderr()))?;
    let recent = RecentLines::default();
    // A line of the level `trace` is of use only with the place that wrote it.
    let has_places = options.level.ends_with("trace") || options.level.contains("trace,");
    let (format, kept) = (options.format, recent.clone());
    let writer = move || Escaping { format, to: Tee::new(&*STDERR, kept.clone()) };
    let lines = fmt::layer().with_writer(writer).with_target(false).with_file(has_places);
    let lines = match options.format {
        LogFormat::Text => lines.with_ansi(false).boxed(),
        LogFormat::Json => lines.json().boxed(),
    };
    let (targets, handle) = reload::Layer::new(targets_of(&options.level));
    drop(tracing_subscriber::registry().with(lines.with_filter(targets)).try_init());
    // Reloading fails only if the log was started before.
    let apply = move |level: &str| drop(handle.reload(targets_of(level)));
    Ok(Log::new(&options.level, apply, move || recent.0.lock().iter().cloned().collect()))
}

fn targets_of(level: &str) -> Targets {
    let targets = level.parse().unwrap_or_else(|_| Targets::new());
    // A level for a part of the program leaves the other parts as they are.
    if targets.default_level().is_none() { targets.with_default(Level::INFO) } else { targets }
}

/// Shows control characters as text, so that a key can neither forge a line nor command the reader's terminal.
struct Escaping<W> {
    format: LogFormat,
    to: W,
}

impl<W: Write> Write for Escaping<W> {
    /// The log writes each line with one call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line));
        let shown = match self.format {
            LogFormat::Text => printable(&text),
            LogFormat::Json => printable_lines(&text),
        };
        self.to.write_all(format!("{shown}\n").as_bytes()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[derive(Clone, Default)]
struct RecentLines(Arc<Mutex<VecDeque<String>>>);

impl Write for RecentLines {
    /// The log writes each line with one call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let kept = &line.trim_ascii_end()[..line.trim_ascii_end().len().min(LINE_BYTES_MAX)];
        let mut lines = self.0.lock();
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(String::from_utf8_lossy(kept).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_kept_and_long_ones_are_cut() {
        let mut recent = RecentLines::default();
        (0..=LINES_MAX).for_each(|number| recent.write_all(format!("line {number}\n").as_bytes()).unwrap());
        recent.write_all(&[b'x'; 5_000]).unwrap();
        let lines = recent.0.lock();
        assert_eq!((lines.len(), &*lines[0], lines[LINES_MAX - 1].len()), (LINES_MAX, "line 2", LINE_BYTES_MAX));
    }
}

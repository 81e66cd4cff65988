//! Sets up the node's log when the node starts.
//!
//! `tracing` formats each event as a line. The line has its control characters escaped, and then goes to two places:
//! a queue for stderr, and a buffer of recent lines in memory, which `rondo log` shows.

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

/// How many recent lines are kept in memory.
const LINES_MAX: usize = 1_000;
/// A longer line is truncated in memory, but not on stderr.
const LINE_BYTES_MAX: usize = 1_024;

/// The lines that wait for stderr.
pub(crate) static STDERR: LazyLock<queue::LineQueue> = LazyLock::new(Default::default);

/// Starts the log. Returns the handle through which the HTTP server changes the level and reads the recent lines.
pub(crate) fn begin(options: &LogOptions) -> io::Result<Log> {
    std::thread::Builder::new().name("log".into()).spawn(|| STDERR.write_to(io::stderr()))?;

    let recent = RecentLines::default();
    let recent_for_writer = recent.clone();
    let format = options.format;
    let make_writer = move || EscapingWriter { format, output: Tee::new(&*STDERR, recent_for_writer.clone()) };

    // A line at the level `trace` is useful only with the name of the source file that wrote it.
    let has_trace_level = options.level.ends_with("trace") || options.level.contains("trace,");
    let layer = fmt::layer().with_writer(make_writer).with_target(false).with_file(has_trace_level);
    let layer = match options.format {
        LogFormat::Text => layer.with_ansi(false).boxed(),
        LogFormat::Json => layer.json().boxed(),
    };

    let (filter, filter_handle) = reload::Layer::new(level_filter(&options.level));
    drop(tracing_subscriber::registry().with(layer.with_filter(filter)).try_init());

    // Reloading fails only if the log was started before.
    let set_level = move |level: &str| drop(filter_handle.reload(level_filter(level)));
    let read_recent = move || recent.0.lock().iter().cloned().collect();
    Ok(Log::new(&options.level, set_level, read_recent))
}

/// Parses a level such as `info,rondo_peers=debug`, which has already been validated.
fn level_filter(level: &str) -> Targets {
    let targets = level.parse().unwrap_or_else(|_| Targets::new());

    // If the text only sets levels for some parts of the program, the other parts log at `info`.
    if targets.default_level().is_none() { targets.with_default(Level::INFO) } else { targets }
}

/// Escapes control characters, so that a key in a log line can neither forge a line nor control the reader's terminal.
struct EscapingWriter<W> {
    format: LogFormat,
    output: W,
}

impl<W: Write> Write for EscapingWriter<W> {
    /// `tracing` passes one whole line in each call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let without_newline = line.strip_suffix(b"\n").unwrap_or(line);
        let text = String::from_utf8_lossy(without_newline);
        let shown = match self.format {
            LogFormat::Text => printable(&text),
            // This variant writes escapes such as `\u001b`, which keep the line valid JSON.
            LogFormat::Json => printable_lines(&text),
        };

        self.output.write_all(format!("{shown}\n").as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// The last [`LINES_MAX`] lines of the log, oldest first.
#[derive(Clone, Default)]
struct RecentLines(Arc<Mutex<VecDeque<String>>>);

impl Write for RecentLines {
    /// Each call passes one whole line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let trimmed = line.trim_ascii_end();
        let truncated = &trimmed[..trimmed.len().min(LINE_BYTES_MAX)];

        let mut lines = self.0.lock();
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(String::from_utf8_lossy(truncated).into_owned());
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

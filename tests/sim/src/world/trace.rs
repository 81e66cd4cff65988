//! The events of a run, in order: as a hash to compare two runs, and as text to read one.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use rondo_ring::Random;
use rondo_simulation as simulation;
use tracing::subscriber::DefaultGuard;

use crate::history::At;
use crate::world::facts::Logged;

/// Records every event of a run. Equal runs have equal hashes. The text is kept only on request.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    pub(crate) hash: u64,
    pub(crate) digest: u64,
    pub(crate) events: u64,
    pub(crate) lines: Vec<String>,
    is_readable: bool,
}

impl Trace {
    pub(crate) fn new(is_readable: bool) -> Self {
        Self { is_readable, ..Self::default() }
    }

    /// Records an event at `node`. `number` distinguishes it from other events of its kind.
    pub(crate) fn event(&mut self, at: At, node: usize, kind: &str, number: u64, line: impl FnOnce() -> String) {
        self.note(at, node, number);
        if self.is_readable {
            self.line(at, node, &format!("{kind}: {}", line()));
        }
    }

    /// Adds a message or a response to the digest.
    pub(crate) fn content(&mut self, content: impl Hash) {
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);

        self.digest = Random::nth(self.digest, hasher.finish());
    }

    /// Adds an event to the hash only.
    pub(crate) fn note(&mut self, at: At, node: usize, number: u64) {
        self.events += 1;
        self.hash = [at.as_millis() as u64, node as u64, number].into_iter().fold(self.hash, Random::nth);
    }

    /// Adds a line to the text only.
    pub(crate) fn line(&mut self, at: At, node: usize, line: &str) {
        self.lines.push(format!("{:>7.3} n{node} {}", at.as_secs_f64(), line.trim()));
    }
}

/// Turns what nodes log on this thread into facts, until the result is dropped.
pub(crate) fn collect_logs() -> DefaultGuard {
    let log = tracing_subscriber::fmt().without_time().with_target(false).with_max_level(tracing::Level::DEBUG);
    tracing::subscriber::set_default(log.with_writer(|| LogWriter).finish())
}

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        simulation::tell::<Logged>(|| String::from_utf8_lossy(line).into());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

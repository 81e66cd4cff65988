//! Prepares the data that runs begin with, and makes runs without faults.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use rondo_simulation::Random;
use rondo_tests::{Disk, copy_directory};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::case::{Case, Mode, Stage};
use crate::history::History;
use crate::load::Load;
use crate::record::{Record, records};
use crate::server::{LONG_LOG, Nodes, Site};
use crate::verdict::Problem;

/// Number of the recorded life of a directory. The lives before it prepare the stage.
pub(crate) const WATCHED: usize = 2;

/// A program under test, and a directory for its runs. A lab makes one run at a time.
#[derive(Debug)]
pub struct Lab {
    pub(crate) site: Site,
    /// Seed of the random choices in each case.
    pub(crate) seed: u64,
    /// Directory that keeps the data of runs with problems.
    pub(crate) keep: Option<PathBuf>,
    work: TempDir,
    prepared: BTreeMap<Stage, History>,
}

/// A run without faults.
#[derive(Debug)]
pub struct Recorded {
    /// The writes of its clients.
    pub history: History,
    /// The file calls of each node.
    pub logs: Vec<Vec<Record>>,
}

impl Lab {
    /// Creates a lab for the program at `binary`. The file may be replaced afterwards.
    ///
    /// # Errors
    /// Temporary files cannot be written, or the program cannot be read.
    pub fn new(binary: &Path, seed: u64, keep: Option<PathBuf>) -> io::Result<Self> {
        let work = tempfile::Builder::new().prefix("rondo-iofaults-").tempdir_in(rondo_tests::scratch_directory())?;
        let program = work.path().join("rondo");
        // A build may replace the program during the runs. Another process makes the copy: a child that another thread
        // starts meanwhile would inherit the open file, and Linux runs no program that is open for writing.
        if !Command::new("cp").arg(binary).arg(&program).status()?.success() {
            return Err(io::Error::other(format!("{} cannot be copied", binary.display())));
        }
        let site = Site::new(program, work.path().to_owned())?;
        Ok(Self { site, seed, keep, work, prepared: BTreeMap::new() })
    }

    pub(crate) fn directory(&self, name: &str) -> PathBuf {
        self.work.path().join(name)
    }

    /// The data directories of the current run.
    pub(crate) fn data(&self) -> PathBuf {
        self.directory("data")
    }

    /// The data directories that a stage begins with.
    pub(crate) fn before(&self, stage: Stage) -> PathBuf {
        self.directory(stage.name())
    }

    /// Runs one case. Returns its problems, or `None` if its call never came.
    ///
    /// # Errors
    /// The lab's own files fail, or the program does not run even without a fault.
    pub fn run(&mut self, case: &Case) -> io::Result<Option<Vec<Problem>>> {
        match case.mode {
            Mode::Fault(_) => self.spoil(case),
            Mode::End(end) => self.end(case, end),
        }
    }

    /// Returns random numbers that depend only on the seed and `text`.
    pub(crate) fn random(&self, text: &str) -> Random {
        Random::new(text.bytes().fold(self.seed, |hash, byte| Random::new(hash ^ u64::from(byte)).bits()))
    }

    /// Copies the directories of a stage for a new run. Returns the history of the clients so far.
    pub(crate) fn begin(&mut self, stage: Stage) -> io::Result<History> {
        if !self.prepared.contains_key(&stage) {
            let history = self.prepare(stage)?;
            self.prepared.insert(stage, history);
        }
        renew(&self.data())?;
        copy_directory(&self.before(stage), &self.data());
        Ok(self.prepared[&stage].clone())
    }

    /// Prepares a stage in two lives of its nodes. The first ends in order. The second is killed with more in its log
    /// than memtables may hold.
    fn prepare(&mut self, stage: Stage) -> io::Result<History> {
        let (directory, mut history) = (self.before(stage), History::default());
        fs::create_dir_all(&directory)?;
        if stage == Stage::New {
            return Ok(history);
        }
        for (life, settings, end) in [(0, [].as_slice(), Signal::TERM), (1, LONG_LOG.as_slice(), Signal::KILL)] {
            let mut nodes = Nodes::start(&self.site, &directory, stage.nodes(), &[], settings);
            nodes.wait_ready().map_err(|trouble| io::Error::other(format!("without any fault: {trouble}")))?;
            let result = Load::new(&mut nodes, &history, life).run();
            history.extend(result.history);
            nodes.end(end);
        }
        Ok(history)
    }

    /// Makes a run without faults that ends in order.
    ///
    /// # Errors
    /// The lab's own files fail, or the program does not run.
    pub fn record(&mut self, stage: Stage) -> io::Result<Recorded> {
        let mut history = self.begin(stage)?;
        let disks: Vec<Disk> = (0..stage.nodes()).map(|_| Disk::with_plan("")).collect();
        let mut nodes = Nodes::start(&self.site, &self.data(), stage.nodes(), &disks, &[]);
        nodes.wait_ready().map_err(|trouble| io::Error::other(format!("without any fault: {trouble}")))?;
        let result = Load::new(&mut nodes, &history, WATCHED).run();
        history.extend(result.history);
        if !nodes.end(Signal::TERM) || nodes.ends().any(|(end, _)| !end.success()) {
            return Err(io::Error::other(format!("an unclean end without any fault: {}", nodes.last_words())));
        }
        Ok(Recorded { history, logs: disks.iter().map(|disk| records(&disk.log())).collect::<io::Result<_>>()? })
    }
}

/// Creates an empty directory in the place of an old one.
pub(crate) fn renew(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::create_dir_all(directory),
    }
}

//! Judges what a run has left on disk.

use std::fmt;
use std::io;
use std::path::Path;
use std::time::Duration;

use rondo_tests::copy_directory;
use rustix::process::Signal;

use crate::case::Stage;
use crate::files::SET_ASIDE;
use crate::history::{Content, History, ReadResult};
use crate::lab::{Lab, renew};
use crate::load::INTERVAL_BUCKET;
use crate::remains::End;
use crate::server::{Nodes, StartFailure};

/// Kinds of problems, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// An acknowledged write or delete is gone.
    Lost,
    /// Data was set aside.
    SetAside,
    /// A request or a start takes too long.
    Hang,
    /// The node does not start again.
    NoStart,
    /// The node ended without a clear reason in its log.
    UnclearEnd,
}

/// A problem that a run has shown.
#[derive(Clone, Debug)]
pub struct Problem {
    /// The kind.
    pub kind: Kind,
    /// Number of keys with wrong values.
    pub keys: usize,
    /// The part of the run in which it was found.
    pub when: String,
    /// What was found.
    pub text: String,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 5] = [Self::Lost, Self::SetAside, Self::Hang, Self::NoStart, Self::UnclearEnd];
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Lost => "lost",
            Self::SetAside => "set aside",
            Self::Hang => "hang",
            Self::NoStart => "no start",
            Self::UnclearEnd => "unclear end",
        })
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}: {}", self.kind, self.when, self.text)
    }
}

impl Problem {
    pub(crate) fn new(kind: Kind, when: &str, text: impl Into<String>) -> Self {
        Self { kind, keys: 0, when: when.into(), text: text.into() }
    }
}

/// The end of a run: writes count up to `time`, and `disk` says what was kept.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment<'a> {
    pub(crate) time: Duration,
    pub(crate) disk: End,
    pub(crate) name: &'a str,
}

impl Lab {
    /// Starts the nodes twice without faults. Each time they must have all acknowledged writes, and accept a new one.
    pub(crate) fn judge(
        &self,
        data: &Path,
        stage: Stage,
        history: &History,
        moment: Moment<'_>,
    ) -> io::Result<Vec<Problem>> {
        let state = self.directory("state");
        if self.keep.is_some() {
            renew(&state)?;
            copy_directory(data, &state);
        }
        for start in ["first", "second"] {
            let name = format!("{}, {start} start", moment.name);
            let mut nodes = Nodes::start(&self.site, data, stage.nodes(), &[], &[]);
            let problems = assess_start(&mut nodes, history, Moment { name: &name, ..moment });
            nodes.end(Signal::KILL);
            if !problems.is_empty() {
                self.save(&state, &nodes, &problems)?;
                return Ok(problems);
            }
        }
        Ok(Vec::new())
    }

    fn save(&self, state: &Path, nodes: &Nodes, problems: &[Problem]) -> io::Result<()> {
        let Some(keep) = &self.keep else { return Ok(()) };
        std::fs::create_dir_all(keep)?;
        let to = tempfile::Builder::new().prefix("problem-").disable_cleanup(true).tempdir_in(keep)?;
        copy_directory(state, &to.path().join("data"));
        std::fs::write(to.path().join("log"), nodes.log_text())?;
        let lines: String = problems.iter().map(|problem| format!("{problem}\n")).collect();
        std::fs::write(to.path().join("problems"), lines)
    }
}

fn assess_start(nodes: &mut Nodes, history: &History, moment: Moment<'_>) -> Vec<Problem> {
    let started = nodes.wait_ready();
    let mut problems: Vec<Problem> = set_aside(nodes, moment.name).into_iter().collect();
    match started {
        Err(StartFailure::Late(why)) => problems.push(Problem::new(Kind::Hang, moment.name, why)),
        Err(StartFailure::Ended(why)) => problems.push(Problem::new(Kind::NoStart, moment.name, why)),
        Ok(()) => {
            problems.extend(compare(nodes, history, moment));
            let refusal = nodes.refusal().map(|why| format!("writes are refused: {why}"));
            problems.extend(refusal.map(|why| Problem::new(Kind::Hang, moment.name, why)));
        }
    }
    problems
}

/// Returns a problem if a node has set data aside.
pub(crate) fn set_aside(nodes: &Nodes, when: &str) -> Option<Problem> {
    let directories = std::fs::read_dir(nodes.directory()).into_iter().flatten().flatten();
    let mut names = directories.flat_map(|node| std::fs::read_dir(node.path())).flatten().flatten();
    names.find(|entry| entry.file_name().to_string_lossy().starts_with(SET_ASIDE))?;
    let log = nodes.log_text();
    let reason = log.split_once("reason=").and_then(|(_, rest)| rest.split_once(" aside="));
    Some(Problem::new(Kind::SetAside, when, reason.map_or("no reason in the log", |(reason, _)| reason)))
}

/// Reads all keys and compares them with the history.
pub(crate) fn compare(nodes: &mut Nodes, history: &History, moment: Moment<'_>) -> Option<Problem> {
    // After a power loss, a bucket with durability `interval` may lack its last writes.
    let counts = |key: &&str| moment.disk == End::Killed || !key.starts_with(INTERVAL_BUCKET);
    let keys: Vec<&str> = history.keys().filter(counts).collect();
    let found = match read(nodes, &keys) {
        Ok(found) => found,
        Err(why) => {
            let kind = if nodes.are_alive() { Kind::Hang } else { Kind::UnclearEnd };
            return Some(Problem::new(kind, moment.name, format!("read failed: {why}, {}", nodes.last_words())));
        }
    };
    let count = nodes.count();
    let is_wrong = |(key, found): &(&&str, &ReadResult)| !history.allows(key, found, moment.time, count);
    let wrong: Vec<_> = keys.iter().zip(&found).filter(is_wrong).collect();
    let &(key, found) = wrong.first()?;
    let allowed: Vec<String> = history.may_be(key, moment.time).iter().map(shown).collect();
    let found = match found {
        ReadResult::Refused(status) => status.to_string(),
        ReadResult::Values(values) if values.is_empty() => shown(&None),
        ReadResult::Values(values) => {
            values.iter().map(|value| shown(&Some(value.clone()))).collect::<Vec<_>>().join(" and ")
        }
    };
    let text =
        format!("{} of {} keys are wrong: {key:?} is {found}, not {}", wrong.len(), keys.len(), allowed.join(" or "));
    Some(Problem { keys: wrong.len(), ..Problem::new(Kind::Lost, moment.name, text) })
}

/// Reads keys. The fault may occur at this very read, so keys that are refused are read once more.
fn read(nodes: &mut Nodes, keys: &[&str]) -> Result<Vec<ReadResult>, String> {
    let mut found = nodes.read(keys)?;
    let refused: Vec<usize> = (0..keys.len()).filter(|&at| matches!(found[at], ReadResult::Refused(_))).collect();
    if !refused.is_empty() {
        nodes.wait_for_disks();
        let retried = nodes.read(&refused.iter().map(|&at| keys[at]).collect::<Vec<_>>())?;
        refused.into_iter().zip(retried).for_each(|(at, retried)| found[at] = retried);
    }
    Ok(found)
}

/// Returns a value as text: the tag at its end.
fn shown(content: &Content) -> String {
    let Some(value) = content else { return "nothing".into() };
    let tag = value.iter().rposition(|&byte| byte == b' ').map_or(&value[..], |at| &value[at + 1..]);
    format!("{:?}", String::from_utf8_lossy(&tag[..tag.len().min(16)]))
}

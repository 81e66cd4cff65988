//! The history of a run: the requests and answers of the clients, and the writes that the stores carried out. The
//! checkers judge it together with the final contents of the disks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{Failure, ListAnswer, ReadAnswer, WriteAnswer};
use rondo_storage::Key;
use rondo_storage::versions::{CausalContext, Dot, Object};

use crate::exclusions::Loss;

/// Virtual time since the start of the run.
pub type At = Duration;

/// The unique name of a client's write.
pub type Label = Bytes;

/// One request of a client.
#[derive(Clone, Debug)]
pub struct Op {
    /// Index of the node that received the request.
    pub node: usize,
    /// The contents of the request.
    pub request: ClientRequest,
    /// Time of the request.
    pub began: At,
    /// Deadline for the answer.
    pub deadline: At,
    /// Set if the node was stopped meanwhile. The answer may then come late, but not after this time.
    pub stopped_until: Option<At>,
    /// Time of the first answer.
    pub ended: Option<At>,
    /// Number of answers.
    pub answers: u32,
    /// True if the node died. The request then never gets an answer.
    pub orphaned: bool,
}

/// The contents of a request.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "most are reads and writes, which have similar sizes")]
pub enum ClientRequest {
    /// A write or a delete.
    Write(WriteRecord),
    /// A read.
    Read(ReadRecord),
    /// A listing of the bucket.
    List(ListRecord),
}

/// A write or a delete.
#[derive(Clone, Debug)]
pub struct WriteRecord {
    /// The key to write.
    pub key: Key,
    /// The unique name of the write, which is also its value.
    pub label: Label,
    /// Number of required acknowledgements.
    pub w: u8,
    /// N of the bucket.
    pub n: u8,
    /// True if an acknowledgement means an fsync.
    pub durable: bool,
    /// Time of the request.
    pub began: At,
    /// True for a delete.
    pub deletes: bool,
    /// True if a fallback's acknowledgement counted. Known only from the answer.
    pub sloppy: bool,
    /// True if the write has a condition. A replica that did not answer may have carried it out before another replica
    /// judged the condition.
    pub conditional: bool,
}

/// A read.
#[derive(Clone, Debug)]
pub struct ReadRecord {
    /// The key to read.
    pub key: Key,
    /// Number of required votes.
    pub r: u8,
    /// N of the bucket.
    pub n: u8,
    /// The context of the request. The answer must cover it.
    pub at_least: Option<CausalContext>,
    /// Earlier writes that at least one of any R replicas must have.
    pub must_cover: Vec<(Label, Dot)>,
}

/// A listing.
#[derive(Clone, Debug, Default)]
pub struct ListRecord {
    /// The keys that were asked for.
    pub selection: rondo_storage::store::Selection,
    /// Whether only keys with siblings were asked for.
    pub only_siblings: bool,
    /// The bucket.
    pub bucket: String,
    /// Number of required votes of each partition. With 0, the listing need not know any write.
    pub r: u8,
}

/// A write that a replica carried out in its store.
#[derive(Clone, Debug)]
pub struct Coordinated {
    /// Label of the client's request. A request that was coordinated twice has two entries.
    pub label: Label,
    /// The dot of the version.
    pub dot: Dot,
    /// What the write replaces: what its client had seen, or for a blind write what the replica held.
    pub replaces: CausalContext,
    /// True for a delete.
    pub deletes: bool,
}

/// A write that was acknowledged to its client.
#[derive(Clone, Debug)]
pub struct Acknowledged {
    /// The client's request.
    pub write: WriteRecord,
    /// The dot in the answer.
    pub dot: Dot,
    /// Time of the acknowledgement.
    pub at: At,
}

/// The history of one key.
#[derive(Clone, Debug, Default)]
pub struct KeyHistory {
    /// All write requests, by label.
    pub writes: BTreeMap<Label, WriteRecord>,
    /// Writes that stores carried out, in order.
    pub coordinated: Vec<Coordinated>,
    /// What blind writes replaced beyond what their coordinators held.
    pub overwritten: Vec<(Label, CausalContext)>,
    /// The label of the write that each dot belongs to.
    pub dots: BTreeMap<Dot, Label>,
    /// Everything that any object or context has ever covered.
    pub claimed: CausalContext,
    /// Acknowledged writes, in the order of their answers.
    pub acknowledged: Vec<Acknowledged>,
    /// Writes that were reported to their clients as not applied.
    pub not_applied: BTreeSet<Label>,
    /// The blind PUTs with a strict quorum whose W may be a majority, and whether it certainly is.
    pub overwrites: BTreeMap<Label, bool>,
}

/// The answer to a request.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "each is looked at once and dropped")]
pub enum Answer {
    /// Answer to a write.
    Write(Result<WriteAnswer, Failure>),
    /// Answer to a read.
    Read(Result<ReadAnswer, Failure>),
    /// Answer to a listing.
    List(Result<ListAnswer, Failure>),
}

impl Answer {
    /// The name under which the history counts this answer.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Write(Ok(_)) => "writes acknowledged",
            Self::Write(Err(_)) => "writes failed",
            Self::Read(Ok(_)) => "reads answered",
            Self::Read(Err(_)) => "reads failed",
            Self::List(Ok(_)) => "listings answered",
            Self::List(Err(_)) => "listings failed",
        }
    }
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the invariant.
    pub invariant: &'static str,
    /// Time at which the checker found it.
    pub at: At,
    /// What the checker found.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6} {}: {}", self.at.as_secs_f64(), self.invariant, self.what)
    }
}

/// The history of a whole run.
#[derive(Debug, Default)]
pub struct History {
    /// Requests, by number.
    pub ops: BTreeMap<u64, Op>,
    /// Histories of the keys.
    pub keys: BTreeMap<Key, KeyHistory>,
    /// The faults that have destroyed copies so far.
    pub losses: Vec<Loss>,
    /// True if the run has no faults, so that no request may fail.
    pub is_calm: bool,
    /// True if the run has no faults, and neither the replicas nor their release change.
    pub is_healthy: bool,
    /// Violations found so far.
    pub violations: Vec<Violation>,
    /// Number of events of each kind.
    pub happened: BTreeMap<&'static str, u64>,
}

/// Most violations that are kept for each invariant. One is enough to fail.
const VIOLATIONS_MAX: usize = 8;

impl History {
    /// Counts one event of this kind.
    pub fn count(&mut self, what: &'static str) {
        self.add(what, 1);
    }

    /// Adds to a sum, such as one of bytes.
    pub fn add(&mut self, what: &'static str, amount: usize) {
        *self.happened.entry(what).or_default() += amount as u64;
    }

    /// Returns the number of events of this kind.
    #[must_use]
    pub fn times(&self, what: &str) -> u64 {
        self.happened.get(what).copied().unwrap_or(0)
    }

    /// Records a violation.
    pub fn violated(&mut self, invariant: &'static str, at: At, what: String) {
        let alike = self.violations.iter().filter(|violation| violation.invariant == invariant).count();
        if alike < VIOLATIONS_MAX {
            self.violations.push(Violation { invariant, at, what });
        }
    }

    /// Returns the history of a key.
    pub fn key(&mut self, key: &Key) -> &mut KeyHistory {
        self.keys.entry(key.clone()).or_default()
    }
}

impl KeyHistory {
    /// Returns whether a reader of the object knows of a write: the object covers it, or the write is dead, so that its
    /// row may be gone. A write is dead if it is a delete, or if a known write has replaced it. If a
    /// request was coordinated twice, one of its dots is enough.
    #[must_use]
    pub fn is_known(&self, object: &Object, dot: Dot) -> bool {
        let (mut known_by, mut seen) = (vec![dot], BTreeSet::new());
        while let Some(dot) = known_by.pop() {
            let is_dead = |label: &Label| self.writes.get(label).is_some_and(|write| write.deletes);
            if object.context.contains(dot) || self.dots.get(&dot).is_some_and(is_dead) {
                return true;
            }
            if seen.insert(dot) {
                let label = self.dots.get(&dot);
                let overwrites =
                    |label: &Label| self.overwritten.iter().any(|(by, replaced)| by == label && replaced.contains(dot));
                let is_by =
                    |by: &&Coordinated| by.replaces.contains(dot) || Some(&by.label) == label || overwrites(&by.label);
                known_by.extend(self.coordinated.iter().filter(is_by).map(|by| by.dot));
            }
        }
        false
    }

    /// Returns whether any write has replaced this version.
    #[must_use]
    pub fn is_replaced(&self, dot: Dot) -> bool {
        self.coordinated.iter().any(|by| by.dot != dot && by.replaces.contains(dot))
            || self.overwritten.iter().any(|(by, replaced)| self.dots.get(&dot) != Some(by) && replaced.contains(dot))
    }

    /// Returns the labels of an object's versions.
    pub fn labels(&self, object: &Object) -> impl Iterator<Item = &Label> {
        object.siblings.iter().filter_map(|sibling| self.dots.get(&sibling.dot))
    }

    /// Returns all coordinations of one request.
    pub fn coordinations<'a>(&'a self, label: &'a Label) -> impl Iterator<Item = &'a Coordinated> {
        self.coordinated.iter().filter(move |one| one.label == *label)
    }
}

//! What clients asked of one key, and what they were told.

use std::fmt::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};

use crate::Violation;

/// The time since the clients began.
pub type Time = Duration;

/// The end of a call whose outcome is unknown.
pub const NEVER: Time = Duration::from_secs(u32::MAX as u64);

/// The most calls in a transcript.
const TRANSCRIPT_CALLS_MAX: usize = 128;

/// What a bucket does with concurrent writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It keeps them all.
    Siblings,
    /// It shows the last one.
    Lww,
    /// It merges them field by field.
    Merge,
    /// It puts them in one order.
    Linearizable,
}

/// The properties of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// Its `conflict` or `mode`.
    pub kind: Kind,
    /// Its `ttl`.
    pub ttl: Option<Duration>,
    /// Whether its `quorum` is sloppy.
    pub is_sloppy: bool,
    /// Whether its keys have groups.
    pub is_grouped: bool,
}

impl Bucket {
    /// A strict bucket without a `ttl`.
    pub fn of(kind: Kind) -> Self {
        Self { kind, ttl: None, is_sloppy: false, is_grouped: false }
    }

    /// Each kind by itself, with a `ttl`, and with a sloppy quorum if it can have one.
    pub fn all() -> Vec<Self> {
        let plain = [Kind::Siblings, Kind::Lww, Kind::Merge, Kind::Linearizable].map(Self::of);
        let expiring = plain.map(|bucket| Self { ttl: Some(Duration::from_secs(6)), ..bucket });
        let sloppy = plain[..3].iter().map(|&bucket| Self { is_sloppy: true, ..bucket });
        plain.into_iter().chain(expiring).chain(sloppy).collect()
    }

    /// A name that says what the bucket is.
    pub fn name(self) -> String {
        let (ttl, sloppy) = (self.ttl.map_or("", |_| "-ttl"), if self.is_sloppy { "-sloppy" } else { "" });
        format!("{:?}{ttl}{sloppy}{}", self.kind, if self.is_grouped { "~grouped" } else { "" }).to_lowercase()
    }

    /// The group of the key with this number. There are few, so that keys share them.
    pub(crate) fn group_of(self, number: usize) -> Option<String> {
        self.is_grouped.then(|| format!("g{}", number % 3))
    }

    /// The key with this number.
    pub(crate) fn key(self, number: usize) -> String {
        self.group_of(number).map_or_else(|| format!("k{number}"), |group| format!("{group}/k{number}"))
    }

    /// The body of the request that creates the bucket.
    pub fn properties(self) -> Value {
        let (ttl, quorum) = (self.ttl.map(|ttl| ttl.as_secs()), if self.is_sloppy { "sloppy" } else { "strict" });
        match self.kind {
            Kind::Linearizable => json!({ "mode": "linearizable", "ttl": ttl }),
            kind => json!({ "conflict": format!("{kind:?}").to_lowercase(), "quorum": quorum, "ttl": ttl }),
        }
    }
}

/// What a request does.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Operation {
    /// Reads all versions.
    #[default]
    Get,
    /// Stores a value.
    Put(Value),
    /// Applies a JSON Merge Patch.
    Patch(Value),
    /// Applies the operations of a JSON Patch, in a linearizable bucket. Their paths lead through objects only.
    JsonPatch(Vec<Value>),
    /// Adds to the number at a JSON Pointer.
    Add(String, i64),
    /// A PATCH without a body, which sets only the TTL.
    Refresh,
    /// Removes the value.
    Delete,
}

/// The condition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// `If-None-Match: *`
    Absent,
    /// `If-Match: *`
    Present,
    /// `If-Match` with the ETag in the answer to this call.
    Matches(usize),
}

/// R or W.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Quorum {
    /// One node.
    One,
    /// The default.
    #[default]
    Majority,
    /// All replicas.
    All,
    /// A majority in the client's region.
    Local,
    /// A majority in each region.
    Each,
}

/// A request, however often it is sent.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// What it does.
    pub operation: Operation,
    /// The earlier call whose context it has.
    pub context: Option<usize>,
    /// Its condition.
    pub condition: Option<Condition>,
    /// Its `ttl`.
    pub ttl: Option<Duration>,
    /// Its `keep_ttl`.
    pub keeps_ttl: bool,
    /// The `min` of an addition in a linearizable bucket.
    pub min: Option<i64>,
    /// Its `max`.
    pub max: Option<i64>,
    /// Its R or W.
    pub quorum: Quorum,
    /// Whether it has an `Idempotency-Key`.
    pub has_key: bool,
    /// Whether it is sent as the line of a batch.
    pub is_batched: bool,
}

/// One version in the answer to a read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Version {
    /// Its value.
    pub value: Value,
    /// When it expires.
    pub expires: Option<Time>,
    /// The concurrent values that a document does not show, each with its JSON Pointer.
    pub conflicts: Vec<(String, Value)>,
}

/// What a client was told.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Answer {
    /// The versions of the key. There is none after a 404.
    Read(Vec<Version>),
    /// The write has succeeded. An increment returns the sum.
    Written(Option<i64>),
    /// The state of the key does not allow the write. This is the name of the problem.
    Refused(String),
    /// The request has failed without any effect.
    NotApplied,
    /// The request may have had an effect, or may yet have one.
    #[default]
    Unknown,
    /// A response that no valid request may get.
    Unexpected(String),
}

/// A request with all its attempts, and the last answer.
#[derive(Clone, Debug, Default)]
pub struct Call {
    /// The number of the client.
    pub client: usize,
    /// The region of the nodes that it asks.
    pub region: usize,
    /// What it asked.
    pub request: Request,
    /// When the first attempt was sent.
    pub began: Time,
    /// When the last one was answered, or [`NEVER`].
    pub ended: Time,
    /// That answer.
    pub answer: Answer,
    /// Whether a fallback may have counted for it.
    pub is_sloppy: bool,
    /// Its `Rondo-Context`.
    pub context: Option<String>,
    /// Its ETag.
    pub etag: Option<String>,
    /// Its place in a batch of several lines, which all begin at the same time.
    pub line: Option<usize>,
    /// The nodes that were asked, in order.
    pub nodes: Vec<usize>,
    /// Whether the first one has served it, and the client has lost that answer on purpose.
    pub is_first_answer_lost: bool,
    /// For a read of a cluster that has healed and come to rest: the number of its [survey](crate::Clients::survey).
    pub survey: Option<usize>,
}

impl Call {
    pub(crate) fn is_given_up(&self) -> bool {
        self.answer == Answer::Unknown && self.request.operation != Operation::Get
    }

    pub(crate) fn is_acknowledged(&self) -> bool {
        matches!(self.answer, Answer::Written(_))
    }

    pub(crate) fn may_have_written(&self) -> bool {
        self.is_acknowledged() || self.is_given_up()
    }

    /// Whether a majority of the replicas has answered, at least in the client's region.
    pub(crate) fn has_majority(&self) -> bool {
        let has_succeeded = matches!(self.answer, Answer::Read(_) | Answer::Written(_));
        has_succeeded && self.request.quorum != Quorum::One && !self.is_sloppy
    }

    /// Whether a later call has heard from one of the replicas that have answered this one.
    fn meets(&self, later: &Self) -> bool {
        let overlaps = match (self.request.quorum, later.request.quorum) {
            (Quorum::Local, Quorum::Local | Quorum::Each) => self.region == later.region,
            // A write may act on what a majority has told it before.
            (Quorum::Local, Quorum::All) => later.request.operation == Operation::Get,
            (Quorum::Local, _) | (Quorum::Majority, Quorum::Local) => false,
            _ => true,
        };
        overlaps && self.has_majority() && later.has_majority()
    }

    /// Whether it is a write that may be gone if this region is lost.
    pub(crate) fn depends_on(&self, region: usize) -> bool {
        let is_safe = self.has_majority() && (self.request.quorum != Quorum::Local || self.region != region);
        self.may_have_written() && !is_safe
    }

    /// Whether this call had succeeded when the other one began, at a node that the other one cannot have missed.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        (self.ended < other.began || self.is_line_before(other))
            && (self.meets(other) || self.is_acknowledged() && other.survey.is_some())
    }

    /// Whether both calls are lines of one batch, and this one comes first.
    pub(crate) fn is_line_before(&self, other: &Self) -> bool {
        self.line.is_some() && self.line < other.line && (self.client, self.began) == (other.client, other.began)
    }

    pub(crate) fn versions(&self) -> &[Version] {
        if let Answer::Read(versions) = &self.answer { versions } else { &[] }
    }
}

/// How a key is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// One client waits for each answer, uses strict majorities, and stays in its region.
    Alone,
    /// Several clients send any requests.
    Shared,
    /// Several clients read it and add 1 to it, thousands of times.
    Counter,
}

/// The calls on one key, in the order of their beginnings.
#[derive(Clone, Debug)]
pub struct KeyHistory {
    /// The key's bucket.
    pub bucket: Bucket,
    /// The key.
    pub key: String,
    /// How it is used.
    pub usage: Usage,
    /// The calls. Only a counter may have more than 128.
    pub calls: Vec<Call>,
}

impl KeyHistory {
    /// The history as the clients knew it at this time.
    pub fn until(&self, end: Time) -> Self {
        let mut known = self.clone();
        known.calls.retain(|call| call.began < end);
        for call in known.calls.iter_mut().filter(|call| call.ended > end) {
            (call.answer, call.ended, call.survey) = (Answer::Unknown, NEVER, None);
        }
        known
    }

    /// Whether any value of the key has had a TTL.
    pub fn has_ttls(&self) -> bool {
        self.bucket.ttl.is_some() || self.calls.iter().any(|call| call.request.ttl.is_some())
    }

    /// Describes a violation, with one line for each call that had begun by then.
    pub fn transcript(&self, violation: &Violation) -> String {
        let mut text = format!("{}/{} ({:?}): {violation}", self.bucket.name(), self.key, self.usage);
        let count = self.calls.partition_point(|call| call.began <= self.calls[violation.call].ended);
        for (index, call) in self.calls[..count].iter().enumerate().skip(count.saturating_sub(TRANSCRIPT_CALLS_MAX)) {
            let mark = if index == violation.call { "=>" } else { "  " };
            write!(text, "\n  {mark} #{index:<2} {call}").expect("a string takes any text");
        }
        text
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, request, answer, nodes, .. } = self;
        let ended = if self.ended == NEVER { String::new() } else { format!("{:.3}", self.ended.as_secs_f64()) };
        let who = self.survey.map_or_else(|| format!("client {client}"), |survey| format!("survey {survey}"));
        let who = if self.region > 0 { format!("{who} in region {}", self.region) } else { who };
        let sloppy = if self.is_sloppy { " (sloppy)" } else { "" };
        write!(f, "{:.3}..{ended} {who} at {nodes:?}: {request} -> {answer}{sloppy}", self.began.as_secs_f64())
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.operation {
            Operation::Get => write!(f, "GET"),
            Operation::Put(value) => write!(f, "PUT {value}"),
            Operation::Patch(patch) => write!(f, "PATCH {patch}"),
            Operation::JsonPatch(steps) => write!(f, "JSON PATCH {}", json!(steps)),
            Operation::Add(field, amount) => write!(f, "ADD {amount} to {field:?}"),
            Operation::Refresh => write!(f, "REFRESH"),
            Operation::Delete => write!(f, "DELETE"),
        }?;
        let options = [
            self.context.map(|call| format!("context of #{call}")),
            self.condition.map(|condition| format!("if {condition:?}")),
            self.ttl.map(|ttl| format!("ttl {ttl:?}")),
            self.min.map(|min| format!("min {min}")),
            self.max.map(|max| format!("max {max}")),
            self.keeps_ttl.then(|| "keep_ttl".into()),
            (self.quorum != Quorum::Majority).then(|| format!("{:?}", self.quorum)),
            self.has_key.then(|| "keyed".into()),
            self.is_batched.then(|| "batched".into()),
        ];
        options.iter().flatten().try_for_each(|option| write!(f, ", {option}"))
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(versions) if versions.is_empty() => write!(f, "no value"),
            Self::Read(versions) => f.write_str(&Vec::from_iter(versions.iter().map(Version::to_string)).join(" | ")),
            Self::Written(None) => write!(f, "done"),
            Self::Written(Some(sum)) => write!(f, "sum {sum}"),
            Self::Refused(text) | Self::Unexpected(text) => f.write_str(text),
            Self::NotApplied => write!(f, "not applied"),
            Self::Unknown => write!(f, "unknown"),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.value)?;
        self.conflicts.iter().try_for_each(|(pointer, value)| write!(f, " or {pointer}={value}"))?;
        self.expires.map_or(Ok(()), |expires| write!(f, " until {:.3}", expires.as_secs_f64()))
    }
}

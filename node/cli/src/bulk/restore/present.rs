//! What the cluster has under a key now.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, StatusCode};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use rondo_client::{Answer, Request};
use rondo_coordinator::ConsistencyLevel;
use rondo_lines::content_type;
use rondo_storage::versions::{ActorId, Dot, ETag, Metadata, Sibling};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::bulk::nodes::Nodes;
use crate::terminal::failure::Failure;

/// The state of a key, as a read has shown it.
#[derive(Debug, Default)]
pub(super) struct Present {
    /// Its values. Their dots mean nothing, and the time of a single one is rounded down to a second.
    pub(super) versions: Vec<Sibling>,
    /// `None` if it has no value.
    pub(super) etag: Option<String>,
    pub(super) context: String,
    pub(super) last_write: LastWrite,
}

/// When a key was last written or deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LastWrite {
    /// In µs since 1970, by the clock of the node that coordinated the write.
    At(u64),
    /// The cluster has no trace of the key: it never had it, or has reaped its tombstone.
    Unknown,
    /// The node tells only an administrator who restores, and only from release 0.5.0 on.
    #[default]
    NotTold,
}

/// The body of a 409.
#[derive(Deserialize)]
struct Siblings {
    siblings: Vec<Listed>,
}

#[derive(Deserialize)]
struct Listed {
    #[serde(default, deserialize_with = "also_null")]
    value: Option<Box<RawValue>>,
    text: Option<String>,
    base64: Option<String>,
    content_type: String,
    #[serde(default)]
    content_encoding: String,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    modified: String,
    expires: Option<String>,
}

impl Present {
    /// Reads a key. `r` is `None` in a linearizable bucket. The inner error says why the nodes do not show the key.
    pub(super) async fn read(
        nodes: &Nodes<'_>,
        (bucket, key): (&str, &str),
        r: Option<ConsistencyLevel>,
    ) -> Result<Result<Self, String>, Failure> {
        let request =
            Request::object(Method::GET, bucket, key).optional("Rondo-R", r.map(|r| r.to_string()).as_deref());
        let answer = nodes.send(&request).await?;
        Ok(Self::of(&answer).ok_or_else(|| answer.error().to_string()))
    }

    fn of(answer: &Answer) -> Option<Self> {
        let versions = match answer.status {
            StatusCode::OK => vec![only_version(answer)],
            StatusCode::CONFLICT => {
                answer.json::<Siblings>().ok()?.siblings.into_iter().map(Listed::version).collect::<Option<_>>()?
            }
            StatusCode::NOT_FOUND => Vec::new(),
            _ => return None,
        };
        let last_write = match answer.header("Rondo-Written") {
            Some(time) => parse_us(time).map_or(LastWrite::Unknown, LastWrite::At),
            None => LastWrite::NotTold,
        };
        let etag = if versions.is_empty() { None } else { Some(answer.etag()?.to_owned()) };
        Some(Self { versions, etag, context: answer.header("Rondo-Context")?.into(), last_write })
    }

    /// Whether the key has these values, with their types and metadata. Their times of expiry may differ.
    pub(super) fn equals(&self, saved: &[Sibling]) -> bool {
        // A list of siblings lacks the white space around JSON, but its ETag shows whether it is the saved one.
        let is_same_set = || ETag::of(saved.iter().map(Sibling::name)).map(|etag| etag.to_string()) == self.etag;
        let content = |versions: &[Sibling]| {
            let one = |Sibling { value, metadata, .. }: &Sibling| {
                (value.clone(), content_type(metadata), BTreeSet::from_iter(metadata.user.clone()))
            };
            BTreeSet::from_iter(versions.iter().map(one))
        };
        saved.len() == self.versions.len()
            && (saved.len() > 1 && is_same_set() || content(saved) == content(&self.versions))
    }
}

/// A time in µs since 1970.
pub(super) fn micros(time: Timestamp) -> u64 {
    time.as_microsecond().try_into().unwrap_or_default()
}

/// Reads a time of RFC 3339, in µs since 1970.
pub(super) fn parse_us(text: &str) -> Option<u64> {
    text.parse().ok().map(micros)
}

/// Reads a header with a date of HTTP.
pub(super) fn date(answer: &Answer, name: &str) -> Option<Timestamp> {
    DateTimeParser::new().parse_timestamp(answer.header(name)?).ok()
}

fn only_version(answer: &Answer) -> Sibling {
    let copy = Bytes::copy_from_slice;
    let header = |name| answer.headers.get(name).map(|value| copy(value.as_bytes())).unwrap_or_default();
    let user = answer.headers.iter().filter_map(|(name, value)| {
        Some((copy(name.as_str().strip_prefix("rondo-meta-")?.as_bytes()), copy(value.as_bytes())))
    });
    let metadata = Metadata {
        content_type: header("Content-Type"),
        content_encoding: header("Content-Encoding"),
        user: user.collect(),
        modified_us: date(answer, "Last-Modified").map_or(u64::MAX, micros),
        expires_us: answer.header("Rondo-Expires").and_then(parse_us).unwrap_or_default(),
        ..Metadata::default()
    };
    version(answer.body.clone(), metadata)
}

impl Listed {
    fn version(self) -> Option<Sibling> {
        let text = self.value.map(|json| json.get().to_owned()).or(self.text);
        let value = text.map(String::into_bytes).or_else(|| STANDARD.decode(self.base64?).ok())?;
        let metadata = Metadata {
            content_type: self.content_type.into(),
            content_encoding: self.content_encoding.into(),
            user: self.metadata.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
            modified_us: parse_us(&self.modified)?,
            expires_us: self.expires.as_deref().and_then(parse_us).unwrap_or_default(),
            ..Metadata::default()
        };
        Some(version(value.into(), metadata))
    }
}

pub(super) fn version(value: Bytes, metadata: Metadata) -> Sibling {
    Sibling { dot: Dot { actor: ActorId(0), counter: 1 }, value: Some(value), metadata }
}

/// `null` is a value like any other.
fn also_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

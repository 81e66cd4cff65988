//! Reads the current state of a key from the cluster, so that a restore can compare it with the state in the backup.
//!
//! The read is an ordinary GET: a 200 has one value, a 409 several siblings, and a 404 none. The response is converted
//! to the type that a backup uses for any version of a key, [`Sibling`].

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

use crate::bulk::nodes::BulkClient;
use crate::terminal::failure::Failure;

/// The state of a key in the cluster, as a GET has shown it.
#[derive(Debug, Default)]
pub(super) struct CurrentKey {
    /// The key's values, with placeholders for their dots (write ids). A single value has its time from the header
    /// `Last-Modified`, which is rounded down to a second.
    pub(super) versions: Vec<Sibling>,

    /// `None` if the key has no value.
    pub(super) etag: Option<String>,

    /// The token from `Rondo-Context`, which a 404 has too.
    pub(super) context: String,
    pub(super) last_write: LastWrite,
}

/// The state of a key, or the error with which a node has rejected the GET.
pub(super) type ReadResult = Result<CurrentKey, String>;

/// When a key was last written or deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LastWrite {
    /// In µs since 1970, by the clock of the node that coordinated the write.
    At(u64),

    /// The cluster has no trace of the key: it never had it, or has reaped its tombstone.
    Unknown,

    /// The response does not say. Nodes report the time only to a restore with the scope `admin`, and only from
    /// release 0.5.0 on.
    #[default]
    NotReported,
}

/// The body of a 409, with which a node responds to a GET of a key that has siblings.
#[derive(Deserialize)]
struct SiblingsBody {
    siblings: Vec<SiblingJson>,
}

/// One sibling in a 409. Its value is in one of `value`, `text` and `base64`.
#[derive(Deserialize)]
struct SiblingJson {
    #[serde(default, deserialize_with = "some_even_if_null")]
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

impl CurrentKey {
    /// Reads a key. `r` is the read quorum, and `None` in a linearizable bucket.
    ///
    /// The outer error means that no node gave a final response. The inner one means that a node rejected this GET.
    pub(super) async fn read(
        nodes: &BulkClient<'_>,
        bucket: &str,
        key: &str,
        r: Option<ConsistencyLevel>,
    ) -> Result<ReadResult, Failure> {
        let r = r.map(|r| r.to_string());
        let request = Request::object(Method::GET, bucket, key).optional("Rondo-R", r.as_deref());

        let response = nodes.send(&request).await?;
        Ok(Self::from_response(&response).ok_or_else(|| response.error().to_string()))
    }

    /// Returns `None` for any status but 200, 404 and 409, and for a response that lacks a required part.
    fn from_response(response: &Answer) -> Option<Self> {
        let versions = match response.status {
            StatusCode::OK => vec![single_version(response)],
            StatusCode::CONFLICT => {
                let body: SiblingsBody = response.json().ok()?;
                body.siblings.into_iter().map(SiblingJson::into_version).collect::<Option<_>>()?
            }
            StatusCode::NOT_FOUND => Vec::new(),
            _ => return None,
        };

        let last_write = match response.header("Rondo-Written") {
            // For a key of which the cluster has no trace, the header is present but is not a time.
            Some(time) => parse_us(time).map_or(LastWrite::Unknown, LastWrite::At),
            None => LastWrite::NotReported,
        };
        let etag = if versions.is_empty() { None } else { Some(response.etag()?.to_owned()) };
        let context = response.header("Rondo-Context")?.into();

        Some(Self { versions, etag, context, last_write })
    }

    /// Whether the key has the saved values, with their content types and metadata. Their expiry times may differ.
    pub(super) fn equals(&self, saved: &[Sibling]) -> bool {
        if saved.len() != self.versions.len() {
            return false;
        }

        // A 409 drops the white space around JSON values, so their bytes can differ from the saved ones. But the
        // cluster computes an ETag from the siblings' dots, and the backup has the real dots (`Sibling::name`). So an
        // equal ETag proves that the key still has the saved siblings.
        if saved.len() > 1 {
            let saved_etag = ETag::of(saved.iter().map(Sibling::name)).map(|etag| etag.to_string());
            if saved_etag == self.etag {
                return true;
            }
        }

        let saved_contents: BTreeSet<_> = saved.iter().map(content_of).collect();
        let current_contents: BTreeSet<_> = self.versions.iter().map(content_of).collect();
        saved_contents == current_contents
    }
}

/// The parts of a version that [`CurrentKey::equals`] compares.
fn content_of(version: &Sibling) -> impl Ord {
    let user_metadata = BTreeSet::from_iter(version.metadata.user.clone());
    (version.value.clone(), content_type(&version.metadata), user_metadata)
}

/// Converts a time to µs since 1970. An earlier time becomes 0.
pub(super) fn micros(time: Timestamp) -> u64 {
    time.as_microsecond().try_into().unwrap_or_default()
}

/// Parses an RFC 3339 time, and returns it in µs since 1970.
pub(super) fn parse_us(text: &str) -> Option<u64> {
    text.parse().ok().map(micros)
}

/// Parses a header that has an HTTP date.
pub(super) fn date_header(response: &Answer, name: &str) -> Option<Timestamp> {
    let text = response.header(name)?;
    DateTimeParser::new().parse_timestamp(text).ok()
}

/// The version in a 200, which has the value in its body and the metadata in its headers.
fn single_version(response: &Answer) -> Sibling {
    let copy = Bytes::copy_from_slice;
    let header = |name| response.headers.get(name).map(|value| copy(value.as_bytes())).unwrap_or_default();

    let user = response.headers.iter().filter_map(|(name, value)| {
        let name = name.as_str().strip_prefix("rondo-meta-")?;
        Some((copy(name.as_bytes()), copy(value.as_bytes())))
    });

    let metadata = Metadata {
        content_type: header("Content-Type"),
        content_encoding: header("Content-Encoding"),
        user: user.collect(),
        // Without the header, the value counts as newer than any saved one.
        modified_us: date_header(response, "Last-Modified").map_or(u64::MAX, micros),
        // 0 means that the value never expires.
        expires_us: response.header("Rondo-Expires").and_then(parse_us).unwrap_or_default(),
        ..Metadata::default()
    };
    version(response.body.clone(), metadata)
}

impl SiblingJson {
    fn into_version(self) -> Option<Sibling> {
        let value = if let Some(json) = self.value {
            json.get().as_bytes().to_vec()
        } else if let Some(text) = self.text {
            text.into_bytes()
        } else {
            STANDARD.decode(self.base64?).ok()?
        };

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

/// Builds a version with a placeholder for its dot.
pub(super) fn version(value: Bytes, metadata: Metadata) -> Sibling {
    Sibling { dot: Dot { actor: ActorId(0), counter: 1 }, value: Some(value), metadata }
}

/// Serde would read `null` as `None`, but it is a JSON value like any other.
fn some_even_if_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

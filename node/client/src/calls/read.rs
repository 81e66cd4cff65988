//! Runs `Client::get`, which reads one key: its values, including all siblings, or only its metadata.
//!
//! A node responds with 409 if the key has several siblings. The client then fetches each with a request of its own.

use std::fmt::Display;

use http::{Method, StatusCode};
use jiff::Timestamp;
use serde::Deserialize;
use tokio::time::sleep;

use super::keys::is_absence;
use super::keys::kinds::Get;
use crate::attempts::JitteredBackoff;
use crate::{Answer, Call, Client, Entry, Error, ErrorKind, Request, Result, Value, Version};

/// The most reads for one call. A read starts over if a sibling is replaced before it is fetched.
const READS_MAX: usize = 20;

/// The metadata of a key. All fields but `version` are `None` unless the key has exactly one value.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Head {
    /// The version. It has an ETag if the key has any value.
    pub version: Version,

    /// The size of the value in bytes.
    pub bytes: Option<u64>,

    /// When the value was written, to the second.
    pub modified: Option<Timestamp>,

    /// The media type, metadata and expiry time of the value. Its `data` is empty.
    pub value: Option<Value>,
}

impl AsRef<Version> for Head {
    fn as_ref(&self) -> &Version {
        &self.version
    }
}

impl Call<Get> {
    /// Sets how many replicas must respond: a number, or a word such as `"all"`.
    pub fn r(self, replicas: impl Display) -> Self {
        self.set(|operation| operation.r = Some(replicas.to_string()))
    }

    /// Returns nothing older than what an earlier call on this key has seen.
    pub fn not_before(self, seen: &impl AsRef<Version>) -> Self {
        self.set(|operation| operation.context.clone_from(&seen.as_ref().context))
    }

    /// Returns `known`, the entry of an earlier read, if the key still has the same ETag. The node then does not send
    /// the values again.
    pub fn if_changed(self, known: &Entry) -> Self {
        let has_values = !known.values.is_empty();
        self.set(|operation| operation.known = has_values.then(|| known.clone()))
    }

    /// Reads a document as `{"value":…,"conflicts":{…}}`, which includes the concurrent values that a plain read hides.
    pub fn conflicts(self) -> Self {
        self.set(|operation| operation.wants_conflicts = true)
    }

    /// Reads the key's version and metadata, without its data.
    pub async fn head(self) -> Result<Head> {
        let mut request = self.operation?.request_without_value();
        request.method = Method::HEAD;
        let answer = self.client.send(&request).await?;

        // The key has no value, or several. Without a version, such a status is an error, for example from a proxy.
        if matches!(answer.status, StatusCode::NOT_FOUND | StatusCode::CONFLICT)
            && let Ok(version) = Version::of_answer(&answer)
        {
            return Ok(Head { version, ..Head::default() });
        }

        let answer = answer.successful()?;
        Ok(Head {
            version: Version::of_answer(&answer)?,
            bytes: answer.header("Content-Length").and_then(|text| text.parse().ok()),
            modified: answer.header("Last-Modified").and_then(parse_date),
            value: Some(Value::of_answer(&answer)?),
        })
    }

    pub(super) async fn read(self) -> Result<Entry> {
        let operation = self.operation?;
        let request = operation.request_without_value();

        let known_etag = operation.known.as_ref().and_then(|known| known.version.etag.as_ref());
        let quoted_etag = known_etag.map(|etag| format!("\"{etag}\""));
        let conditional_request = request.clone().optional("If-None-Match", quoted_etag.as_deref());

        let wants_whole_values = operation.field.is_none() && !operation.wants_conflicts;
        let mut backoff = JitteredBackoff::default();

        for _ in 0..READS_MAX {
            let answer = self.client.send(&conditional_request).await?;

            if answer.status == StatusCode::NOT_MODIFIED
                && let Some(known) = &operation.known
            {
                return Ok(known.clone());
            }

            let values = match answer.clone().successful() {
                Ok(answer) => Some(vec![Value::of_answer(&answer)?]),
                Err(error) if is_absence(&error) => Some(Vec::new()),
                Err(error) if error.kind() == ErrorKind::Conflict && wants_whole_values => {
                    read_siblings(&self.client, &request, &answer).await?
                }
                Err(error) => return Err(error),
            };

            if let Some(values) = values {
                return Ok(Entry { version: Version::of_answer(&answer)?, values });
            }

            // A sibling was replaced meanwhile. Start over.
            sleep(backoff.next_pause()).await;
        }

        Err(Error::new(ErrorKind::Unavailable, "the values of the key change faster than they can be read"))
    }
}

fn parse_date(text: &str) -> Option<Timestamp> {
    let time = httpdate::parse_http_date(text).ok()?;
    time.try_into().ok()
}

/// Fetches each sibling that a 409 response lists, because that response does not keep the exact bytes of JSON values.
/// Returns `None` if one of them is gone by now.
async fn read_siblings(client: &Client, request: &Request, conflict: &Answer) -> Result<Option<Vec<Value>>> {
    /// The response, or one of its siblings, with only the ETags. The values are skipped, because their JSON may be too
    /// deeply nested or too precise to be parsed.
    #[derive(Deserialize)]
    struct Named {
        #[serde(default)]
        etag: String,
        #[serde(default)]
        siblings: Vec<Named>,
    }

    let mut values = Vec::new();

    for sibling in conflict.json::<Named>()?.siblings {
        let request = request.clone().query("sibling", Some(&sibling.etag));

        match client.send(&request).await?.successful() {
            Ok(answer) => values.push(Value::of_answer(&answer)?),
            Err(error) if is_absence(&error) || error.problem_name() == Some("no-such-version") => return Ok(None),
            Err(error) => return Err(error),
        }
    }

    Ok(Some(values))
}

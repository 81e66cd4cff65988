//! Reads of one key.

use std::fmt::Display;

use http::{Method, StatusCode};
use jiff::Timestamp;
use serde::Deserialize;
use tokio::time::sleep;

use super::keys::is_absence;
use super::keys::kinds::Get;
use crate::attempts::Pauses;
use crate::{Answer, Call, Client, Entry, Error, ErrorKind, Request, Result, Value, Version};

/// How often a read begins again because a sibling was replaced meanwhile.
const READS_MAX: usize = 20;

/// What a key has, without its data. All but the version is `None` unless the key has exactly one value.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Head {
    /// The version. It has an ETag if the key has any value.
    pub version: Version,
    /// The size of the value.
    pub bytes: Option<u64>,
    /// When the value was written, to the second.
    pub modified: Option<Timestamp>,
    /// The value with empty `data`.
    pub value: Option<Value>,
}

impl AsRef<Version> for Head {
    fn as_ref(&self) -> &Version {
        &self.version
    }
}

impl Call<Get> {
    /// Sets how many replicas must answer: a number, or a word such as `"all"`.
    pub fn r(self, replicas: impl Display) -> Self {
        self.set(|operation| operation.r = Some(replicas.to_string()))
    }

    /// Returns nothing older than what an earlier call on this key has seen.
    pub fn not_before(self, seen: &impl AsRef<Version>) -> Self {
        self.set(|operation| operation.context.clone_from(&seen.as_ref().context))
    }

    /// Returns this entry of an earlier read if the key still has its ETag, so that the values are not sent again.
    pub fn if_changed(self, known: &Entry) -> Self {
        self.set(|operation| operation.known = Some(known.clone()).filter(|known| !known.values.is_empty()))
    }

    /// Reads a document as `{"value":…,"conflicts":{…}}`, with the concurrent values that it does not show.
    pub fn conflicts(self) -> Self {
        self.set(|operation| operation.wants_conflicts = true)
    }

    /// Reads what the key has, without its data.
    pub async fn head(self) -> Result<Head> {
        let answer = self.client.send(&Request { method: Method::HEAD, ..self.operation?.without_value() }).await?;
        if let (404 | 409, Ok(version)) = (answer.status.as_u16(), Version::of_answer(&answer)) {
            return Ok(Head { version, ..Head::default() });
        }
        let answer = answer.successful()?;
        let time = |text| httpdate::parse_http_date(text).ok()?.try_into().ok();
        Ok(Head {
            version: Version::of_answer(&answer)?,
            bytes: answer.header("Content-Length").and_then(|text| text.parse().ok()),
            modified: answer.header("Last-Modified").and_then(time),
            value: Some(Value::of_answer(&answer)?),
        })
    }

    pub(super) async fn read(self) -> Result<Entry> {
        let (operation, mut pauses) = (self.operation?, Pauses::default());
        let request = operation.without_value();
        let etag = operation.known.as_ref().and_then(|known| Some(format!("\"{}\"", known.version.etag.as_ref()?)));
        let first = request.clone().optional("If-None-Match", etag.as_deref());
        let is_whole = operation.field.is_none() && !operation.wants_conflicts;
        for _ in 0..READS_MAX {
            let answer = self.client.send(&first).await?;
            if let (StatusCode::NOT_MODIFIED, Some(known)) = (answer.status, &operation.known) {
                return Ok(known.clone());
            }
            let values = match answer.clone().successful() {
                Ok(answer) => Some(vec![Value::of_answer(&answer)?]),
                Err(error) if is_absence(&error) => Some(Vec::new()),
                Err(error) if error.kind() == ErrorKind::Conflict && is_whole => {
                    siblings(&self.client, &request, &answer).await?
                }
                Err(error) => return Err(error),
            };
            if let Some(values) = values {
                return Ok(Entry { version: Version::of_answer(&answer)?, values });
            }
            sleep(pauses.next()).await;
        }
        Err(Error::new(ErrorKind::Unavailable, "the values of the key change faster than they can be read"))
    }
}

/// Reads each sibling, because the conflict does not have JSON byte for byte. `None` if one is gone by now.
async fn siblings(client: &Client, request: &Request, conflict: &Answer) -> Result<Option<Vec<Value>>> {
    /// Skips the values, which may be JSON that is too deep or too exact to be built.
    #[derive(Deserialize)]
    struct Named {
        #[serde(default)]
        etag: String,
        #[serde(default)]
        siblings: Vec<Named>,
    }

    let mut values = Vec::new();
    for Named { etag, .. } in conflict.json::<Named>()?.siblings {
        match client.send(&request.clone().query("sibling", Some(&etag))).await?.successful() {
            Ok(answer) => values.push(Value::of_answer(&answer)?),
            Err(error) if is_absence(&error) || error.name() == Some("no-such-version") => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(values))
}

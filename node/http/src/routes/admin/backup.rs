//! `/v1/admin/backup`: the pages that `rondo backup` copies, and the note of the last complete backup.
//! `/v1/admin/backups`: the backups that a node writes itself.

mod waiting;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use rondo_api::backup::{
    BackupFinding, FinishedBackup, LastBackup, MarksRequest, PAGE_TYPE, PageRequest, SnapshotRequest, SurveyRequest,
    decode, encode,
};
use rondo_ring::PartitionId;
use rondo_server::{BackupError, BackupJob};
use serde::Deserialize;

use super::command::Command;
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits};
use crate::request::query::{Query, SupportedParams};
use crate::router::{Body, json, with_type};
use crate::routes::kv::siblings::rfc3339;
use crate::routes::{Call, HandlerResult};

/// Maximum size of a request for a page. It names rows of an earlier backup, with at most 20 bytes for each.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a request for marks. It names members, with at most 19 bytes for each.
const MARKS_BYTES_MAX: usize = 64 << 10;
/// What the body of a note can be.
const ALLOWED: &str = r#"{"name":text,"target":text,"started":time,"keys":number,"bytes":number}"#;
/// Maximum length of a name and a target, in characters.
const TEXT_CHARS_MAX: usize = 1_000;
/// A backup can be this much ahead of the node's clock, in seconds.
const AHEAD_MAX: u64 = 3_600;

/// `GET /v1/admin/backup`
pub(crate) async fn last(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let mut last = state.service().backups().last().await;
    if !Client::of(&parts.extensions).sees_backups() {
        last.iter_mut().for_each(|backup| backup.target.clear());
    }
    Ok(json(&LastBackup { last }))
}

/// `GET /v1/admin/backup/definitions`
pub(crate) async fn definitions(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    Ok(json(&state.service().backups().definitions()))
}

/// `POST /v1/admin/backup`: notes a complete backup, unless a later one is noted already.
pub(crate) async fn note(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let Command { body, by, .. } = Command::<FinishedBackup>::read(state, parts, incoming, ALLOWED).await?;
    let backup = checked(body, state.service().wall_us() / 1_000_000)?;
    state.service().backups().note(backup, by).await;
    Ok(json(&LastBackup { last: state.service().backups().last().await }))
}

/// `GET /v1/admin/backups`
pub(crate) async fn list(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    Ok(json(&state.service().backups().list().await))
}

/// The body of a request for a backup.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupWanted {
    #[serde(default)]
    hold_transactions: bool,
}

/// `POST /v1/admin/backups`: this node begins a backup to its `backup_target`.
pub(crate) async fn begin(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let allowed = r#"{} or {"hold_transactions":true}"#;
    let Command { body, by, .. } = Command::<BackupWanted>::read(state, parts, incoming, allowed).await?;
    let options = BackupJob { by, must_be_consistent: body.hold_transactions };
    state
        .service()
        .backups()
        .begin_job(options)
        .map_err(|error| Problem::new(Kind::BackupRefused, error.to_string()))?;
    let mut response = json(&state.service().backups().list().await);
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

/// `POST /v1/admin/backup/{partition}`: a page of a partition's rows.
pub(crate) async fn page(Call { state, parts, incoming, rest, id, .. }: Call<'_>) -> Result<Response<Body>, Problem> {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let partition = partition(rest)?;
    check_type(&parts.headers)?;
    let limits = BodyLimits { bytes_max: BODY_BYTES_MAX, stall: state.limits().body_stall() };
    let wanted = PageRequest::decode_bounded(&body::collect_small(incoming, limits).await?);
    let detail = "the body is not a valid page request for this release; use `rondo backup` from the same release";
    let wanted = wanted.ok_or_else(|| Problem::new(Kind::BadRequest, detail))?;

    let backups = state.service().backups().clone();
    waiting::respond(state, &parts.headers, id, async move { backups.page(partition, wanted).await }).await
}

/// `POST /v1/admin/backup/survey`: replicas catch up in a range of partitions.
pub(crate) async fn survey(Call { state, parts, incoming, id, .. }: Call<'_>) -> Result<Response<Body>, Problem> {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    check_type(&parts.headers)?;
    let limits = BodyLimits { bytes_max: BODY_BYTES_MAX, stall: state.limits().body_stall() };
    let wanted = SurveyRequest::decode(&body::collect_small(incoming, limits).await?);
    let wanted = wanted.ok_or_else(|| Problem::new(Kind::BadRequest, "the body is not a valid partition range"))?;

    let backups = state.service().backups().clone();
    waiting::respond(state, &parts.headers, id, async move { Ok(encode(&backups.survey(wanted).await?).into()) }).await
}

/// `POST /v1/admin/backup/transactions`: the members tell their marks.
pub(crate) async fn marks(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    check_type(&parts.headers)?;
    let limits = BodyLimits { bytes_max: MARKS_BYTES_MAX, stall: state.limits().body_stall() };
    let wanted = decode::<MarksRequest>(&body::collect_small(incoming, limits).await?);
    let wanted = wanted.ok_or_else(|| Problem::new(Kind::BadRequest, "the body is not a valid request for marks"))?;
    let marks = state.service().backups().marks(wanted).await.map_err(|error| refused(&error))?;
    Ok(with_type(PAGE_TYPE, bytes::Bytes::from(encode(&marks))))
}

/// `POST /v1/admin/backup/snapshot`: the members take, renew or release a snapshot.
pub(crate) async fn snapshot(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    check_type(&parts.headers)?;
    let limits = BodyLimits { bytes_max: MARKS_BYTES_MAX, stall: state.limits().body_stall() };
    let wanted = decode::<SnapshotRequest>(&body::collect_small(incoming, limits).await?);
    let wanted = wanted.ok_or_else(|| Problem::new(Kind::BadRequest, "the body is not a valid snapshot request"))?;
    let answer = state.service().backups().snapshot(wanted).await.map_err(|error| refused(&error))?;
    Ok(with_type(PAGE_TYPE, bytes::Bytes::from(encode(&answer))))
}

/// `POST /v1/admin/backup/finding`
pub(crate) async fn report(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let allowed = r#"{"finding":"restored", "foreign", "plain" or "inconsistent"}"#;
    let Command { body, .. } = Command::<BackupFinding>::read(state, parts, incoming, allowed).await?;
    state.service().backups().report(body.finding).await;
    Ok(json(&body))
}

fn partition(text: &str) -> Result<PartitionId, Problem> {
    let number = text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten();
    number.map(PartitionId).ok_or_else(|| Problem::parameter("partition", text, "a partition number"))
}

/// Requires the type that no web page can send without permission.
fn check_type(headers: &HeaderMap) -> Result<(), Problem> {
    let sent = headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    if sent == PAGE_TYPE.as_bytes() {
        return Ok(());
    }
    let sent = String::from_utf8_lossy(sent);
    let detail = format!("Content-Type: {sent:?} is not allowed; allowed: {PAGE_TYPE}");
    Err(Problem::new(Kind::MediaType, detail).naming("Content-Type", &sent).allowing(PAGE_TYPE))
}

fn refused(error: &BackupError) -> Problem {
    let kind = match error {
        BackupError::NotServing => Kind::NotReady,
        BackupError::NoSuchPartition { .. } => Kind::BadParameter,
        BackupError::TooFewReplicas { .. } | BackupError::Interrupted { .. } | BackupError::SnapshotLost => {
            Kind::Unavailable
        }
    };
    Problem::new(kind, error.to_string())
}

/// Checks what every node will store and show on a terminal.
fn checked(backup: FinishedBackup, now: u64) -> Result<FinishedBackup, Problem> {
    let is_shown = |text: &str| text.chars().count() <= TEXT_CHARS_MAX && !text.contains(char::is_control);
    for (name, text) in [("name", &backup.name), ("target", &backup.target)] {
        if !is_shown(text) {
            return Err(Problem::parameter(name, text, "up to 1,000 characters, no control characters"));
        }
    }
    match backup.started_seconds().filter(|started| *started <= now + AHEAD_MAX) {
        // All notes have the same form, so that their order is that of the texts.
        Some(started) => Ok(FinishedBackup { started: rfc3339(started * 1_000_000), ..backup }),
        None => Err(Problem::parameter(
            "started",
            &backup.started,
            "a time such as 2031-01-31T12:00:00Z, not in the future",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_a_number() {
        assert_eq!(partition("12").unwrap(), PartitionId(12));
        for bad in ["", "+1", "-1", "x", "70000", "1/2"] {
            assert_eq!(partition(bad).unwrap_err().kind(), Kind::BadParameter, "{bad}");
        }
    }

    #[test]
    fn a_note_is_a_thing_of_the_past_in_plain_text() {
        let backup = |name: &str, started: &str| FinishedBackup {
            name: name.into(),
            target: "s3://b/c".into(),
            started: started.into(),
            keys: 1,
            bytes: 2,
        };
        let noted = checked(backup("a", "1970-01-01T01:00:05.7+01:00"), 5).unwrap();
        assert_eq!(noted.started, "1970-01-01T00:00:05Z");
        for (name, started) in [("a\u{1b}", "1970-01-01T00:00:05Z"), ("a", "soon"), ("a", "1970-01-01T01:00:06Z")] {
            assert_eq!(checked(backup(name, started), 5).unwrap_err().kind(), Kind::BadParameter, "{name} {started}");
        }
    }
}

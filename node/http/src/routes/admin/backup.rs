//! The routes for backups. A backup can be written in two ways.
//!
//! **A node writes it** to its `backup_target`. `/v1/admin/backups` starts and lists such backups.
//!
//! **`rondo backup` writes it**, and fetches the data through the routes below `/v1/admin/backup`:
//!
//! - [`definitions`] returns what a backup contains apart from the rows.
//! - [`snapshot`] and [`marks`] help it not to copy half of a transaction.
//! - [`survey`] brings the replicas of some partitions up to date, and [`page`] returns the rows, a page at a time.
//! - [`note`] records that the backup is complete, and [`last`] returns that record. `report` records a problem that
//!   `rondo backup` has found at the backup's location.
//!
//! Pages, surveys, snapshots and marks are not JSON. They use the binary encoding of [`rondo_api::backup`].
//!
//! A page or a survey can take long. `waiting::respond` then sends heartbeats until the result is ready, so that the
//! client does not time out.

mod waiting;

use bytes::Bytes;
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
use crate::connection::unread_body::RequestBody;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits};
use crate::request::query::{Query, SupportedParams};
use crate::router::{Body, json, with_type};
use crate::routes::kv::siblings::rfc3339;
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;

/// Maximum size of a request for a page or a survey. A request for a page lists rows of an earlier backup, with at most
/// 20 bytes for each.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a request for marks or a snapshot. A request for marks lists members, with at most 19 bytes for
/// each.
const MARKS_BYTES_MAX: usize = 64 << 10;
/// The form of the body that reports a complete backup, for the response to an invalid one.
const ALLOWED: &str = r#"{"name":text,"target":text,"started":time,"keys":number,"bytes":number}"#;
/// Maximum length of a name and a target, in characters.
const TEXT_CHARS_MAX: usize = 1_000;
/// How far the start time of a reported backup may be ahead of this node's clock.
const CLOCK_SKEW_SECONDS_MAX: u64 = 3_600;

/// `GET /v1/admin/backup`: the last complete backup. Its target is hidden from clients without access to backups.
pub(crate) async fn last(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;

    let mut last = state.service().backups().last().await;
    if !Client::of(&parts.extensions).sees_backups()
        && let Some(backup) = &mut last
    {
        backup.target.clear();
    }
    Ok(json(&LastBackup { last }))
}

/// `GET /v1/admin/backup/definitions`
///
/// Returns the bucket properties and access tokens, among other facts that a backup has beside its rows.
pub(crate) async fn definitions(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    Ok(json(&state.service().backups().definitions()))
}

/// `POST /v1/admin/backup`: records a complete backup on all members, unless a later one is already recorded.
pub(crate) async fn note(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let Command { body, by, .. } = Command::<FinishedBackup>::read(state, parts, incoming, ALLOWED).await?;
    let now_s = state.service().wall_us() / 1_000_000;
    let backup = checked_backup(body, now_s)?;

    let backups = state.service().backups();
    backups.note(backup, by).await;
    Ok(json(&LastBackup { last: backups.last().await }))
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
    /// Whether the backup must be consistent: if it may contain half of a transaction, it counts as a failure.
    #[serde(default)]
    hold_transactions: bool,
}

/// `POST /v1/admin/backups`: this node begins a backup to its `backup_target`.
pub(crate) async fn begin(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let allowed = r#"{} or {"hold_transactions":true}"#;
    let Command { body, by, .. } = Command::<BackupWanted>::read(state, parts, incoming, allowed).await?;

    let backups = state.service().backups();
    let job = BackupJob { by, must_be_consistent: body.hold_transactions };
    backups.begin_job(job).map_err(|error| Problem::new(Kind::BackupRefused, error.to_string()))?;

    let mut response = json(&backups.list().await);
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

/// `POST /v1/admin/backup/{partition}`: a page of a partition's rows.
pub(crate) async fn page(Call { state, parts, incoming, rest, id, .. }: Call<'_>) -> Result<Response<Body>, Problem> {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let partition = parse_partition(rest)?;

    let request = PageRequest::decode_bounded(&read_body(state, &parts.headers, incoming, BODY_BYTES_MAX).await?);
    let Some(request) = request else {
        let detail = "the body is not a valid page request for this release; use `rondo backup` from the same release";
        return Err(Problem::new(Kind::BadRequest, detail));
    };

    let backups = state.service().backups().clone();
    let work = async move { backups.page(partition, request).await };
    waiting::respond(state, &parts.headers, id, work).await
}

/// `POST /v1/admin/backup/survey`: brings the replicas of a range of partitions up to date with each other, and
/// returns a result for each partition.
pub(crate) async fn survey(Call { state, parts, incoming, id, .. }: Call<'_>) -> Result<Response<Body>, Problem> {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let request = SurveyRequest::decode(&read_body(state, &parts.headers, incoming, BODY_BYTES_MAX).await?);
    let request = request.ok_or_else(|| Problem::new(Kind::BadRequest, "the body is not a valid partition range"))?;

    let backups = state.service().backups().clone();
    let work = async move {
        let results = backups.survey(request).await?;
        Ok(Bytes::from(encode(&results)))
    };
    waiting::respond(state, &parts.headers, id, work).await
}

/// `POST /v1/admin/backup/transactions`: collects the members' *marks*. A member's mark changes whenever it stores a
/// transaction's write, so equal marks before and after a backup show that no transaction ran meanwhile. The request
/// can also make new transactions wait.
pub(crate) async fn marks(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let request = decode::<MarksRequest>(&read_body(state, &parts.headers, incoming, MARKS_BYTES_MAX).await?);
    let request = request.ok_or_else(|| Problem::new(Kind::BadRequest, "the body is not a valid request for marks"))?;

    let marks = state.service().backups().marks(request).await.map_err(|error| backup_problem(&error))?;
    Ok(with_type(PAGE_TYPE, Bytes::from(encode(&marks))))
}

/// `POST /v1/admin/backup/snapshot`: the members take, renew or release a snapshot, which shows the linearizable
/// buckets at a moment when no transaction was half done.
pub(crate) async fn snapshot(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let request = decode::<SnapshotRequest>(&read_body(state, &parts.headers, incoming, MARKS_BYTES_MAX).await?);
    let request = request.ok_or_else(|| Problem::new(Kind::BadRequest, "the body is not a valid snapshot request"))?;

    let outcome = state.service().backups().snapshot(request).await.map_err(|error| backup_problem(&error))?;
    Ok(with_type(PAGE_TYPE, Bytes::from(encode(&outcome))))
}

/// `POST /v1/admin/backup/finding`: reports something that only a client with access to the backups can know, such as
/// that their location belongs to another cluster. The cluster shows the finding until the next complete backup.
pub(crate) async fn report(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let allowed = r#"{"finding":"restored", "foreign", "plain" or "inconsistent"}"#;
    let Command { body, .. } = Command::<BackupFinding>::read(state, parts, incoming, allowed).await?;
    state.service().backups().report(body.finding).await;
    Ok(json(&body))
}

fn parse_partition(text: &str) -> Result<PartitionId, Problem> {
    // `parse` alone would accept a leading `+`.
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    match text.parse() {
        Ok(number) if is_digits => Ok(PartitionId(number)),
        _ => Err(Problem::parameter("partition", text, "a partition number")),
    }
}

/// Reads the binary body of a request from `rondo backup`.
async fn read_body(
    state: &HttpState,
    headers: &HeaderMap,
    incoming: &mut RequestBody,
    bytes_max: usize,
) -> Result<Bytes, Problem> {
    check_content_type(headers)?;
    let limits = BodyLimits { bytes_max, stall: state.limits().body_stall() };
    body::collect_small(incoming, limits).await
}

/// Requires the content type of backups. This prevents cross-site requests, because a browser does not let another
/// site's page send this type without permission.
fn check_content_type(headers: &HeaderMap) -> Result<(), Problem> {
    let sent = headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    if sent == PAGE_TYPE.as_bytes() {
        return Ok(());
    }

    let sent = String::from_utf8_lossy(sent);
    let detail = format!("Content-Type: {sent:?} is not allowed; allowed: {PAGE_TYPE}");
    Err(Problem::new(Kind::MediaType, detail).naming("Content-Type", &sent).allowing(PAGE_TYPE))
}

fn backup_problem(error: &BackupError) -> Problem {
    let kind = match error {
        BackupError::NotServing => Kind::NotReady,
        BackupError::NoSuchPartition { .. } => Kind::BadParameter,
        BackupError::TooFewReplicas { .. } | BackupError::Interrupted { .. } | BackupError::SnapshotLost => {
            Kind::Unavailable
        }
    };
    Problem::new(kind, error.to_string())
}

/// Validates the report of a complete backup. Every node will store its texts, and terminals will show them.
fn checked_backup(backup: FinishedBackup, now_s: u64) -> Result<FinishedBackup, Problem> {
    for (field, text) in [("name", &backup.name), ("target", &backup.target)] {
        if text.chars().count() > TEXT_CHARS_MAX || text.contains(char::is_control) {
            return Err(Problem::parameter(field, text, "up to 1,000 characters, no control characters"));
        }
    }

    let started_s = backup.started_seconds().filter(|started_s| *started_s <= now_s + CLOCK_SKEW_SECONDS_MAX);
    let Some(started_s) = started_s else {
        let allowed = "a time such as 2031-01-31T12:00:00Z, not in the future";
        return Err(Problem::parameter("started", &backup.started, allowed));
    };

    // The time is normalised, so that comparing two of them as text gives their order.
    Ok(FinishedBackup { started: rfc3339(started_s * 1_000_000), ..backup })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_a_number() {
        assert_eq!(parse_partition("12").unwrap(), PartitionId(12));
        for bad in ["", "+1", "-1", "x", "70000", "1/2"] {
            assert_eq!(parse_partition(bad).unwrap_err().kind(), Kind::BadParameter, "{bad}");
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
        let noted = checked_backup(backup("a", "1970-01-01T01:00:05.7+01:00"), 5).unwrap();
        assert_eq!(noted.started, "1970-01-01T00:00:05Z");
        for (name, started) in [("a\u{1b}", "1970-01-01T00:00:05Z"), ("a", "soon"), ("a", "1970-01-01T01:00:06Z")] {
            assert_eq!(
                checked_backup(backup(name, started), 5).unwrap_err().kind(),
                Kind::BadParameter,
                "{name} {started}"
            );
        }
    }
}

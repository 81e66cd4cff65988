//! `/v1/buckets`: the properties of buckets, and what they hold.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Response};
use http_body_util::Full;
use rondo_api::buckets::{BucketList, ListedBucket};
use rondo_api::indexes::DROPPED_HEADER;
use rondo_coordinator::{Bucket, BucketState, Conversion, FieldError};
use rondo_gossip::catalogue::EditError;
use rondo_ring::Compatibility;
use rondo_server::{BucketError, BucketRequest, BucketUsage, ChangedBucket, SpaceCheck};
use rondo_simulation::mutant;
use serde_json::{Map, Value};

use super::command::{IGNORE_SPACE, space_check};
use super::no_space;
use crate::admission::Reason;
use crate::auth::access::Client;
use crate::mistake::Mistake;
use crate::problem::{Kind, Problem};
use crate::request::json_body;
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::kv::siblings::rfc3339;
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;

/// `GET /v1/buckets`: all buckets that hold data or whose properties were set, by name. An access token shows only its own.
pub(crate) async fn list(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let service = state.service();
    let counted = service.usage().of_cluster().await.ok_or_else(|| state.not_ready())?;
    let as_of = rfc3339(service.wall_us().saturating_sub(counted.age.as_micros() as u64));
    let properties: Vec<Arc<Bucket>> = counted.buckets.keys().map(|name| service.bucket(name)).collect();
    let (client, view, mut known) = (Client::of(&parts.extensions), state.view()?, BTreeMap::new());
    let mut regions_of = |name: &str| {
        let quorums = service.buckets().quorums(&view, name);
        let regions = known.entry(quorums.n).or_insert_with(|| quorums.regions(&view));
        regions.iter().map(ToString::to_string).collect()
    };
    let is_shown = |name: &str| client.sees_bucket(name) && !Conversion::is_staging_bucket(name);
    let listed = counted.buckets.iter().zip(&properties).filter(|((name, _), _)| is_shown(name));
    let buckets =
        listed.map(|((name, &BucketUsage { keys, bytes, tombstones, siblings, .. }), properties)| ListedBucket {
            name: name.clone(),
            properties: &**properties,
            own: own_fields(properties),
            regions: regions_of(name),
            lost: service.is_lost(name),
            keys,
            bytes,
            quota_used: service.usage().quotas().used(name),
            tombstones,
            siblings,
            as_of: as_of.clone(),
        });
    let (buckets, defaults) = (buckets.collect(), service.buckets().defaults());

    // Each partition is counted on one replica, which misses the keys that it has yet to get.
    let incomplete = counted.is_incomplete || service.overview().was_replica_behind(&view, counted.age).await;
    let compatibility = match service.compatibility() {
        Some(Compatibility::Release4) => Some("0.4.0".into()),
        Some(Compatibility::Current) | None => None,
    };
    Ok(json(&BucketList { buckets, defaults: &*defaults, compatibility, incomplete }))
}

/// The properties of a bucket that do not follow the defaults, of those that can.
fn own_fields(bucket: &Bucket) -> Vec<String> {
    let BucketState { has_own_n, has_own_levels, has_own_strict, .. } = bucket.state;
    let fields = [("n", has_own_n), ("r", has_own_levels), ("w", has_own_levels), ("strict", has_own_strict)];
    fields.into_iter().filter(|(_, is_own)| *is_own).map(|(name, _)| name.into()).collect()
}

/// `GET /v1/buckets/{bucket}`: the properties of a bucket, or the defaults if they were never set.
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    let name = bucket_name(parts, rest)?;
    Ok(json(&*state.service().bucket(&name)))
}

/// `PUT /v1/buckets/{bucket}`: changes the properties that are in the body.
pub(crate) async fn set(Call { state, parts, incoming, rest, .. }: Call<'_>) -> HandlerResult {
    let (name, space) = changed_bucket(parts, rest)?;
    let fields = fields(&json_body::read(state, parts, incoming).await?)?;

    // No input is known to cause a panic, so the simulator needs this one to test the response.
    assert!(!mutant("panics in a bucket change"));

    Ok(properties(&change(state, &name, BucketRequest::Set(fields), space).await?))
}

/// `DELETE /v1/buckets/{bucket}`: sets the properties back to the defaults. The data stays.
pub(crate) async fn reset(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    let (name, space) = changed_bucket(parts, rest)?;
    let mut response = properties(&change(state, &name, BucketRequest::Reset, space).await?);

    if state.service().shows_keys(&name).await {
        Mistake::KeysRemain.check(&state.service().bucket(&name))?.add_to(response.headers_mut());
    }
    Ok(response)
}

pub(super) async fn change(
    state: &HttpState,
    name: &str,
    request: BucketRequest,
    space: SpaceCheck,
) -> Result<ChangedBucket, Problem> {
    let changed = state.service().change_bucket(name, request, space).await.map_err(|error| failed(&error))?;
    for index in changed.dropped_indexes() {
        tracing::info!(bucket = name, index, definition = %changed.before.indexes[index], "an index was dropped");
    }
    Ok(changed)
}

fn properties(changed: &ChangedBucket) -> Response<Full<Bytes>> {
    naming_dropped(json(&changed.after), changed)
}

/// Names the dropped indexes in a header. The body has no room for them, because programs send it back as properties.
pub(super) fn naming_dropped(mut response: Response<Full<Bytes>>, changed: &ChangedBucket) -> Response<Full<Bytes>> {
    let names = Vec::from_iter(changed.dropped_indexes()).join(", ");
    if let Some(names) = HeaderValue::from_bytes(names.as_bytes()).ok().filter(|names| !names.is_empty()) {
        response.headers_mut().insert(DROPPED_HEADER, names);
    }
    response
}

fn bucket_name(parts: &Parts, rest: &str) -> Result<String, Problem> {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    path::bucket(rest)
}

fn changed_bucket(parts: &Parts, rest: &str) -> Result<(String, SpaceCheck), Problem> {
    let query = Query::parse(parts.uri.query(), &SupportedParams { values: &[], flags: &[IGNORE_SPACE] })?;
    Ok((path::bucket(rest)?, space_check(&query)))
}

pub(crate) fn fields(body: &[u8]) -> Result<Map<String, Value>, Problem> {
    let allowed = format!("a JSON object with any of the fields {}", Bucket::FIELDS.join(", "));
    json_body::parse(body, &allowed)
}

/// A 400 that lists every invalid field. No property was changed.
pub(crate) fn refused(errors: &[FieldError]) -> Problem {
    let all: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let names: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
    let value = errors.first().map_or("", |error| &error.value);
    Problem::new(Kind::BadParameter, all.join("; ")).naming(&names.join(", "), value).member("errors", &errors)
}

pub(crate) fn failed(error: &BucketError) -> Problem {
    let kind = match error {
        BucketError::Refused(errors) => return refused(errors),
        BucketError::NoSpace(does_not_fit) => return no_space(does_not_fit).outcome(error.outcome()),
        BucketError::HoldsData { .. } | BucketError::Resized { .. } => Kind::BucketHoldsData,
        BucketError::TooMany(_) | BucketError::TooManyTokens(_) => Kind::TooManyBuckets,
        BucketError::Upgrading(_)
        | BucketError::NoGroupsYet
        | BucketError::Converting(_)
        | BucketError::NotConvertible(_) => Kind::ChangeRefused,
        BucketError::ConversionImpeded(_) => Kind::Unavailable,
        BucketError::IndexExists { .. } => Kind::IndexExists,
        BucketError::NoSuchIndex(_) => Kind::NoSuchIndex,
        BucketError::Revoked => Kind::TokenExists,
        BucketError::Undecided(EditError::Busy) | BucketError::Contended => Kind::Refused(Reason::Changes),
        BucketError::Undecided(EditError::NotInForce) | BucketError::Slow(_) => Kind::TimedOut,
        BucketError::Undecided(_) | BucketError::MayHoldData | BucketError::NotServing => Kind::Unavailable,
        BucketError::Storage(_) => Kind::NotStored,
    };
    Problem::new(kind, error.to_string()).outcome(error.outcome())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bad_field_is_named() {
        let sent = fields(br#"{"n":10,"w":"most","colour":1,"r":1}"#).unwrap();
        let problem = refused(&Bucket::default().changed(&sent).unwrap_err());
        let shown: Value = serde_json::from_slice(&problem.json("-")).unwrap();
        let mut named: Vec<&str> =
            shown["errors"].as_array().unwrap().iter().map(|e| e["field"].as_str().unwrap()).collect();
        named.sort_unstable();
        assert_eq!(named, ["colour", "n", "w"]);
        assert!(["colour", "n", "w"].iter().all(|field| shown["parameter"].as_str().unwrap().contains(field)));
        assert!(shown["errors"][0]["allowed"].is_string());
    }

    #[test]
    fn what_is_no_object_is_refused() {
        for body in [&b"{"[..], b"[]", b"", b"7", b"\xff", b"{} {}", br#"{"n":3,"n":3}"#] {
            assert_eq!(fields(body).unwrap_err().kind(), Kind::BadRequest);
        }
    }
}

//! `/v1/buckets`: lists the buckets with their usage, and reads and changes their properties.
//!
//! A bucket needs no creation. One whose properties were never set uses the cluster's defaults. The service decides
//! whether a change is allowed, and has the voters record it in the catalogue. This file translates between HTTP and
//! the service. Its [`failed`] also provides the error responses for indexes, conversions, defaults and access tokens.
//!
//! A new N moves data. A change is refused if that data would not fit on the disks, unless the request has
//! `?ignore_space=true`. A `SpaceCheck` carries this choice.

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

/// `GET /v1/buckets`: all buckets that hold data or whose properties were set, by name. A client sees only the buckets
/// that its access token covers.
pub(crate) async fn list(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let service = state.service();

    let usage = service.usage().of_cluster().await.ok_or_else(|| state.not_ready())?;
    let as_of = rfc3339(service.wall_us().saturating_sub(usage.age.as_micros() as u64));
    let all_properties: Vec<Arc<Bucket>> = usage.buckets.keys().map(|name| service.bucket(name)).collect();
    let client = Client::of(&parts.extensions);
    let view = state.view()?;

    // Buckets with the same N are in the same regions, so the regions are computed once for each N.
    let mut regions_by_n = BTreeMap::new();
    let mut buckets = Vec::new();
    for ((name, bucket_usage), properties) in usage.buckets.iter().zip(&all_properties) {
        // A staging bucket is internal: it holds a bucket's keys while that bucket is converted to another kind.
        if !client.sees_bucket(name) || Conversion::is_staging_bucket(name) {
            continue;
        }

        // `quorums.n` is the bucket's N as currently in force.
        let quorums = service.buckets().quorums(&view, name);
        let regions = regions_by_n.entry(quorums.n).or_insert_with(|| quorums.regions(&view));
        let &BucketUsage { keys, bytes, tombstones, siblings, .. } = bucket_usage;
        buckets.push(ListedBucket {
            name: name.clone(),
            properties: &**properties,
            own: own_fields(properties),
            regions: regions.iter().map(ToString::to_string).collect(),
            // A linearizable bucket is lost if a recovery has given up most replicas of some of its keys.
            lost: service.is_lost(name),
            keys,
            bytes,
            quota_used: service.usage().quotas().used(name),
            tombstones,
            siblings,
            as_of: as_of.clone(),
        });
    }
    let defaults = service.buckets().defaults();

    // Each partition is counted on only one of its replicas, so the counts are too low if that replica was behind.
    let incomplete = usage.is_incomplete || service.overview().was_replica_behind(&view, usage.age).await;

    // A cluster can be set to give the API results of release 0.4.0, in which a missing key has no ETag, for example.
    let compatibility = match service.compatibility() {
        Some(Compatibility::Release4) => Some("0.4.0".into()),
        Some(Compatibility::Current) | None => None,
    };
    Ok(json(&BucketList { buckets, defaults: &*defaults, compatibility, incomplete }))
}

/// N, R, W and `strict` follow the cluster's defaults unless the bucket sets them. Returns those that it sets.
fn own_fields(bucket: &Bucket) -> Vec<String> {
    // The *levels* are R and W, which a bucket sets together.
    let BucketState { has_own_n, has_own_levels, has_own_strict, .. } = bucket.state;
    let fields = [("n", has_own_n), ("r", has_own_levels), ("w", has_own_levels), ("strict", has_own_strict)];
    fields.into_iter().filter(|(_, is_own)| *is_own).map(|(name, _)| name.into()).collect()
}

/// `GET /v1/buckets/{bucket}`: the properties of a bucket, or the defaults if they were never set.
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let name = path::bucket(rest)?;
    Ok(json(&*state.service().bucket(&name)))
}

/// `PUT /v1/buckets/{bucket}`: changes the properties that are in the body.
pub(crate) async fn set(Call { state, parts, incoming, rest, .. }: Call<'_>) -> HandlerResult {
    let (name, space) = parse_change_uri(parts, rest)?;
    let fields = fields(&json_body::read(state, parts, incoming).await?)?;

    // The simulator tests the response to a handler that panics. No real input is known to cause a panic.
    assert!(!mutant("panics in a bucket change"));

    let changed = change_bucket(state, &name, BucketRequest::Set(fields), space).await?;
    Ok(properties_response(&changed))
}

/// `DELETE /v1/buckets/{bucket}`: sets the properties back to the defaults. The data stays.
pub(crate) async fn reset(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    let (name, space) = parse_change_uri(parts, rest)?;
    let changed = change_bucket(state, &name, BucketRequest::Reset, space).await?;
    let mut response = properties_response(&changed);

    // The client may have meant to delete the keys too, so it gets a warning if there are any.
    if state.service().shows_keys(&name).await {
        let warning = Mistake::KeysRemain.check(&state.service().bucket(&name))?;
        warning.add_to(response.headers_mut());
    }
    Ok(response)
}

/// Carries out a change of a bucket's properties, and logs the definition of each index that the change drops.
pub(super) async fn change_bucket(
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

fn properties_response(changed: &ChangedBucket) -> Response<Full<Bytes>> {
    with_dropped_indexes(json(&changed.after), changed)
}

/// Adds a header that names the indexes that the change has dropped, if any. They cannot be in the body, because
/// clients may send that body back in a PUT, where every field must be a property.
pub(super) fn with_dropped_indexes(
    mut response: Response<Full<Bytes>>,
    changed: &ChangedBucket,
) -> Response<Full<Bytes>> {
    let names = Vec::from_iter(changed.dropped_indexes()).join(", ");
    if !names.is_empty()
        && let Ok(names) = HeaderValue::from_bytes(names.as_bytes())
    {
        response.headers_mut().insert(DROPPED_HEADER, names);
    }
    response
}

/// Reads the bucket's name and the flag `ignore_space` from the URI of a PUT or DELETE.
fn parse_change_uri(parts: &Parts, rest: &str) -> Result<(String, SpaceCheck), Problem> {
    let query = Query::parse(parts.uri.query(), &SupportedParams { values: &[], flags: &[IGNORE_SPACE] })?;
    Ok((path::bucket(rest)?, space_check(&query)))
}

/// Parses the body of a PUT into a JSON object. The service validates the fields.
pub(crate) fn fields(body: &[u8]) -> Result<Map<String, Value>, Problem> {
    let allowed = format!("a JSON object with any of the fields {}", Bucket::FIELDS.join(", "));
    json_body::parse(body, &allowed)
}

/// A 400 that lists every invalid field. No property was changed.
pub(crate) fn refused(errors: &[FieldError]) -> Problem {
    let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let names: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
    let first_value = errors.first().map_or("", |error| &error.value);

    let problem = Problem::new(Kind::BadParameter, messages.join("; "));
    problem.naming(&names.join(", "), first_value).member("errors", &errors)
}

/// The error response for a failed change of the catalogue. It also says whether the change may have taken effect.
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

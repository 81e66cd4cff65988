//! `/v1/buckets`: the properties of buckets, and what they hold.

use std::sync::Arc;

use http::request::Parts;
use rondo_api::buckets::{BucketList, ListedBucket};
use rondo_coordinator::{Bucket, FieldError};
use rondo_gossip::catalogue::EditError;
use rondo_server::{BucketError, BucketUsage};
use serde_json::{Map, Value};

use crate::admission::Reason;
use crate::auth::access::Client;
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
    let client = Client::of(&parts.extensions);
    let listed = counted.buckets.iter().zip(&properties).filter(|((name, _), _)| client.sees_bucket(name));
    let buckets = listed.map(|((name, &BucketUsage { keys, bytes, tombstones, siblings }), properties)| ListedBucket {
        name: name.clone(),
        properties: &**properties,
        keys,
        bytes,
        tombstones,
        siblings,
        as_of: as_of.clone(),
    });
    let (buckets, defaults) = (buckets.collect(), service.buckets().defaults());
    Ok(json(&BucketList { buckets, defaults: &*defaults, incomplete: counted.is_incomplete }))
}

/// `GET /v1/buckets/{bucket}`: the properties of a bucket, or the defaults if they were never set.
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    let name = bucket_name(parts, rest)?;
    Ok(json(&*state.service().bucket(&name)))
}

/// `PUT /v1/buckets/{bucket}`: changes the properties that are in the body.
pub(crate) async fn set(Call { state, parts, incoming, rest, .. }: Call<'_>) -> HandlerResult {
    let name = bucket_name(parts, rest)?;
    let fields = fields(&json_body::read(state, parts, incoming).await?)?;
    change(state, &name, Some(fields)).await
}

/// `DELETE /v1/buckets/{bucket}`: sets the properties back to the defaults. The data stays.
pub(crate) async fn reset(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    let name = bucket_name(parts, rest)?;
    change(state, &name, None).await
}

async fn change(state: &HttpState, name: &str, fields: Option<Map<String, Value>>) -> HandlerResult {
    Ok(json(&state.service().set_bucket(name, fields).await.map_err(|error| failed(&error))?))
}

fn bucket_name(parts: &Parts, rest: &str) -> Result<String, Problem> {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    path::bucket(rest)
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
        BucketError::HoldsData { .. } | BucketError::Resized { .. } => Kind::BucketHoldsData,
        BucketError::TooMany(_) | BucketError::TooManyTokens(_) => Kind::TooManyBuckets,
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
        let sent = fields(br#"{"n":9,"w":"most","colour":1,"r":1}"#).unwrap();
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

//! Brings one bucket or access token to the state that the file of `rondo apply` declares.

use std::time::Duration;

use http::{Method, StatusCode};
use rondo_client::{Answer, Request, encoded};
use rondo_storage::index::IndexFields;
use serde_json::{Map, Value};

use crate::arguments::Target;
use crate::catalogue::index::dropped_by;
use crate::connection::client::call;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// The time limit for one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// What one entry of the file asks for. The nodes check its names and values.
#[derive(Clone)]
pub(super) enum Goal {
    /// The bucket has these properties.
    Bucket(Map<String, Value>),

    /// The token exists. This is the body of the request that creates it.
    Token(Value),

    /// The token does not exist.
    RevokedToken,
}

/// What applying a goal has changed. The default is no change.
#[derive(Default)]
pub(super) struct Applied {
    pub(super) has_changed: bool,
    pub(super) dropped_indexes: Vec<String>,
}

impl Goal {
    pub(super) fn is_bucket(&self) -> bool {
        matches!(self, Self::Bucket(_))
    }

    /// Applies the goal to the bucket or token with this name.
    pub(super) async fn apply(self, name: &str, target: &Target) -> Result<Applied, Failure> {
        match self {
            Self::Bucket(properties) => set_bucket(name, properties, target).await,
            Self::Token(body) => create_token(body, target).await,
            Self::RevokedToken => revoke_token(name, target).await,
        }
    }
}

async fn set_bucket(name: &str, properties: Map<String, Value>, target: &Target) -> Result<Applied, Failure> {
    let path = format!("/v1/buckets/{}", encoded(name));

    let before: Value = send(target, Request::get(&path)).await?.json()?;
    for index in indexes_to_drop(&before, &properties) {
        say(&format!("dropping index {index} of {name}"));
    }

    let request = with_json(Request::new(Method::PUT, path), properties.into());
    let response = send(target, request).await?;
    let after: Value = response.json()?;

    Ok(Applied { has_changed: before != after, dropped_indexes: dropped_by(&response) })
}

/// Returns the indexes of a bucket that the new properties leave out, or define differently.
fn indexes_to_drop<'a>(bucket: &'a Value, properties: &Map<String, Value>) -> Vec<&'a String> {
    let Some(existing) = bucket["indexes"].as_object() else {
        return Vec::new();
    };
    // Without this property, all indexes stay.
    let Some(declared) = properties.get("indexes") else {
        return Vec::new();
    };

    // Definitions are parsed before they are compared, because the same index can be written in several ways.
    let parse = |definition: &Value| IndexFields::try_from(definition.clone()).ok();

    let mut names = Vec::new();
    for (name, definition) in existing {
        if parse(&declared[name.as_str()]) != parse(definition) {
            names.push(name);
        }
    }

    names
}

async fn create_token(body: Value, target: &Target) -> Result<Applied, Failure> {
    let request = with_json(Request::new(Method::POST, "/v1/tokens"), body);
    let response = send(target, request).await?;

    Ok(Applied { has_changed: response.status == StatusCode::CREATED, ..Applied::default() })
}

async fn revoke_token(name: &str, target: &Target) -> Result<Applied, Failure> {
    let request = Request::new(Method::DELETE, format!("/v1/tokens/{}", encoded(name)));

    match send(target, request).await {
        Ok(_) => Ok(Applied { has_changed: true, ..Applied::default() }),
        Err(Failure::NotFound(_)) => Ok(Applied::default()),
        Err(failure) => Err(failure),
    }
}

fn with_json(request: Request, body: Value) -> Request {
    request.header("Content-Type", "application/json").body(body.to_string())
}

async fn send(target: &Target, request: Request) -> Result<Answer, Failure> {
    let response = call(&target.endpoint, request, RESPONSE_TIMEOUT).await?;
    Ok(response.successful()?)
}

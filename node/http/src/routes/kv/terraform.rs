//! `/v1/terraform/{bucket}/{name}`: the states of Terraform and OpenTofu, for their `http` backend.
//!
//! A state is the object `{name}`. Its lock is the object `{name}.tflock`, with what the client says about itself. A
//! client creates the lock, reads the state, uploads a new one and deletes the lock.
//!
//! - **Y6** One client at a time has the lock. It is created only if there is none, and is never replaced.
//! - **Y7** The next client that gets the lock reads every upload that succeeded before.
//! - **Y8** An upload never replaces a state that was stored after its client lost the lock.
//!
//! No single step can check the lock and write the state, because they are two objects. `force-unlock` can give the
//! lock to another client between the two. For Y8, an upload replaces only the version of the state that was there
//! before the check. For Y7, it checks the lock again after the write, and fails if the lock is gone.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response};
use http_body_util::Full;
use rondo_api::json::{Json, TEXT_BYTES_MAX};
use rondo_coordinator::{Bucket, Outcome};
use rondo_storage::Key;
use rondo_storage::store::Condition;

use crate::admission;
use crate::admission::{Class, Reason};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits};
use crate::request::json_body;
use crate::request::params::{self, RequestKind, RequestOptions, RondoHeaders};
use crate::request::path::{self, PathTarget};
use crate::request::query::{Query, SupportedParams};
use crate::routes::kv::get;
use crate::routes::kv::objects::{JSON, ObjectRequest, failed};
use crate::routes::kv::operation::{self, Write, of_type};
use crate::routes::kv::write::carry_out;
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// The lock of the state `a` is the object `a.tflock`.
const LOCK_SUFFIX: &str = ".tflock";
/// How long a change waits for the limits of its bucket. Terraform repeats a request only twice.
const LIMIT_PATIENCE: Duration = Duration::from_secs(5);
/// The parameters of an upload: the ID of the client's lock.
const UPLOAD_PARAMS: SupportedParams = SupportedParams { values: &["ID"], flags: &[] };
/// The members of [`LockInfo`] that a client shows when another one has the lock.
const SHOWN: [&str; 7] = ["ID", "Operation", "Info", "Who", "Version", "Created", "Path"];

/// `GET | HEAD /v1/terraform/{bucket}/{name}`
pub(crate) async fn get(call: Call<'_>) -> HandlerResult {
    requested_key(call.state, call.rest)?;
    get::get(call).await
}

/// The key of a state or of its lock, in a bucket that is fit for it.
fn requested_key(http: &HttpState, rest: &str) -> Result<Key, Problem> {
    let PathTarget::Object(key) = path::parse(rest)? else {
        return Err(Problem::new(Kind::NoSuchRoute, "states are at /v1/terraform/{bucket}/{name}"));
    };
    check_mode(key.bucket(), &http.service().bucket(key.bucket())).map(|()| key)
}

/// `POST | DELETE | LOCK | UNLOCK /v1/terraform/{bucket}/{name}`
pub(crate) async fn change(Call { state: http, parts, incoming, rest, timing, .. }: Call<'_>) -> HandlerResult {
    let key = requested_key(http, rest)?;
    let (operation, client) = (Operation::of(&parts.method, &key), Client::of(&parts.extensions));
    let query = Query::parse(parts.uri.query(), operation.params())?;
    let mut held = http.admit(Class::Upload, &client)?;
    let bytes_max = http.value_bytes_max(&http.service().bucket(key.bucket()), &client);
    let limits = BodyLimits { bytes_max, stall: http.limits().body_stall() };
    let body = body::collect(incoming, limits, &mut held).await?;
    let mut request = StateRequest::new(http, &key, parts, timing).await?;
    match operation {
        Operation::Upload if body.is_empty() => {
            return Err(Problem::new(Kind::BadRequest, "the state is empty; use DELETE to delete it"));
        }
        Operation::Upload => request.replace(Some(body), query.get("ID")).await?,
        Operation::Delete => request.replace(None, query.get("ID")).await?,
        Operation::Lock => request.lock(body).await?,
        Operation::Unlock => request.unlock(&body).await?,
    }
    Ok(Response::new(Full::default()))
}

/// How a request changes a state or its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Upload,
    Delete,
    Lock,
    Unlock,
}

impl Operation {
    /// The key of the lock also takes POST and DELETE, for clients behind a proxy that refuses LOCK and UNLOCK.
    fn of(method: &Method, key: &Key) -> Self {
        match (method.as_str(), key.key().ends_with(LOCK_SUFFIX)) {
            ("LOCK", _) | ("POST", true) => Self::Lock,
            ("POST", false) => Self::Upload,
            ("DELETE", false) => Self::Delete,
            _ => Self::Unlock,
        }
    }

    fn params(self) -> &'static SupportedParams {
        if matches!(self, Self::Upload | Self::Delete) { &UPLOAD_PARAMS } else { &SupportedParams::NONE }
    }
}

/// Refuses an eventual bucket, in which two clients could get the same lock.
fn check_mode(name: &str, bucket: &Bucket) -> Result<(), Problem> {
    if bucket.is_linearizable() {
        return Ok(());
    }
    let detail = format!(
        "{name} is an eventual bucket, where two clients could get the same lock; \
         make it linearizable: PUT /v1/buckets/{name} with {{\"mode\":\"linearizable\"}}"
    );
    Err(Problem::new(Kind::BadRequest, detail))
}

/// A request that changes a state or its lock.
struct StateRequest<'a> {
    http: &'a HttpState,
    state: ObjectRequest,
    lock: ObjectRequest,
    timing: &'a mut RequestTiming,
}

impl<'a> StateRequest<'a> {
    /// `key` is that of the state or of its lock.
    async fn new(
        http: &'a HttpState,
        key: &Key,
        parts: &Parts,
        timing: &'a mut RequestTiming,
    ) -> Result<Self, Problem> {
        params::refuse_metadata(&parts.headers)?;
        let headers = RondoHeaders::read(&parts.headers)?.of_many_keys()?;
        let bucket = http.service().bucket(key.bucket());
        let options = headers.request_options(&Query::default(), &bucket, http.limits())?;
        // A state must not expire, whatever the bucket's `ttl` is.
        let options = RequestOptions { ttl: None, ..options };
        let name = key.key().strip_suffix(LOCK_SUFFIX).unwrap_or(key.key());
        let key = |name: &str| Key::new(key.bucket(), name).map_err(path::refused);
        let (state, lock, client) = (key(name)?, key(&format!("{name}{LOCK_SUFFIX}"))?, Client::of(&parts.extensions));
        // The limits of the access token have counted this request already.
        let admitted = ObjectRequest::of_many(http, &Client::ANYONE, state, options);
        let admitted = tokio::time::timeout(LIMIT_PATIENCE, admitted).await;
        let admitted =
            admitted.map_err(|_| admission::over_limit(Reason::BucketRate, "the bucket", LIMIT_PATIENCE))??;
        client.confirm(http)?;
        let state = ObjectRequest { client: client.clone(), ..admitted };
        let lock = ObjectRequest::admitted(http, &client, lock, options)?;
        Ok(Self { http, state, lock, timing })
    }

    /// Gives the lock to the client that `info` describes.
    async fn lock(&mut self, info: Bytes) -> Result<(), Problem> {
        let client = LockInfo::parse(&info)?;
        if client.id().is_none() {
            return Err(Problem::new(Kind::BadRequest, "the lock has no ID").naming("ID", ""));
        }
        while self.has_time() {
            if write(self.http, &self.lock, Some(info.clone()), Condition::Absent, self.timing).await? {
                return Ok(());
            }
            match self.holder().await? {
                // The client did not get the response to its first attempt.
                Some((holder, _)) if holder.id() == client.id() => return Ok(()),
                Some((holder, _)) => return Err(holder.refusal()),
                // The other client has just released the lock.
                None => {}
            }
        }
        Err(overtaken())
    }

    /// Removes the lock that `info` names. `terraform force-unlock` sends an empty body, and removes any lock.
    async fn unlock(&mut self, info: &Bytes) -> Result<(), Problem> {
        let client = if info.is_empty() { LockInfo::default() } else { LockInfo::parse(info)? };
        let Some((holder, unchanged)) = self.holder().await? else { return Ok(()) };
        if client.id().is_some() && client.id() != holder.id() {
            return Err(holder.refusal());
        }
        // If the condition does not hold, another request has removed this lock.
        write(self.http, &self.lock, None, unchanged, self.timing).await.map(drop)
    }

    /// Stores a new state, or deletes it. `id` is that of the client's lock.
    async fn replace(&mut self, value: Option<Bytes>, id: Option<&str>) -> Result<(), Problem> {
        while self.has_time() {
            let (_, unchanged) = read(self.http, &self.state, self.timing).await?;
            self.check_lock(id).await?;
            if write(self.http, &self.state, value.clone(), unchanged, self.timing).await? {
                return self.check_lock(id).await.map_err(|problem| problem.outcome(Outcome::Unknown));
            }
        }
        Err(overtaken())
    }

    /// Refuses a client that does not have the lock. One that does not use locks is refused while another has it.
    async fn check_lock(&mut self, id: Option<&str>) -> Result<(), Problem> {
        match self.holder().await? {
            Some((holder, _)) if id.is_none() || holder.id() != id => Err(holder.refusal()),
            None if id.is_some() => Err(Problem::new(Kind::Locked, "this client's lock was removed")),
            _ => Ok(()),
        }
    }

    /// The client that has the lock, and the condition that it still has it.
    async fn holder(&mut self) -> Result<Option<(LockInfo, Condition)>, Problem> {
        let (info, unchanged) = read(self.http, &self.lock, self.timing).await?;
        // A client can also write the lock as a plain object. If that is no lock info, only `force-unlock` removes it.
        Ok(info.map(|info| (LockInfo::parse(&info).unwrap_or_default(), unchanged)))
    }

    fn has_time(&self) -> bool {
        self.http.service().now() < self.state.deadline
    }
}

/// For a request that other requests have overtaken again and again until its deadline.
fn overtaken() -> Problem {
    let detail = "the state or its lock kept changing until the request timed out; nothing was written";
    Problem::new(Kind::TimedOut, detail).outcome(Outcome::NotApplied)
}

/// Reads an object. Also returns the condition that it has not changed since. If it has several versions, every node
/// returns the value of the same one.
async fn read(
    http: &HttpState,
    asked: &ObjectRequest,
    timing: &mut RequestTiming,
) -> Result<(Option<Bytes>, Condition), Problem> {
    let read = get::fetch(http, asked, timing).await;
    let object = read.map_err(|failure| failed(http, failure, asked, RequestKind::Write))?.object;
    let (now_us, conflict) = (http.service().wall_us(), asked.bucket.conflict);
    let value = object.shown(now_us, conflict).next().and_then(|version| version.value.clone());
    let unchanged = object.etag(now_us, conflict).map_or(Condition::Absent, |etag| Condition::AnyOf(Box::new([etag])));
    Ok((value, unchanged))
}

/// Writes JSON, or deletes an object. Returns false if the condition does not hold. Nothing is written then.
async fn write(
    http: &HttpState,
    asked: &ObjectRequest,
    value: Option<Bytes>,
    condition: Condition,
    timing: &mut RequestTiming,
) -> Result<bool, Problem> {
    let operation = value.map_or(operation::Operation::Delete, |json| operation::Operation::Put(json, of_type(JSON)));
    match carry_out(http, Write::new(http, asked, operation, Some(condition))?, timing).await {
        Err(problem) if problem.kind() == Kind::ConditionFailed => Ok(false),
        written => written.map(|_| true),
    }
}

/// What a client says about itself when it takes a lock. It has only the texts that are short enough to show.
#[derive(Debug, Default)]
struct LockInfo(BTreeMap<String, String>);

impl LockInfo {
    fn parse(body: &Bytes) -> Result<Self, Problem> {
        let refused = |error| Problem::new(Kind::BadRequest, format!("the lock is invalid: {error}"));
        let fields = Json::new(&json_body::decoded(body)?).fields().map_err(refused)?;
        let text = |(name, json): (String, Json)| match json.text(TEXT_BYTES_MAX) {
            // Without its ID, an UNLOCK would remove any lock.
            Err(error) if name == "ID" && json.raw().starts_with(b"\"") => Some(Err(refused(error))),
            text => Some(Ok((name, text.ok()?))),
        };
        fields.into_iter().filter_map(text).collect::<Result<_, _>>().map(Self)
    }

    fn id(&self) -> Option<&str> {
        self.0.get("ID").map(String::as_str).filter(|id| !id.is_empty())
    }

    /// The response to another client. Its members are those that Terraform expects, so it can show this client.
    fn refusal(&self) -> Problem {
        let detail = "another client holds the lock; if that client has exited, remove the lock with force-unlock";
        let known = SHOWN.iter().filter_map(|name| Some((name, self.0.get(*name)?)));
        known.fold(Problem::new(Kind::Locked, detail), |problem, (name, value)| problem.member(name, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn the_key_of_the_lock_takes_the_methods_of_an_object() {
        let of = |method: &str, name: &str| {
            let key = Key::new("infra", name).unwrap();
            Operation::of(&method.parse().unwrap(), &key)
        };
        for (method, of_state, of_lock) in [
            ("POST", Operation::Upload, Operation::Lock),
            ("DELETE", Operation::Delete, Operation::Unlock),
            ("LOCK", Operation::Lock, Operation::Lock),
            ("UNLOCK", Operation::Unlock, Operation::Unlock),
        ] {
            assert_eq!((of(method, "a/b"), of(method, "a/b.tflock")), (of_state, of_lock), "{method}");
        }
        for method in ["PUT", "PATCH", "lock", "PROPFIND"] {
            let route = crate::routes::route::Found::of(&method.parse().unwrap(), "/v1/terraform/infra/a").route("");
            assert_eq!(route.unwrap_err().kind(), Kind::MethodNotAllowed, "{method}");
        }
    }

    #[test]
    fn a_refusal_names_the_holder_as_terraform_expects_it() {
        let info = br#"{"ID":"7","Who":"ann@host","Created":"2026-01-31T12:00:00Z","type":"x","status":200}"#;
        let shown: Value =
            serde_json::from_slice(&LockInfo::parse(&info[..].into()).unwrap().refusal().json("-")).unwrap();
        assert_eq!((&shown["ID"], &shown["Who"]), (&"7".into(), &"ann@host".into()));
        assert_eq!((&shown["type"], &shown["status"]), (&"urn:rondo:problem:locked".into(), &423.into()));
        assert_eq!(shown.get("Version"), None, "Terraform would not accept an empty time, for example");
    }

    #[test]
    fn a_lock_is_an_object_with_an_id() {
        let id = |body: &[u8]| LockInfo::parse(&body.to_vec().into()).ok().map(|info| info.id().map(str::to_owned));
        assert_eq!(id(br#"{"ID":"7"}"#), Some(Some("7".into())));
        for nameless in [&b"{}"[..], br#"{"ID":""}"#, br#"{"ID":7}"#, br#"{"id":"7"}"#] {
            assert_eq!(id(nameless), Some(None));
        }
        for bad in [&b""[..], b"[]", b"7", b"{"] {
            assert_eq!(id(bad), None);
        }
    }
}

//! `/v1/terraform/{bucket}/{name}`: stores the state files of Terraform and OpenTofu, for their `http` backend.
//!
//! A state is the object `{name}` in a linearizable bucket. Its lock is the object `{name}.tflock`, which holds the
//! lock's ID and a description of the client. A client creates the lock, reads the state, uploads a new one and deletes
//! the lock.
//!
//! - **Y6** One client at a time has the lock. It is created only if there is none, and is never replaced.
//! - **Y7** The next client that gets the lock reads every upload that succeeded before.
//! - **Y8** An upload never replaces a state that was stored after its client lost the lock.
//!
//! The lock and the state are two objects, so no single step can check one and write the other. That allows this race:
//!
//! 1. Ann's upload checks the lock, and finds that she holds it.
//! 2. Bob removes her lock with `force-unlock`, takes the lock, and reads the state.
//! 3. Bob may also upload a new state.
//! 4. Ann's upload writes the state.
//!
//! So that step 4 cannot undo step 3 (Y8), an upload replaces only the version that was there before it checked the
//! lock. If Bob uploads nothing, step 4 succeeds although he has not read Ann's state. So an upload also checks the
//! lock after its write, and reports a failure if it has lost the lock (Y7).
//!
//! In this file, `state` is Terraform's state. The server's [`HttpState`] is called `http`.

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
/// How long a change waits for the rate limits of its bucket. It waits rather than fail at once, because Terraform
/// retries a request only twice.
const RATE_LIMIT_WAIT_MAX: Duration = Duration::from_secs(5);
/// The parameters of an upload: the ID of the client's lock.
const UPLOAD_PARAMS: SupportedParams = SupportedParams { values: &["ID"], flags: &[] };
/// The members of [`LockInfo`] that Terraform shows to its user when another client has the lock.
const SHOWN_MEMBERS: [&str; 7] = ["ID", "Operation", "Info", "Who", "Version", "Created", "Path"];

/// `GET | HEAD /v1/terraform/{bucket}/{name}`. After a check of the path and the bucket, this is an ordinary read.
pub(crate) async fn get(call: Call<'_>) -> HandlerResult {
    requested_key(call.state, call.rest)?;
    get::get(call).await
}

/// Parses the key of a state or of its lock, and checks that its bucket is linearizable.
fn requested_key(http: &HttpState, rest: &str) -> Result<Key, Problem> {
    let PathTarget::Object(key) = path::parse(rest)? else {
        return Err(Problem::new(Kind::NoSuchRoute, "states are at /v1/terraform/{bucket}/{name}"));
    };

    check_mode(key.bucket(), &http.service().bucket(key.bucket()))?;
    Ok(key)
}

/// `POST | DELETE | LOCK | UNLOCK /v1/terraform/{bucket}/{name}`
pub(crate) async fn change(call: Call<'_>) -> HandlerResult {
    let Call { state: http, parts, incoming, rest, timing, .. } = call;
    let key = requested_key(http, rest)?;
    let operation = Operation::of(&parts.method, &key);
    let client = Client::of(&parts.extensions);
    let query = Query::parse(parts.uri.query(), operation.params())?;

    let mut upload_permit = http.admit(Class::Upload, &client)?;
    let bytes_max = http.value_bytes_max(&http.service().bucket(key.bucket()), &client);
    let limits = BodyLimits { bytes_max, stall: http.limits().body_stall() };
    let body = body::collect(incoming, limits, &mut upload_permit).await?;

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
    /// Behind a proxy that refuses LOCK and UNLOCK, a client can send POST and DELETE to the lock's key instead.
    fn of(method: &Method, key: &Key) -> Self {
        let is_lock_key = key.key().ends_with(LOCK_SUFFIX);
        match method.as_str() {
            "LOCK" => Self::Lock,
            "POST" if is_lock_key => Self::Lock,
            "POST" => Self::Upload,
            "DELETE" if !is_lock_key => Self::Delete,
            // UNLOCK, or a DELETE of the lock's key. The router passes no other method to this handler.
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
    /// The request for the object that holds the state.
    state: ObjectRequest,
    /// The request for the object that holds the lock.
    lock: ObjectRequest,
    timing: &'a mut RequestTiming,
}

/// The client that has the lock.
struct Holder {
    info: LockInfo,
    /// The condition that this client still has the lock.
    unchanged: Condition,
}

impl<'a> StateRequest<'a> {
    /// `key` can be the key of the state or of its lock.
    async fn new(
        http: &'a HttpState,
        key: &Key,
        parts: &Parts,
        timing: &'a mut RequestTiming,
    ) -> Result<Self, Problem> {
        params::refuse_metadata(&parts.headers)?;
        // `of_many_keys` refuses `Rondo-Context` and `Rondo-Ttl`.
        let headers = RondoHeaders::read(&parts.headers)?.of_many_keys()?;
        let bucket = http.service().bucket(key.bucket());
        let options = headers.request_options(&Query::default(), &bucket, http.limits())?;

        // A state must not expire, whatever the bucket's `ttl` is.
        let options = RequestOptions { ttl: None, ..options };

        let name = key.key().strip_suffix(LOCK_SUFFIX).unwrap_or(key.key());
        let state_key = Key::new(key.bucket(), name).map_err(path::refused)?;
        let lock_key = Key::new(key.bucket(), &format!("{name}{LOCK_SUFFIX}")).map_err(path::refused)?;
        let client = Client::of(&parts.extensions);

        // Despite its name, `for_bulk_request` builds the request for one key. It waits for the rate limits of both the
        // bucket and the client. The client's limits have counted this request already, so it gets an anonymous client,
        // which has no limits. The real client is put back below.
        let admitting = ObjectRequest::for_bulk_request(http, &Client::ANYONE, state_key, options);
        let Ok(admitted) = tokio::time::timeout(RATE_LIMIT_WAIT_MAX, admitting).await else {
            return Err(admission::over_limit(Reason::BucketRate, "the bucket", RATE_LIMIT_WAIT_MAX));
        };
        let admitted = admitted?;

        // The access token may have been revoked during the upload or the wait.
        client.confirm(http)?;

        let state = ObjectRequest { client: client.clone(), ..admitted };
        let lock = ObjectRequest::admitted(http, &client, lock_key, options)?;
        Ok(Self { http, state, lock, timing })
    }

    /// Gives the lock to the client that `info` describes.
    async fn lock(&mut self, info: Bytes) -> Result<(), Problem> {
        let client = LockInfo::parse(&info)?;
        if client.id().is_none() {
            return Err(Problem::new(Kind::BadRequest, "the lock has no ID").naming("ID", ""));
        }

        while self.has_time() {
            let was_created =
                write_if(self.http, &self.lock, Some(info.clone()), Condition::Absent, self.timing).await?;
            if was_created {
                return Ok(());
            }

            match self.holder().await? {
                // This is a retry: the client did not get the response to its first attempt.
                Some(holder) if holder.info.id() == client.id() => return Ok(()),
                Some(holder) => return Err(holder.info.refusal()),
                // The other client has just released the lock, so try again.
                None => {}
            }
        }

        Err(kept_changing())
    }

    /// Removes the lock that `info` names. `terraform force-unlock` sends an empty body, and removes any lock.
    async fn unlock(&mut self, info: &Bytes) -> Result<(), Problem> {
        let client = if info.is_empty() { LockInfo::default() } else { LockInfo::parse(info)? };

        let Some(holder) = self.holder().await? else { return Ok(()) };
        if client.id().is_some() && client.id() != holder.info.id() {
            return Err(holder.info.refusal());
        }

        // If the condition does not hold, another request has already removed this lock, which is a success too.
        write_if(self.http, &self.lock, None, holder.unchanged, self.timing).await?;
        Ok(())
    }

    /// Stores a new state, or deletes the state if `value` is `None`. `lock_id` is the ID of the client's lock.
    async fn replace(&mut self, value: Option<Bytes>, lock_id: Option<&str>) -> Result<(), Problem> {
        while self.has_time() {
            // Read before checking the lock, so that the write cannot replace a later holder's state (Y8).
            let (_, unchanged) = read(self.http, &self.state, self.timing).await?;
            self.check_lock(lock_id).await?;

            let was_written = write_if(self.http, &self.state, value.clone(), unchanged, self.timing).await?;
            if was_written {
                // If the lock is gone by now, its next holder may have read the state before this write (Y7).
                return self.check_lock(lock_id).await.map_err(|problem| problem.outcome(Outcome::Unknown));
            }
        }

        Err(kept_changing())
    }

    /// Refuses a client that may not change the state. A client that does not use locks sends no `lock_id`.
    async fn check_lock(&mut self, lock_id: Option<&str>) -> Result<(), Problem> {
        match (self.holder().await?, lock_id) {
            (None, None) => Ok(()),
            (None, Some(_)) => Err(Problem::new(Kind::Locked, "this client's lock was removed")),
            (Some(holder), Some(id)) if holder.info.id() == Some(id) => Ok(()),
            (Some(holder), _) => Err(holder.info.refusal()),
        }
    }

    /// Reads the lock. Returns `None` if no client has it.
    async fn holder(&mut self) -> Result<Option<Holder>, Problem> {
        let (value, unchanged) = read(self.http, &self.lock, self.timing).await?;
        let Some(value) = value else { return Ok(None) };

        // A client can also write the lock as a plain object. If its value is not valid, the lock has no ID, so only
        // `force-unlock` removes it.
        let info = LockInfo::parse(&value).unwrap_or_default();
        Ok(Some(Holder { info, unchanged }))
    }

    fn has_time(&self) -> bool {
        self.http.service().now() < self.state.deadline
    }
}

/// The error for a request that has found the object changed by another request at every attempt, until its deadline.
fn kept_changing() -> Problem {
    let detail = "the state or its lock kept changing until the request timed out; nothing was written";
    Problem::new(Kind::TimedOut, detail).outcome(Outcome::NotApplied)
}

/// Reads an object. Returns its value, and the condition that it has not changed since this read.
async fn read(
    http: &HttpState,
    request: &ObjectRequest,
    timing: &mut RequestTiming,
) -> Result<(Option<Bytes>, Condition), Problem> {
    let fetched = get::fetch(http, request, timing).await;
    // The client's request is a write, so the error must state an outcome, even though this step only reads.
    let get::Fetched { read, began_us } =
        fetched.map_err(|failure| failed(http, failure, request, RequestKind::Write))?;

    // `shown` yields the versions that a reader sees. If there are several, every node takes the same first one.
    let conflict = request.bucket.conflict;
    let value = read.object.shown(began_us, conflict).next().and_then(|version| version.value.clone());

    let unchanged = match read.object.etag(began_us, conflict) {
        Some(etag) => Condition::AnyOf(Box::new([etag])),
        None => Condition::Absent,
    };
    Ok((value, unchanged))
}

/// Stores JSON, or deletes the object if `value` is `None`. If the condition does not hold, writes nothing and returns
/// false.
async fn write_if(
    http: &HttpState,
    request: &ObjectRequest,
    value: Option<Bytes>,
    condition: Condition,
    timing: &mut RequestTiming,
) -> Result<bool, Problem> {
    let operation = match value {
        Some(json) => operation::Operation::Put(json, of_type(JSON)),
        None => operation::Operation::Delete,
    };
    let write = Write::new(http, request, operation, Some(condition))?;

    match carry_out(http, write, timing).await {
        Ok(_) => Ok(true),
        Err(problem) if problem.kind() == Kind::ConditionFailed => Ok(false),
        Err(problem) => Err(problem),
    }
}

/// What a client says about itself when it takes a lock. Only the strings that are short enough to show are kept.
#[derive(Debug, Default)]
struct LockInfo(BTreeMap<String, String>);

impl LockInfo {
    fn parse(body: &Bytes) -> Result<Self, Problem> {
        let refused = |error| Problem::new(Kind::BadRequest, format!("the lock is invalid: {error}"));
        let fields = Json::new(&json_body::decoded(body)?).fields().map_err(refused)?;

        let mut texts = BTreeMap::new();
        for (name, json) in fields {
            match json.text(TEXT_BYTES_MAX) {
                Ok(text) => {
                    texts.insert(name, text);
                }
                // An ID that is a string must not be skipped, because an UNLOCK without an ID removes any lock.
                Err(error) if name == "ID" && json.raw().starts_with(b"\"") => return Err(refused(error)),
                Err(_) => {}
            }
        }
        Ok(Self(texts))
    }

    fn id(&self) -> Option<&str> {
        self.0.get("ID").map(String::as_str).filter(|id| !id.is_empty())
    }

    /// The error for a client that finds the lock taken. It has the members with which Terraform shows the holder.
    fn refusal(&self) -> Problem {
        let detail = "another client holds the lock; if that client has exited, remove the lock with force-unlock";
        let mut problem = Problem::new(Kind::Locked, detail);

        for name in SHOWN_MEMBERS {
            if let Some(value) = self.0.get(name) {
                problem = problem.member(name, &value);
            }
        }
        problem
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
            let route =
                crate::routes::route::RouteMatch::of(&method.parse().unwrap(), "/v1/terraform/infra/a").route("");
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

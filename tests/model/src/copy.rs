//! A single copy of a key: what each request does to it, and what it answers.

use std::fmt;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::history::{Answer, Bucket, Call, Condition, KeyHistory, Kind, Operation, Request, Time};

/// A set of calls, with one bit for each index.
pub(crate) type Calls = u128;

/// When a value expires. A client knows only that some node has set this between the request and the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Expiry {
    earliest: Time,
    latest: Time,
    clock_error: Duration,
}

impl Expiry {
    /// The expiry that a write gives to a value, unless it keeps the present one.
    pub(crate) fn set_by(call: &Call, bucket: Bucket, clock_error: Duration) -> Option<Self> {
        let ttl = call.request.ttl.or(bucket.ttl).filter(|_| call.request.operation != Operation::Delete)?;
        let earliest = (call.began + ttl).saturating_sub(clock_error);
        Some(Self { earliest, latest: call.ended + ttl + clock_error, clock_error })
    }

    pub(crate) fn may_have_passed(self, time: Time) -> bool {
        self.earliest <= time + self.clock_error
    }

    pub(crate) fn has_passed(self, time: Time) -> bool {
        self.latest + self.clock_error < time
    }
}

/// Whether a write leaves the TTL of an existing value alone. This is the table in docs/app/objects.md, "Values that expire".
pub(crate) fn keeps_ttl(request: &Request, kind: Kind) -> bool {
    match &request.operation {
        Operation::Put(_) | Operation::Refresh | Operation::Delete => false,
        Operation::Add(field, _) if field.is_empty() && kind == Kind::Linearizable => request.keeps_ttl,
        Operation::Get | Operation::Patch(_) | Operation::JsonPatch(_) | Operation::Add(..) => {
            request.keeps_ttl || request.ttl.is_none()
        }
    }
}

/// The state of the copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SingleCopy {
    value: Option<Value>,
    expiry: Option<Expiry>,
    /// The calls whose answers name the present version by their ETags and contexts.
    current: Calls,
}

impl SingleCopy {
    /// Returns the states that the call with this index can leave. There is none if the copy cannot have given its answer.
    /// There are two if the value may or may not have expired. The call has happened by the time `now`.
    pub(crate) fn after(&self, history: &KeyHistory, index: usize, now: Time, clock_error: Duration) -> Vec<Self> {
        let call = &history.calls[index];
        let alive = self.expiry.is_none_or(|expiry| !expiry.has_passed(call.began)).then_some(self);
        let hidden = Self { current: self.current, ..Self::default() };
        let expired = self.expiry.is_some_and(|expiry| expiry.may_have_passed(now)).then_some(&hidden);
        let step = |seen: &Self| {
            let (written, is_allowed) = (seen.written(history, index, clock_error), seen.allows(history, call));
            match &call.answer {
                Answer::Read(_) => {
                    seen.shows(call).then(|| Self { current: self.current | 1 << index, ..self.clone() })
                }
                Answer::Refused(_) => (written.is_none() || is_allowed != Some(true)).then(|| self.clone()),
                _ => written.filter(|_| is_allowed != Some(false)).filter(|copy| copy.has_sum_of(call)),
            }
        };
        alive.into_iter().chain(expired).filter_map(step).collect()
    }

    fn shows(&self, read: &Call) -> bool {
        let [version] = read.versions() else { return read.versions().is_empty() && self.value.is_none() };
        let has_expiry = match (self.expiry, version.expires) {
            // The header has whole seconds.
            (Some(it), Some(shown)) => it.earliest <= shown + Duration::from_secs(1) && shown <= it.latest,
            (expiry, shown) => expiry.is_none() && shown.is_none(),
        };
        self.value.as_ref() == Some(&version.value) && version.conflicts.is_empty() && has_expiry
    }

    fn has_sum_of(&self, call: &Call) -> bool {
        let (Operation::Add(field, _), Answer::Written(sum)) = (&call.request.operation, &call.answer) else {
            return true;
        };
        self.value.as_ref().and_then(|value| value.pointer(field)?.as_i64()) == *sum
    }

    /// Whether the conditions of a write hold. In a linearizable bucket, a context is one of them. `None` if that depends on
    /// whether a key without a value has left the disks (docs/app/linearizable.md, "Limits").
    fn allows(&self, history: &KeyHistory, Call { request, .. }: &Call) -> Option<bool> {
        let is_current = |call: usize| self.current >> call & 1 == 1;
        let holds = request.condition.is_none_or(|condition| match condition {
            Condition::Absent => self.value.is_none(),
            Condition::Present => self.value.is_some(),
            Condition::Matches(call) => self.value.is_some() && is_current(call),
        });
        let is_condition = history.bucket.kind == Kind::Linearizable && request.operation != Operation::Refresh;
        let Some(source) = request.context.filter(|_| holds && is_condition) else { return Some(holds) };
        let matches_after_reaping = history.calls[source].etag.is_none();
        (self.value.is_some() || is_current(source) == matches_after_reaping).then(|| is_current(source))
    }

    /// The state after a write whose conditions hold. `None` if it cannot be carried out.
    fn written(&self, history: &KeyHistory, index: usize, clock_error: Duration) -> Option<Self> {
        let (call, before) = (&history.calls[index], self.value.clone());
        let (value, current) = match &call.request.operation {
            Operation::Get => return None,
            Operation::Put(value) => (Some(value.clone()), 0),
            Operation::Patch(patch) => (Some(patched(before, patch)), 0),
            Operation::JsonPatch(steps) => (Some(steps.iter().try_fold(before?, stepped)?), 0),
            Operation::Add(field, amount) => (Some(added(before, field, *amount, &call.request)?), 0),
            Operation::Refresh => (Some(before?), if history.bucket.kind == Kind::Merge { 0 } else { self.current }),
            Operation::Delete => (None, 0),
        };
        let keeps = self.value.is_some() && keeps_ttl(&call.request, history.bucket.kind);
        let expiry = if keeps { self.expiry } else { Expiry::set_by(call, history.bucket, clock_error) };
        Some(Self { value, expiry, current: current | 1 << index })
    }
}

/// RFC 7396, section 2.
pub(crate) fn patched(target: Option<Value>, patch: &Value) -> Value {
    let Value::Object(changes) = patch else { return patch.clone() };
    let mut members = if let Some(Value::Object(members)) = target { members } else { Default::default() };
    for (name, change) in changes {
        let before = members.remove(name);
        if !change.is_null() {
            members.insert(name.clone(), patched(before, change));
        }
    }
    Value::Object(members)
}

/// One operation of RFC 6902, section 4, on a member of an object. `None` if it fails.
fn stepped(mut target: Value, step: &Value) -> Option<Value> {
    fn parent<'a>(target: &'a mut Value, pointer: &Value) -> Option<(&'a mut Map<String, Value>, String)> {
        let (parent, name) = pointer.as_str()?.rsplit_once('/')?;
        Some((target.pointer_mut(parent)?.as_object_mut()?, name.into()))
    }
    let mut remove = |pointer: &Value| parent(&mut target, pointer).and_then(|(members, name)| members.remove(&name));
    let value = match step["op"].as_str()? {
        "remove" => return remove(&step["path"]).and(Some(target)),
        "test" => remove(&step["path"]).filter(|found| *found == step["value"])?,
        "replace" => remove(&step["path"]).and(Some(step["value"].clone()))?,
        "move" => remove(&step["from"])?,
        "copy" => target.pointer(step["from"].as_str()?)?.clone(),
        _ => step["value"].clone(),
    };
    let (members, name) = parent(&mut target, &step["path"])?;
    members.insert(name, value);
    Some(target)
}

/// Adds to the whole value, or to one of its members. `None` if that is no whole number, or if the sum is out of bounds.
fn added(target: Option<Value>, field: &str, amount: i64, request: &Request) -> Option<Value> {
    let before = target.as_ref().and_then(|value| value.pointer(field)).map_or(Some(0), Value::as_i64)?;
    let bounds = request.min.unwrap_or(i64::MIN)..=request.max.unwrap_or(i64::MAX);
    let sum = before.checked_add(amount).filter(|sum| bounds.contains(sum))?;
    Some(field.strip_prefix('/').map_or(json!(sum), |name| patched(target, &json!({ name: sum }))))
}

impl fmt::Display for SingleCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(value) = &self.value else { return f.write_str("no value") };
        write!(f, "{value}")?;
        let Some(Expiry { earliest, latest, .. }) = self.expiry else { return Ok(()) };
        write!(f, " until {:.3}..{:.3}", earliest.as_secs_f64(), latest.as_secs_f64())
    }
}

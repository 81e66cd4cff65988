//! Calls as HTTP (docs/reference/api.md), by themselves or as the line of a batch.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde_json::{Value, json};

use crate::history::{Answer, Call, Condition, KeyHistory, Kind, Operation, Quorum, Request, Version};

/// The deadline of a single request. The clients leave a silent node only after a longer time.
const TIMEOUT: &str = "1500ms";

/// One attempt of a call.
#[derive(Clone, Debug)]
pub struct HttpRequest {
    /// The method.
    pub method: &'static str,
    /// The path and the query.
    pub target: String,
    /// The headers, without `Host` and `Content-Length`.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: String,
}

/// The response to it.
#[derive(Debug)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: String,
}

/// What a response says.
#[derive(Debug, Default)]
pub(super) struct Reply {
    pub(super) answer: Answer,
    pub(super) context: Option<String>,
    pub(super) etag: Option<String>,
    pub(super) is_sloppy: bool,
    /// Whether the node has refused a retry as too late.
    pub(super) is_forgotten: bool,
    /// Whether it has refused a line because a later one has taken effect.
    pub(super) is_overtaken: bool,
    /// Whether it has marked the answer as that of an earlier attempt.
    pub(super) is_replayed: bool,
    /// Whether it has said that its refusal holds for all attempts.
    pub(super) is_final: bool,
}

impl Reply {
    /// Whether another attempt may succeed.
    pub(super) fn may_pass(&self) -> bool {
        matches!(self.answer, Answer::NotApplied | Answer::Unknown) && !self.is_forgotten && !self.is_overtaken
    }
}

/// Translates between calls and HTTP.
#[derive(Debug)]
pub(super) struct Codec {
    /// The time since 1970 at which the clients began.
    pub(super) epoch: Duration,
    /// What each plain value has at its end, to make it large. The history leaves it out.
    pub(super) padding: String,
}

impl Codec {
    /// The request for one call, or for the lines of one batch.
    pub(super) fn request(&self, history: &KeyHistory, calls: Range<usize>) -> HttpRequest {
        let alone = |index: usize| {
            let request = &history.calls[index].request;
            let (options, body) = (options(history, request), self.body(request, index));
            (if request.is_batched { batch } else { single })(history, request, options, body)
        };
        let (first, mut http) = (calls.start, alone(calls.start));
        http.body.extend(calls.clone().skip(1).map(|index| alone(index).body));
        let has_key = history.calls[calls].iter().any(|call| call.request.has_key);
        http.headers.extend(has_key.then(|| ("Idempotency-Key", format!("{}-{first}", history.key))));
        http
    }

    fn body(&self, request: &Request, index: usize) -> String {
        match &request.operation {
            Operation::Put(Value::String(text)) => format!("\"{text}{}\"", self.padding),
            // A new price is spelled 9.50. A client that has parsed it sends 9.5 back.
            Operation::Put(value) | Operation::Patch(value) => {
                value.to_string().replace(&format!(":{index}.5"), &format!(":{index}.50"))
            }
            Operation::JsonPatch(steps) => json!(steps).to_string(),
            _ => String::new(),
        }
    }

    pub(super) fn reply(
        &self,
        history: &KeyHistory,
        Call { request, line, .. }: &Call,
        response: &HttpResponse,
    ) -> Reply {
        let is_line = request.is_batched && response.status == 200;
        let text = if is_line { response.body.lines().nth(line.unwrap_or(0)) } else { Some(&*response.body) };
        let body = text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let line = if is_line { body } else { as_line(history, request, response, body) };
        let is_sloppy = response.headers.get("rondo-quorum").map_or(history.bucket.is_sloppy, |kind| kind == "sloppy");
        self.reply_in(&line, request, is_sloppy)
    }

    /// Reads the line of a batch's response.
    pub(super) fn reply_in(&self, line: &Value, request: &Request, is_sloppy: bool) -> Reply {
        let (is_read, error) = (request.operation == Operation::Get, &line["error"]);
        let problem = error["type"].as_str().unwrap_or_default().trim_start_matches("urn:rondo:problem:");
        let answer = match (line["status"].as_u64().unwrap_or(0), line["siblings"].as_array()) {
            (409, _) if problem == "overtaken" => Answer::NotApplied,
            (200, _) if is_read => Answer::Read(vec![self.version(line)]),
            (404, _) if is_read => Answer::Read(Vec::new()),
            (409, Some(siblings)) if is_read => Answer::Read(siblings.iter().map(|it| self.version(it)).collect()),
            (200 | 204, _) => Answer::Written(line["value"].as_i64()),
            (404 | 409 | 412, _) if !is_read => Answer::Refused(problem.into()),
            (503 | 504, _) if error["outcome"] == "unknown" => Answer::Unknown,
            (429 | 503 | 504 | 507, _) => Answer::NotApplied,
            _ => Answer::Unexpected(line.to_string()),
        };
        let has_succeeded = matches!(answer, Answer::Read(_) | Answer::Written(_));
        let [context, etag] = ["context", "etag"].map(|it| line[it].as_str().filter(|_| has_succeeded).map(Into::into));
        Reply {
            answer,
            context,
            // The model knows only the ETags of versions.
            etag: etag.filter(|_| line["status"] != 404),
            is_sloppy: is_sloppy && has_succeeded,
            is_forgotten: problem == "outcome-forgotten",
            is_overtaken: problem == "overtaken",
            is_replayed: line["replayed"] == true,
            is_final: line["final"] == true,
        }
    }

    fn version(&self, json: &Value) -> Version {
        let value = match (&json["value"], json["text"].as_str()) {
            (Value::String(text), _) => text.strip_suffix(&self.padding).unwrap_or("a damaged value").into(),
            (_, Some(text)) => text.parse().unwrap_or_else(|_| text.into()),
            (value, None) => value.clone(),
        };
        let expires = json["expires"].as_str().map(|text| {
            let time: jiff::Timestamp = text.parse().expect("a node writes times as in RFC 3339");
            time.as_duration().unsigned_abs().saturating_sub(self.epoch)
        });
        let mut conflicts = Vec::from_iter(json["conflicts"].as_u64().map(|count| ("conflicts".into(), count.into())));
        for (pointer, values) in json["conflicts"].as_object().into_iter().flatten() {
            conflicts.extend(values.as_array().into_iter().flatten().map(|value| (pointer.clone(), value.clone())));
        }
        Version { value, expires, conflicts }
    }
}

/// The options of a request, with the names that they have in a batch.
type Options = Vec<(&'static str, Value)>;

fn options(history: &KeyHistory, request: &Request) -> Options {
    let mut options = Options::new();
    options.extend(request.context.map(|call| ("context", json!(history.calls[call].context))));
    options.extend(request.condition.map(|condition| match condition {
        Condition::Absent => ("if_none_match", json!("*")),
        Condition::Present => ("if_match", json!("*")),
        Condition::Matches(call) => ("if_match", json!(history.calls[call].etag)),
    }));
    options.extend(request.ttl.map(|ttl| ("ttl", json!(ttl.as_secs()))));
    options.extend(request.keeps_ttl.then_some(("keep_ttl", json!(true))));
    let level = match request.quorum {
        Quorum::Majority => None,
        Quorum::One => Some("one"),
        Quorum::All => Some("all"),
        Quorum::Local => Some("local-quorum"),
        Quorum::Each => Some("each-quorum"),
    };
    options.extend(level.map(|level| (if request.operation == Operation::Get { "r" } else { "w" }, json!(level))));
    if let Operation::Add(field, amount) = &request.operation {
        options.push(("add", json!(amount)));
        options.extend(request.min.map(|min| ("min", json!(min))));
        options.extend(request.max.map(|max| ("max", json!(max))));
        options.extend((!field.is_empty()).then(|| ("field", json!(field))));
    }
    options
}

/// The method of an operation, and its `op` in a batch.
fn names(operation: &Operation) -> (&'static str, &'static str) {
    match operation {
        Operation::Get => ("GET", "get"),
        Operation::Put(_) => ("PUT", "put"),
        Operation::Patch(_) | Operation::JsonPatch(_) | Operation::Refresh => ("PATCH", "patch"),
        Operation::Add(..) => ("POST", "add"),
        Operation::Delete => ("DELETE", "delete"),
    }
}

/// The content type of a request's body, and its member in a batch.
fn body_names(request: &Request) -> (&'static str, &'static str) {
    match request.operation {
        Operation::JsonPatch(_) => ("application/json-patch+json", "json_patch"),
        _ => ("application/json", "value"),
    }
}

fn reads_document(history: &KeyHistory, request: &Request) -> bool {
    request.operation == Operation::Get && history.bucket.kind == Kind::Merge
}

fn single(history: &KeyHistory, request: &Request, mut options: Options, body: String) -> HttpRequest {
    let mut target = format!("/v1/kv/{}/{}?timeout={TIMEOUT}", history.bucket.name(), history.key);
    let mut headers = Vec::from_iter((!body.is_empty()).then(|| ("Content-Type", body_names(request).0.into())));
    options.extend(reads_document(history, request).then_some(("conflicts", json!(true))));
    for (name, value) in options {
        let text = value.as_str().map_or_else(|| value.to_string(), String::from);
        match name {
            "context" => headers.push(("Rondo-Context", text)),
            "if_none_match" => headers.push(("If-None-Match", text)),
            "if_match" => headers.push(("If-Match", if text == "*" { text } else { format!("\"{text}\"") })),
            _ => target += &format!("&{name}={text}"),
        }
    }
    HttpRequest { method: names(&request.operation).0, target, headers, body }
}

fn batch(history: &KeyHistory, request: &Request, mut options: Options, value: String) -> HttpRequest {
    let (op, bucket) = (names(&request.operation).1, history.bucket.name());
    options.extend([("op", json!(op)), ("bucket", json!(bucket)), ("key", json!(history.key))]);
    let mut members: Vec<_> = options.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    members.extend((!value.is_empty()).then(|| format!("\"{}\":{value}", body_names(request).1)));
    let headers = vec![("Content-Type", "application/x-ndjson".into())];
    HttpRequest { method: "POST", target: "/v1/batch".into(), headers, body: format!("{{{}}}\n", members.join(",")) }
}

/// A call as the line of a batch. One that is not batched can be a `renew`, or ask for `conflicts`.
pub(super) fn line(history: &KeyHistory, request: &Request) -> Value {
    let mut line = json!({ "op": names(&request.operation).1, "bucket": history.bucket.name(), "key": history.key });
    options(history, request).into_iter().for_each(|(name, value)| line[name] = value);
    match &request.operation {
        Operation::Put(value) | Operation::Patch(value) => line["value"] = value.clone(),
        Operation::Refresh => line["op"] = "renew".into(),
        _ if reads_document(history, request) && !request.is_batched => line["conflicts"] = true.into(),
        _ => {}
    }
    line
}

/// The line that a batch would have for this response.
fn as_line(history: &KeyHistory, request: &Request, response: &HttpResponse, mut body: Value) -> Value {
    let mut line = match response.status {
        200 if reads_document(history, request) => body,
        ..300 => json!({ "value": body }),
        _ => json!({ "siblings": body.get_mut("siblings").map(Value::take), "error": body }),
    };
    line["status"] = response.status.into();
    line["replayed"] = response.headers.contains_key("idempotency-replayed").into();
    line["final"] = response.headers.contains_key("idempotency-final").into();
    for (name, header) in [("context", "rondo-context"), ("etag", "etag"), ("expires", "rondo-expires")] {
        line[name] = json!(response.headers.get(header).map(|text| text.trim_matches('"')));
    }
    line
}

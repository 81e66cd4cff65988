//! Transactions, single requests and listings as HTTP (docs/app/transactions.md).

use std::time::Duration;

use serde_json::{Value, json};

use super::requests::{Request, key_in};
use crate::{HttpRequest, HttpResponse};

/// What a response says.
#[derive(Debug)]
pub(super) enum Reply {
    /// A result for each line, or the items of a listing.
    Done(Vec<Value>),
    /// A line does not fit its key. The problem has its number in `line`.
    Refused(Value),
    NotApplied,
    Unknown,
    /// The keys may have forgotten an earlier attempt.
    Forgotten,
    /// The contract has no such response.
    Unexpected(String),
}

pub(super) fn request(request: &Request, timeout: Duration) -> HttpRequest {
    let timeout = format!("timeout={}ms", timeout.as_millis());
    match request {
        Request::Transaction(lines) => HttpRequest {
            method: "POST",
            target: format!("/v1/transaction?{timeout}"),
            // Without a `User-Agent`, a missing key would have no ETag.
            headers: vec![("Content-Type", "application/x-ndjson".into()), ("User-Agent", "model".into())],
            body: Vec::from_iter(lines.iter().map(Value::to_string)).join("\n"),
        },
        Request::Single(line) => single(line, &timeout),
        Request::Listing { bucket, round, has_index, .. } => {
            let keys = if *has_index { format!("index=last&typed&eq={round}") } else { format!("prefix=r{round}-") };
            let target = format!("/v1/kv/{bucket}?{keys}&{timeout}");
            HttpRequest { method: "GET", target, headers: Vec::new(), body: String::new() }
        }
    }
}

fn single(line: &Value, timeout: &str) -> HttpRequest {
    let mut target = format!("/v1/kv/{}/{}?{timeout}", line["bucket"].as_str().unwrap_or_default(), key_in(line));
    target.extend(line["add"].as_i64().map(|amount| format!("&add={amount}")));
    let (method, content) = match line["op"].as_str() {
        Some("put") => ("PUT", Some(("application/json", &line["value"]))),
        Some("patch") => ("PATCH", Some(("application/json-patch+json", &line["json_patch"]))),
        Some("add") => ("POST", None),
        _ => ("GET", None),
    };
    let mut headers = Vec::from_iter(content.map(|(kind, _)| ("Content-Type", kind.to_owned())));
    headers.extend(line["if_match"].as_str().map(|etag| ("If-Match", format!("\"{etag}\""))));
    headers.extend(line["if_none_match"].as_str().map(|any| ("If-None-Match", any.to_owned())));
    HttpRequest { method, target, headers, body: content.map(|(_, body)| body.to_string()).unwrap_or_default() }
}

pub(super) fn reply(request: &Request, response: &HttpResponse) -> Reply {
    let mut body: Value = serde_json::from_str(&response.body).unwrap_or_default();
    let results = match (response.status, request) {
        (503, _) if body["type"] == "urn:rondo:problem:outcome-forgotten" => return Reply::Forgotten,
        (503 | 504, _) if body["outcome"] == "unknown" => return Reply::Unknown,
        (429 | 503 | 504 | 507, _) => return Reply::NotApplied,
        (409 | 412, Request::Transaction(_)) => return Reply::Refused(body),
        (409 | 412, Request::Single(_)) => {
            body["line"] = 1.into();
            return Reply::Refused(body);
        }
        (200, Request::Listing { .. }) => match (body["items"].as_array(), &body["next"]) {
            (Some(items), Value::Null) => return Reply::Done(items.clone()),
            // The few keys nearly always fit into one page.
            (Some(_), _) => return Reply::NotApplied,
            (None, _) => Vec::new(),
        },
        (200, Request::Transaction(_)) => {
            response.body.lines().map(|line| serde_json::from_str::<Value>(line).unwrap_or_default()).collect()
        }
        (status, Request::Single(line)) => {
            let etag = response.headers.get("etag").filter(|_| status == 200).map(|etag| etag.trim_matches('"'));
            let value = (status == 200).then_some(body);
            vec![json!({ "status": status, "key": line["key"], "etag": etag, "value": value })]
        }
        _ => Vec::new(),
    };
    let lines = request.lines();
    if !results.is_empty() && results.len() == lines.len() && lines.iter().zip(&results).all(fits) {
        return Reply::Done(results);
    }
    Reply::Unexpected(format!("gets {} {}", response.status, response.body))
}

/// An addition has no sum if its key has forgotten it.
fn fits((line, result): (&Value, &Value)) -> bool {
    let statuses: &[u64] = match line["op"].as_str() {
        Some("get") => &[200, 404],
        Some("add") => &[200, 204],
        _ => &[204],
    };
    result["key"] == line["key"] && result["status"].as_u64().is_some_and(|status| statuses.contains(&status))
}

//! Translates requests and answers between the history and HTTP.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{Failure, ListAnswer, ListItem, Outcome, ReadAnswer, WriteAnswer};
use rondo_storage::Key;
use rondo_storage::versions::{ActorId, CausalContext, ContextTokens, Dot, ETag, Metadata, Object, Sibling};
use rondo_tests::{Answer, Request, encode, request};
use serde_json::Value;

/// Returns a request for an object, with its timeout.
pub(crate) fn object(method: &str, node: SocketAddr, key: &Key, timeout: Duration) -> Request {
    let url = format!("http://{node}/v1/kv/{}/{}", key.bucket(), encode(key.key()));
    request(method, &url).header("Rondo-Timeout", format!("{}ms", timeout.as_millis()))
}

/// Returns a request for the first page of a bucket. The bucket has fewer keys than the page can take.
pub(crate) fn listing(node: SocketAddr, bucket: &str, r: u8, timeout: Duration) -> Request {
    let timeout = timeout.as_millis();
    request("GET", &format!("http://{node}/v1/kv/{bucket}?limit=1000&r={r}&timeout={timeout}ms"))
}

/// Translates the answer to a write.
pub(crate) fn written(tokens: &ContextTokens, key: &Key, answer: &Answer) -> Result<WriteAnswer, Failure> {
    if answer.status != 204 {
        return Err(failure(answer));
    }
    let context = opened(tokens, key, &answer.context());
    // The answer to a delete has no ETag. The delete's dot is above everything that its replica and its client knew.
    let highest = || context.actors().max_by_key(|(_, counter)| *counter);
    let of_delete = || highest().map(|(actor, counter)| Dot { actor, counter });
    let dot = answer.header("ETag").and_then(|etag| dot(etag.trim_matches('"'))).or_else(of_delete);
    let (acks, n) = acks(answer);
    let number = |name| answer.header(name).map_or(0, |text| text.parse().unwrap());
    Ok(WriteAnswer {
        sum: None,
        dot: dot.unwrap_or_else(|| panic!("a write without a dot: {answer:?}")),
        context,
        siblings: number("Rondo-Siblings"),
        modified_us: 0,
        expires_us: 0,
        acks,
        n,
        hinted: number("Rondo-Hinted") as u8,
        sloppy: is_sloppy(answer),
        has_counters: false,
        citations: Default::default(),
        is_replayed: answer.header("Idempotency-Replayed").is_some(),
    })
}

/// Translates the answer to a read that asked for the list of siblings.
pub(crate) fn read(tokens: &ContextTokens, key: &Key, answer: &Answer) -> Result<ReadAnswer, Failure> {
    let object = match answer.status {
        200 => {
            let list = answer.json();
            let context = opened(tokens, key, list["context"].as_str().unwrap());
            versions(&context, list["siblings"].as_array().unwrap())
        }
        404 => {
            let context = answer.header("Rondo-Context").map(|token| opened(tokens, key, token));
            versions(&context.unwrap_or_default(), &[])
        }
        _ => return Err(failure(answer)),
    };
    let (acks, n) = acks(answer);
    Ok(ReadAnswer { object: Box::new(object), acks, n, sloppy: is_sloppy(answer), is_unanimous: true, store: None })
}

/// Translates the answer to a listing.
pub(crate) fn listed(answer: &Answer) -> Result<ListAnswer, Failure> {
    if answer.status != 200 {
        return Err(failure(answer));
    }
    let list = answer.json();
    // All keys fit on one page. A node that reaches its deadline returns the keys so far, with a cursor.
    if list["next"].is_string() {
        return Err(Failure::TimedOut { required: 0, acked: 0, n: 0, outcome: Outcome::NotApplied });
    }
    let item = |item: &Value| ListItem {
        key: item["key"].as_str().unwrap().into(),
        etag: ETag::parse(item["etag"].as_str().unwrap()).unwrap(),
        siblings: item["siblings"].as_u64().unwrap() as usize,
        bytes: item["bytes"].as_u64().unwrap(),
        modified_us: 0,
        position: String::new(),
        is_unsettled: false,
    };
    let items = list["items"].as_array().unwrap().iter().map(item).collect();
    Ok(ListAnswer { items, ..ListAnswer::default() })
}

/// Translates versions from the JSON of answers and of `/v1/local`. The content type is the label of the write.
pub(crate) fn versions(context: &CausalContext, shown: &[Value]) -> Object {
    let sibling = |version: &Value| {
        let text = |name: &str| version[name].as_str().map(|text| Bytes::copy_from_slice(text.as_bytes()));
        let deleted = version["deleted"] == true;
        let content_type = text("content_type").filter(|_| !deleted).unwrap_or_default();
        let dot = dot(version["etag"].as_str().unwrap()).unwrap_or_else(|| panic!("no dot: {version}"));
        Sibling { dot, value: text("text"), metadata: Metadata { content_type, ..Metadata::default() } }
    };
    let mut object = Object::default();
    object.context.join(context);
    object.siblings.extend(shown.iter().map(sibling));
    object.siblings.sort_by_key(|sibling| sibling.dot);
    object
}

/// Opens a context token.
pub(crate) fn opened(tokens: &ContextTokens, key: &Key, token: &str) -> CausalContext {
    tokens.open(key, token).unwrap_or_else(|error| panic!("{key:?}: {token}: {error}"))
}

fn dot(etag: &str) -> Option<Dot> {
    let (actor, counter) = etag.split_once('-')?;
    let number = |text| u64::from_str_radix(text, 16).ok();
    Some(Dot { actor: ActorId(number(actor)?), counter: number(counter)? })
}

fn acks(answer: &Answer) -> (u8, u8) {
    let both = answer.header("Rondo-Acks").and_then(|text| text.split_once('/'));
    both.and_then(|(acks, n)| Some((acks.parse().ok()?, n.parse().ok()?))).unwrap_or_default()
}

fn is_sloppy(answer: &Answer) -> bool {
    answer.header("Rondo-Quorum") == Some("sloppy")
}

/// Translates a failure by its status and type. Any other answer is not documented, and ends the test.
fn failure(answer: &Answer) -> Failure {
    let problem = answer.json();
    let count = |name: &str| problem[name].as_u64().unwrap_or(0) as u8;
    let (required, acked, n) = (count("required"), count("acked"), count("n"));
    let outcome = if problem["outcome"] == "unknown" { Outcome::Unknown } else { Outcome::NotApplied };
    let kind = problem["type"].as_str().unwrap_or_default().rsplit(':').next().unwrap_or_default();
    match (answer.status, kind) {
        (409, "too-many-siblings") => Failure::TooManySiblings {
            count: 0,
            max: 0,
            context: CausalContext::default(),
            citations: Default::default(),
        },
        (412, _) => {
            Failure::ConditionFailed { etag: None, context: CausalContext::default(), citations: Default::default() }
        }
        (429, _) => Failure::Busy,
        (503, "context-not-reached") => Failure::ContextNotReached,
        (503, "quorum-unavailable" | "not-ready") => Failure::Unavailable { required, acked, n, outcome },
        (504, _) => Failure::TimedOut { required, acked, n, outcome },
        (507, _) => Failure::LowDisk,
        _ => panic!("not a documented answer: {} {}: {}", answer.url(), answer.status, answer.text()),
    }
}

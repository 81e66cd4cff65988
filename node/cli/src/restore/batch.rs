//! Writes versions with `POST /v1/batch`, and repeats the lines that may pass later.

use http::{HeaderMap, Method, StatusCode};
use rondo_api::push;
use rondo_lines::push_version;
use rondo_storage::store::BlindPut;
use rondo_storage::versions::Sibling;
use serde::Deserialize;
use serde_json::Value;

use super::nodes::{Nodes, may_pass};
use super::plan::{BucketPlan, Writing};
use crate::client::{Answer, Request};
use crate::failure::Failure;
use crate::problem::{describe, successful};

/// A line without effect. It keeps the place of one that is done, because a node recognises a repeated write by the
/// `Idempotency-Key` and the number of its line.
const DONE: &[u8] = b"{\"end\":true}\n";

/// What became of a line.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// With the context of the write.
    Stored(String),
    Expired,
    /// The nodes will never take it.
    Refused(String),
    /// They have not taken it so far.
    Unavailable(String),
}

#[derive(Deserialize)]
struct LineAnswer {
    status: u16,
    context: Option<String>,
    #[serde(default)]
    error: Value,
}

/// The line that writes a version. It replaces what the context covers, and without one everything.
pub(super) fn line(bucket: &BucketPlan, key: &str, version: &Sibling, context: Option<&str>) -> Vec<u8> {
    let mut out = vec![b'{'];
    let mut field = |name, value: &str| {
        push(&mut out, name, &value);
        out.push(b',');
    };
    field("op", "put");
    field("bucket", &bucket.name);
    field("key", key);
    context.into_iter().for_each(|context| field("context", context));
    match bucket.writing {
        Writing::Eventual(w) => {
            field("w", &w.to_string());
            // The bucket's own R may be more than this cluster has nodes.
            field("r", "quorum");
        }
        Writing::NewRegisters => field("if_none_match", "*"),
        Writing::OverRegisters | Writing::Needless => {}
    }
    // Without `siblings`, a write into such a bucket would be a sibling of what is there.
    let is_list = context.is_none() && bucket.properties.during.blind_put == BlindPut::Sibling;
    out.extend_from_slice(if is_list { b"\"siblings\":[{" } else { b"" });
    push_version(&mut out, version);
    out.extend_from_slice(if is_list { b"}]}\n" } else { b"}\n" });
    out
}

/// Returns an outcome for each line. Fails if no node takes the batch.
pub(super) async fn send(nodes: &Nodes<'_>, mut lines: Vec<Vec<u8>>) -> Result<Vec<Outcome>, Failure> {
    let id = getrandom::u64().map_err(|error| Failure::Failed(format!("cannot get random numbers: {error}")))?;
    let mut outcomes = vec![Outcome::Unavailable("the answer to its line is missing".into()); lines.len()];
    let mut attempts = nodes.attempts();
    loop {
        let request = Request::new(Method::POST, "/v1/batch").header("Content-Type", "application/x-ndjson");
        let answer = nodes.send(&request.header("Idempotency-Key", format!("{id:016x}")).body(lines.concat())).await?;
        if answer.status == StatusCode::PAYLOAD_TOO_LARGE {
            return Ok(vec![Outcome::Refused(describe(&answer)); lines.len()]);
        }
        let body = successful(answer)?.body;
        let answers = serde_json::Deserializer::from_slice(&body).into_iter::<LineAnswer>().map_while(Result::ok);
        for ((line, outcome), answer) in
            lines.iter_mut().zip(&mut outcomes).zip(answers).filter(|((line, _), _)| *line != DONE)
        {
            // Such a limit lets other keys through meanwhile, so it is no reason to give up.
            if answer.error["type"] == "urn:rondo:problem:rate-limited" {
                attempts.extend();
            }
            *outcome = answer.outcome();
            if !matches!(outcome, Outcome::Unavailable(_)) {
                *line = DONE.into();
            }
        }
        if lines.iter().all(|line| line == DONE) || !attempts.again().await {
            return Ok(outcomes);
        }
    }
}

impl LineAnswer {
    fn outcome(self) -> Outcome {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY);
        if status.is_success() {
            return self.context.map_or(Outcome::Expired, Outcome::Stored);
        }
        let why = describe(&Answer { status, headers: HeaderMap::new(), body: self.error.to_string().into() });
        if may_pass(self.status) { Outcome::Unavailable(why) } else { Outcome::Refused(why) }
    }
}

//! Each field of each body, at ten times its limit. The node refuses it, and its peak memory stays under a cap.

use rondo_tests::{Answer, Cluster, request};
use serde_json::{Value, json};

const VALUE_BYTES: usize = 512 << 10;
const TEXT_BYTES: usize = 16 << 10;
/// What a node may take meanwhile for other things: code that is paged in, and the reserves of its allocator.
const SLACK_BYTES: usize = 16 << 20;

const OF_VERSION: &str = "text base64 content_type content_encoding meta expires";
const OF_LINE: &str = "op bucket key siblings context ttl if_match if_none_match r w end unknown";

/// A node whose peak memory may grow by four times the largest body so far.
struct Capped {
    cluster: Cluster,
    before: u64,
    largest: usize,
}

impl Capped {
    fn start() -> Self {
        // With huge pages, the first use of a few bytes would count as 2 MiB.
        let builder = Cluster::builder(1).env("MIMALLOC_ALLOW_THP", 0);
        let cluster = builder.env("RONDO_N", 1).env("RONDO_LIMITS__VALUE_BYTES", VALUE_BYTES).start();
        Self { before: cluster[0].peak_bytes(), cluster, largest: 0 }
    }

    fn send(&mut self, method: &str, path: &str, body: &str) -> Answer {
        let answer = request(method, &self.cluster[0].url(path)).body(body).send();
        self.largest = self.largest.max(body.len());
        let grown = self.cluster[0].peak_bytes().saturating_sub(self.before) as usize;
        assert!(grown <= 4 * self.largest + SLACK_BYTES, "{} MiB after {path} {body:.99}", grown >> 20);
        assert!(answer.body.len() <= TEXT_BYTES, "the response repeats {path} {body:.99}");
        answer
    }

    /// The status of a put with this field, in a version of `siblings` or not.
    fn put(&mut self, field: &str, value: &str) -> u64 {
        let mut line = json!({"op": "put", "bucket": "b", "key": "k"});
        let version = if field.starts_with("siblings.") {
            line["siblings"] = json!([{}]);
            &mut line["siblings"][0]
        } else {
            &mut line
        };
        let field = field.trim_start_matches("siblings.");
        if !["value", "base64", "siblings"].contains(&field) {
            version["text"] = json!("x");
        }
        version[field] = json!("HERE");
        let answer = self.send("POST", "/v1/batch", &line.to_string().replace("\"HERE\"", value));
        answer.expect(200).json()["status"].as_u64().unwrap()
    }
}

fn text(bytes: usize) -> String {
    format!("\"{}\"", "A".repeat(bytes))
}

fn list(item: &str, count: usize) -> String {
    format!("[{}]", vec![item; count].join(","))
}

fn object(count: usize) -> String {
    format!("{{{}}}", (0..count).map(|name| format!(r#""{name}":"""#)).collect::<Vec<_>>().join(","))
}

fn nested(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

#[test]
fn no_field_of_a_line_is_built_before_it_is_measured() {
    let mut node = Capped::start();
    let of_siblings = OF_VERSION.split(' ').map(|field| format!("siblings.{field}"));
    // As a tree, the first one takes 45 MB. The second one has more entries than a map of headers can hold.
    let shapes = [list(r#"{"":0}"#, 70_000), object(25_000), nested(50_000), format!("{{{}:0}}", text(50_000))];
    for field in OF_LINE.split(' ').chain(OF_VERSION.split(' ')).map(String::from).chain(of_siblings) {
        let is_value = field.ends_with(".text") || field == "text" || field.ends_with("base64");
        let long = (!is_value).then(|| text(10 * TEXT_BYTES));
        for value in shapes.iter().chain(&long) {
            let status = node.put(&field, value);
            assert!([400, 414, 431].contains(&status), "{status} for {field}: {value:.99}");
        }
    }
    for value in &shapes {
        assert_eq!(node.put("value", value), 204, "a value is never built: {value:.99}");
    }
}

#[test]
fn a_line_is_taken_at_each_limit_and_refused_at_ten_times() {
    let mut node = Capped::start();
    let meta = |bytes| format!(r#"{{"a":{}}}"#, text(bytes));
    for factor in [1, 10] {
        for (field, value, refusal) in [
            // This comes first, because expired versions are refused once the key has a value.
            ("siblings", list(r#"{"text":"","expires":"2001-01-01T00:00:00Z"}"#, factor * 100), 400),
            ("key", text(factor * 1_024), 414),
            ("bucket", text(factor * 255), 400),
            ("content_type", text(factor * 1_024), 400),
            ("content_encoding", text(factor * 1_024), 400),
            ("meta", object(factor * 32), 431),
            ("meta", meta(factor * 4_095), 431),
            ("value", text(factor * VALUE_BYTES - 2), 413),
            ("text", text(factor * VALUE_BYTES), 413),
            ("siblings.base64", text(factor * VALUE_BYTES / 3 * 4), 413),
        ] {
            assert_eq!(node.put(field, &value), if factor == 1 { 204 } else { refusal }, "{field}, {factor} times");
        }
    }
}

/// Routes and fields come from `openapi.json`, so that new ones are tested too.
#[test]
fn every_other_body_has_limits_for_counts_depth_and_texts() {
    let mut node = Capped::start();
    let document = node.cluster[0].get("/openapi.json").json();
    let resolved = |part: &Value| part["$ref"].as_str().map_or(part, |to| document.pointer(&to[1..]).unwrap()).clone();
    let shapes = [list("0", 10_240), list(&list("0", 100), 100), object(640), nested(80), text(TEXT_BYTES + 1)];
    let mut tested = 0;
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let schema = resolved(&resolved(&operation["requestBody"])["content"]["application/json"]["schema"]);
            if schema.is_null() || path.starts_with("/v1/kv") || path.starts_with("/v1/terraform") {
                continue;
            }
            let mut send = |body: &str| node.send(&method.to_uppercase(), &path.replace("{bucket}", "b"), body);
            send(&format!(r#"{{"a":{}}}"#, text(10 * TEXT_BYTES))).problem(413);
            if path == "/v1/admin/repair" {
                send(&format!(r#"{{"scrub":{}}}"#, text(10 << 10))).problem(413);
                continue;
            }
            send(&format!("{{{}:0}}", text(60_000))).problem(400);
            for (field, _) in schema["properties"].as_object().into_iter().flatten() {
                for value in &shapes {
                    let detail = send(&format!(r#"{{"{field}":{value}}}"#)).problem(400)["detail"].to_string();
                    assert!(detail.contains(&format!("{field}: more than")), "{path}: {detail}");
                }
                tested += 1;
            }
        }
    }
    assert!(tested >= 35, "only {tested} fields were found");
}

#[test]
fn a_lock_is_stored_without_being_built() {
    const STATE: &str = "/v1/terraform/tf/s";
    let mut node = Capped::start();
    node.cluster.make_linearizable("tf");
    let (tree, long) = (list(r#"{"":0}"#, 50_000), text(10 * TEXT_BYTES));
    node.send("LOCK", STATE, &format!(r#"{{"ID":"a","Info":{long},"x":{tree}}}"#)).expect(200);
    for refused in [format!(r#"{{"ID":{long}}}"#), object(640), tree] {
        node.send("UNLOCK", STATE, &refused).problem(400);
    }
    assert_eq!(node.send("LOCK", STATE, r#"{"ID":"b"}"#).problem(423)["ID"], "a");
}

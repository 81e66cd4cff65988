//! Real nodes answer as `/openapi.json` describes.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rondo_tests::{Answer, Cluster, Node, Shared, eventually, holds, request};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();
const METHODS: [&str; 8] = ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS", "TRACE"];
const OBJECT: &str = "/v1/kv/{bucket}/{key}";

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::start(3))
}

/// The document as a node serves it, and the responses that were seen.
struct Document {
    text: Value,
    checked: BTreeSet<(String, u16)>,
    /// The compiled schemas, by their text. Compiling one takes far longer than a request.
    validators: RefCell<BTreeMap<String, jsonschema::Validator>>,
}

impl Document {
    fn of(cluster: &Cluster) -> Self {
        let answer = cluster[0].get("/openapi.json").expect(200);
        assert_eq!(answer.header("Content-Type"), Some("application/json"));
        Self { text: answer.json(), checked: BTreeSet::new(), validators: RefCell::default() }
    }

    fn resolved<'a>(&'a self, part: &'a Value) -> &'a Value {
        let target = part["$ref"].as_str().map(|target| self.text.pointer(&target[1..]).unwrap());
        target.unwrap_or(part)
    }

    fn paths(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.text["paths"].as_object().unwrap().iter().map(|(path, item)| (path.as_str(), item))
    }

    /// Returns how a value violates a schema of the document.
    fn wrong(&self, schema: &Value, value: &Value) -> Vec<String> {
        let mut validators = self.validators.borrow_mut();
        let validator = validators.entry(schema.to_string()).or_insert_with(|| {
            let whole = json!({"components": self.text["components"], "allOf": [schema]});
            jsonschema::draft202012::options().should_validate_formats(true).build(&whole).unwrap()
        });
        validator.iter_errors(value).map(|error| format!("{}: {error}", error.instance_path())).collect()
    }

    /// Checks an answer against the description of its path, and returns the answer.
    #[track_caller]
    fn check(&mut self, method: &str, path: &str, answer: Answer) -> Answer {
        let shown = format!("{method} {} gave {answer:?}\n{}", answer.url(), answer.text());
        let operation = &self.text["paths"][path][method.to_lowercase()];
        let response = &operation["responses"][answer.status.to_string()];
        assert!(response.is_object(), "undocumented status: {shown}");
        let response = self.resolved(response);
        self.check_headers(response, &answer, &shown);
        if method != "HEAD" {
            self.check_body(response, &answer, &shown);
        }
        self.checked.insert((operation["operationId"].as_str().unwrap().into(), answer.status));
        answer
    }

    /// Checks that documented headers match their schema, and that Rondo's own headers are all documented.
    #[track_caller]
    fn check_headers(&self, response: &Value, answer: &Answer, shown: &str) {
        let listed = response["headers"].as_object().unwrap();
        for (name, header) in listed {
            let header = self.resolved(header);
            let Some(value) = answer.header(name) else {
                assert_ne!(header["required"], true, "{name} is missing: {shown}");
                continue;
            };
            let is_number = header["schema"]["type"] == "integer";
            let value = if is_number { serde_json::from_str(value).unwrap() } else { json!(value) };
            let wrong = self.wrong(&header["schema"], &value);
            assert!(wrong.is_empty(), "{name}: {wrong:?} in {shown}");
        }
        let ours = |name: &&str| {
            let meta = name.starts_with("rondo-meta-");
            !meta && (name.starts_with("rondo-") || ["etag", "allow", "location", "retry-after"].contains(name))
        };
        let mut names = answer.header_names().filter(ours);
        let unlisted = names.find(|name| !listed.keys().any(|known| known.eq_ignore_ascii_case(name)));
        assert_eq!(unlisted, None, "undocumented header: {shown}");
    }

    #[track_caller]
    fn check_body(&self, response: &Value, answer: &Answer, shown: &str) {
        let Some(listed) = response["content"].as_object() else {
            assert!(answer.body.is_empty(), "undocumented body: {shown}");
            return;
        };
        let Some(sent) = answer.header("Content-Type") else {
            assert!(answer.body.is_empty(), "a body without a content type: {shown}");
            return;
        };
        let media = listed.get(sent).or_else(|| listed.get("*/*"));
        let schema = &media.unwrap_or_else(|| panic!("undocumented content type: {shown}"))["schema"];
        let is_json = sent.ends_with("json") && listed.contains_key(sent);
        let body = match is_json {
            // The schema describes lines as the elements of an array.
            true if sent.ends_with("ndjson") => {
                answer.text().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
            }
            true => serde_json::from_slice(&answer.body).unwrap(),
            false => json!(answer.text()),
        };
        let wrong = self.wrong(schema, &body);
        assert!(wrong.is_empty(), "{wrong:?} in {shown}");
    }

    /// Sends a HEAD and a GET, and checks both answers.
    #[track_caller]
    fn get(&mut self, cluster: &Cluster, path: &str, target: &str, status: u16) -> Answer {
        self.check("HEAD", path, request("HEAD", &cluster[0].url(target)).send().expect(status));
        self.check("GET", path, cluster[1].get(target).expect(status))
    }
}

#[test]
fn every_path_takes_the_methods_that_are_described_and_says_so() {
    // A cluster of its own, because an empty POST drains the node.
    let cluster = Cluster::start(3);
    let document = Document::of(&cluster);
    for (path, item) in document.paths() {
        let target = path.replace("{bucket}", "methods").replace("{key}", "k").replace("{name}", "n");
        let described: BTreeSet<&str> =
            METHODS.into_iter().filter(|method| item.get(method.to_lowercase()).is_some()).collect();
        // The response of a watch does not end.
        for method in METHODS.into_iter().filter(|method| (*method, path) != ("GET", "/v1/watch/{bucket}")) {
            let answer = request(method, &cluster[0].url(&target)).send();
            if described.contains(method) {
                assert!(answer.status != 405 && answer.status != 501, "{method} {path}: {answer:?}");
                continue;
            }
            assert_eq!(answer.status, 405, "{method} {path}: {answer:?}");
            // OpenAPI cannot describe LOCK and UNLOCK.
            let allowed = answer.header("Allow").unwrap().split(", ").filter(|method| METHODS.contains(method));
            let allowed: BTreeSet<&str> = allowed.collect();
            assert_eq!(allowed, described, "{method} {path}");
        }
    }
}

#[test]
fn objects_are_answered_as_it_says() {
    let cluster = cluster();
    let mut document = Document::of(&cluster);
    let (node, mut put) = (&cluster[0], Vec::new());
    let object = |method, key| node.object(method, "contract", key);
    for (content_type, value) in [("text/plain", "one"), ("application/json", "{\"a\":1}"), ("image/x", "\u{e9}")] {
        let sent = object("PUT", "k").header("Content-Type", content_type).header("Rondo-Meta-Note", "n").body(value);
        put.push(document.check("PUT", OBJECT, sent.send().expect(204)));
        document.check("GET", OBJECT, object("GET", "k").send().expect(200));
        document.check("HEAD", OBJECT, object("HEAD", "k").send().expect(200));
    }
    document.check("GET", OBJECT, object("GET", "k").header("Range", "bytes=0-0").send().expect(206));
    document.check("GET", OBJECT, object("GET", "k").header("Range", "bytes=9-").send().expect(416));
    for (value, status) in [("1", 204), ("2", 422)] {
        let named = object("PUT", "named").header("Idempotency-Key", "one").body(value);
        document.check("PUT", OBJECT, named.send().expect(status));
    }
    let known = object("GET", "k").header("If-None-Match", put[2].header("ETag").unwrap());
    document.check("GET", OBJECT, known.send().expect(304));
    let known = object("HEAD", "k").header("If-None-Match", "*");
    document.check("HEAD", OBJECT, known.send().expect(304));
    let posted = request("POST", &node.url("/v1/kv/contract")).body("posted").send().expect(201);
    let posted = document.check("POST", "/v1/kv/{bucket}", posted);
    document.check("GET", OBJECT, node.get(posted.header("Location").unwrap()).expect(200));

    let shown = |request: rondo_tests::Request| request.header("Prefer", "return=representation");
    let sent = shown(object("PUT", "r")).header("Rondo-Ttl", "1h").header("Content-Type", "text/plain").body("shown");
    let returned = document.check("PUT", OBJECT, sent.send().expect(200));
    document.check("GET", OBJECT, object("GET", "r").send().expect(200));
    document.check("PUT", OBJECT, object("PUT", "r").header("If-None-Match", "*").send().expect(412));
    document.check("PUT", OBJECT, object("PUT", "never").header("If-Match", "*").send().expect(412));
    let matching = |method, etag: &str| object(method, "r").header("If-Match", etag).send();
    document.check("DELETE", OBJECT, matching("DELETE", "\"a-1\"").expect(412));
    document.check("PUT", OBJECT, matching("PUT", returned.header("ETag").unwrap()).expect(204));

    let renewed = || object("PATCH", "r").header("Rondo-Ttl", "2h");
    document.check("PATCH", OBJECT, renewed().send().expect(204));
    document.check("PATCH", OBJECT, shown(renewed()).send().expect(200));
    document.check("PATCH", OBJECT, renewed().header("If-Match", "\"a-1\"").send().expect(412));
    document.check("PATCH", OBJECT, object("PATCH", "r").send().expect(400));
    document.check("PATCH", OBJECT, object("PATCH", "never").header("Rondo-Ttl", "2h").send().expect(404));

    let first = put[0].context();
    for value in [&b"two"[..], b"\xff"] {
        document.check("PUT", OBJECT, object("PUT", "k").context(&first).body(value).send().expect(204));
    }
    for method in ["GET", "HEAD"] {
        document.check(method, OBJECT, object(method, "k").send().expect(409));
        let listed = request(method, &node.url("/v1/kv/contract/k?siblings=json")).send().expect(200);
        let listed = document.check(method, OBJECT, listed);
        if method == "GET" {
            // The response does not document this content type, because generated clients would then ask for it.
            let wrong = document.wrong(&json!({"$ref": "#/components/schemas/SiblingList"}), &listed.json());
            assert!(wrong.is_empty(), "{wrong:?}");
        }
    }
    document.check("PATCH", OBJECT, object("PATCH", "k").header("Rondo-Ttl", "2h").send().expect(409));
    let deleted = document.check("DELETE", OBJECT, object("DELETE", "k").context(&first).send().expect(204));
    assert_eq!(deleted.header("Rondo-Siblings"), Some("3"));
    document.check("DELETE", OBJECT, object("DELETE", "k").send().expect(204));
    for method in ["GET", "HEAD"] {
        document.check(method, OBJECT, object(method, "k").send().expect(404));
        document.check(method, OBJECT, object(method, "never").send().expect(404));
    }
    let bad = [("GET", "?colour=red", 400), ("HEAD", "?r=9", 400), ("PUT", "?w=9", 400), ("DELETE", "?w=0", 400)];
    for (method, query, status) in bad {
        let answer = request(method, &node.url(&format!("/v1/kv/contract/k{query}"))).send();
        document.check(method, OBJECT, answer.expect(status));
    }
    let long = "x".repeat(1_025);
    document.check("PUT", OBJECT, object("PUT", &long).send().expect(414));
    document.check("GET", OBJECT, object("GET", &long).send().expect(414));
    let forged = object("PUT", "k").context("AAAA").send().expect(400);
    document.check("PUT", OBJECT, forged);
    document.check("PUT", OBJECT, object("PUT", "k").body(vec![0; (4 << 20) + 1]).send().expect(413));
    let metadata = (0..33).fold(object("PUT", "k"), |put, i| put.header(&format!("Rondo-Meta-{i}"), "x"));
    document.check("PUT", OBJECT, metadata.send().expect(431));
    let limited = request("PUT", &node.url("/v1/buckets/contract-2")).body("{\"max_siblings\":1,\"n\":7}");
    document.check("PUT", "/v1/buckets/{bucket}", limited.send().expect(200));
    let beside = |body: &str| node.object("PUT", "contract-2", "k").w(1).context(&first).body(body);
    document.check("PUT", OBJECT, beside("foreign").send().expect(400));
    let one = node.object("PUT", "contract-2", "k").w(1).body("1").send().expect(204);
    let beside = |body: &str| node.object("PUT", "contract-2", "k").w(1).context(&one.context()).body(body).send();
    beside("2").expect(204);
    document.check("PUT", OBJECT, beside("3").expect(409));
    document.check("PUT", OBJECT, node.object("PUT", "contract-2", "k").w(7).send().expect(503));
    document.check("GET", OBJECT, node.object("GET", "contract-2", "k").r(7).send().expect(503));
    cluster.make_linearizable("contract-3");
    let add = |number| request("POST", &node.url(&format!("/v1/kv/contract-3/n?add={number}")));
    document.check("POST", OBJECT, add("2").send().expect(200));
    document.check("POST", OBJECT, add("x").send().expect(400));
    document.check("POST", OBJECT, add("1").header("If-None-Match", "*").send().expect(412));
    document.check("POST", OBJECT, add("1&max=2").send().expect(409));
    let patch = node.object("PATCH", "contract-3", "n").header("Content-Type", "application/json-patch+json");
    document.check("PATCH", OBJECT, patch.body(r#"[{"op":"test","path":"","value":3}]"#).send().expect(409));
    document.get(&cluster, OBJECT, "/v1/kv/contract-3/n?field=/none", 404);
    document.check("GET", OBJECT, matching("GET", "\"a-1\"").expect(412));
    node.object("PUT", "contract-3", "n").body("two").send().expect(204);
    document.check("POST", OBJECT, add("1").send().expect(409));
    every_success_was_seen(&document, "Objects");
}

#[test]
fn states_are_answered_as_it_says() {
    const PATH: &str = "/v1/terraform/{bucket}/{name}";
    let cluster = cluster();
    let mut document = Document::of(&cluster);
    cluster.make_linearizable("contract-t");
    let target = "/v1/terraform/contract-t/a/network";
    let send = |method, query, body: Value| {
        let sent = request(method, &cluster[0].url(&format!("{target}{query}"))).body(body.to_string());
        sent.header("Content-Type", "application/json").send()
    };
    document.get(&cluster, PATH, target, 404);
    document.check("POST", PATH, send("POST", "", json!({"serial": 1})).expect(200));
    document.get(&cluster, PATH, target, 200);
    send("LOCK", "", json!({"ID": "7", "Who": "ann@host", "Created": "2026-01-31T12:00:00Z"})).expect(200);
    for method in ["POST", "DELETE"] {
        document.check(method, PATH, send(method, "?ID=8", json!({})).expect(423));
        document.check(method, PATH, send(method, "?colour=red", json!({})).expect(400));
    }
    document.check("POST", PATH, send("POST", "?ID=7", json!("x".repeat(4 << 20))).expect(413));
    document.check("DELETE", PATH, send("DELETE", "?ID=7", json!({})).expect(200));
    every_success_was_seen(&document, "Terraform");
}

#[test]
fn buckets_are_answered_as_it_says() {
    const PATH: &str = "/v1/buckets/{bucket}";
    let cluster = cluster();
    let mut document = Document::of(&cluster);
    let url = cluster[0].url("/v1/buckets/contract-b");
    let set = |content_type: &str, body: Value| {
        request("PUT", &url).header("Content-Type", content_type).body(body.to_string()).send()
    };
    let everything = json!({"n":3,"r":1,"w":"each-quorum","quorum":"strict","mode":"eventual","conflict":"siblings",
        "blind_put":"sibling","durability":"interval","ttl":"1h","max_siblings":7});
    document.check("PUT", PATH, set("application/json", everything).expect(200));
    document.check("PUT", PATH, set("application/json", json!({"conflict": "lww", "ttl": 7})).expect(200));
    document.get(&cluster, PATH, "/v1/buckets/contract-b", 200);
    document.get(&cluster, "/v1/buckets", "/v1/buckets", 200);
    document.check("PUT", PATH, set("application/json", json!({"n": 10, "colour": 1})).expect(400));
    document.check("PUT", PATH, set("application/json", json!([])).expect(400));
    document.check("PUT", PATH, set("text/xml", json!({})).expect(415));
    document.check("PUT", PATH, set("application/json", json!({"n": "x".repeat(70_000)})).expect(413));
    for (method, status) in [("PUT", 201), ("PUT", 200), ("GET", 200), ("HEAD", 200), ("DELETE", 200), ("GET", 404)] {
        let body = if method == "PUT" { r#"{"fields":["/a"]}"# } else { "" };
        let answer = request(method, &format!("{url}/indexes/a")).body(body).send();
        document.check(method, "/v1/buckets/{bucket}/indexes/{name}", answer.expect(status));
    }
    document.check("PUT", PATH, set("application/json", json!({"indexes": {"b": {"fields": ["/b"]}}})).expect(200));
    document.get(&cluster, "/v1/buckets/{bucket}/indexes", "/v1/buckets/contract-b/indexes", 200);
    document.check("DELETE", PATH, request("DELETE", &url).send().expect(200));
    for (method, query, body, status) in [
        ("POST", "?plan=true", r#"{"conflict":"merge"}"#, 200),
        ("POST", "", r#"{"ttl":5}"#, 400),
        ("POST", "", r#"{"n":2}"#, 409),
        ("POST", "", r#"{"conflict":"merge"}"#, 202),
        ("GET", "", "", 200),
        ("HEAD", "", "", 200),
    ] {
        let answer = request(method, &cluster[0].url(&format!("/v1/buckets/contract-c/conversion{query}"))).body(body);
        document.check(method, "/v1/buckets/{bucket}/conversion", answer.send().expect(status));
    }
    let cancelled = request("DELETE", &format!("{url}/conversion")).send();
    document.check("DELETE", "/v1/buckets/{bucket}/conversion", cancelled.expect(200));
    document.get(&cluster, PATH, "/v1/buckets/not%20a%20name", 400);
    every_success_was_seen(&document, "Buckets");
}

#[test]
fn the_rest_is_answered_as_it_says() {
    let cluster = cluster();
    let mut document = Document::of(&cluster);
    for path in [
        "/",
        "/livez",
        "/readyz",
        "/metrics",
        "/openapi.json",
        "/ui/",
        "/v1/cluster",
        "/v1/partitions",
        "/v1/nodes",
        "/v1/staleness",
        "/v1/repair",
        "/v1/hints",
    ] {
        document.get(&cluster, path, path, 200);
        document.get(&cluster, path, &format!("{path}?colour=red"), 400);
    }
    document.get(&cluster, "/readyz", "/readyz?verbose", 200);
    for (file, status) in [("app.js", 200), ("style.css", 200), ("no.js", 404)] {
        document.get(&cluster, "/ui/{file}", &format!("/ui/{file}"), status);
    }
    document.get(&cluster, "/v1/ring", "/v1/ring?bucket=fruit&key=a%2Fb", 200);
    document.get(&cluster, "/v1/ring", "/v1/ring?bucket=fruit", 400);
    let puts = |i| json!({"op": "put", "bucket": "contract-s", "key": format!("k{i}"), "value": i}).to_string();
    let lines = (0..2_000).map(puts).collect::<Vec<_>>().join("\n");
    request("POST", &cluster[1].url("/v1/batch")).body(lines).send().expect(200);
    eventually(Duration::from_secs(20), "an estimate", || {
        let answer = document.get(&cluster, "/v1/staleness", "/v1/staleness", 200);
        holds(!answer.json()["estimates"].as_array().unwrap().is_empty(), || answer.text())
    });
    const BEGIN: &str = "/v1/admin/repair";
    let begin = |body: Value| request("POST", &cluster[0].url(BEGIN)).body(body.to_string()).send();
    document.check("POST", BEGIN, begin(json!({})).expect(202));
    document.check("POST", BEGIN, begin(json!({"node": "n1"})).expect(400));
    document.check("POST", BEGIN, begin(json!({"x": "x".repeat(2_000)})).expect(413));
    const LOCAL: &str = "/v1/local/{bucket}/{key}";
    document.get(&cluster, LOCAL, "/v1/local/contract-l/k", 200);
    cluster[0].object("PUT", "contract-l", "k").w("all").header("Content-Type", "application/json").body("7").send();
    document.get(&cluster, LOCAL, "/v1/local/contract-l/k", 200);
    cluster[0].object("DELETE", "contract-l", "k").w("all").send().expect(204);
    document.get(&cluster, LOCAL, "/v1/local/contract-l/k", 200);
    document.get(&cluster, "/v1/replicas/{bucket}/{key}", "/v1/replicas/contract-l/k", 200);
    document.get(&cluster, "/v1/staleness", "/v1/staleness?n=2", 200);
    document.get(&cluster, "/v1/staleness", "/v1/staleness?n=10", 400);
    const LOG: &str = "/v1/admin/log";
    document.get(&cluster, LOG, LOG, 200);
    let level = |body: Value| request("POST", &cluster[0].url(LOG)).body(body.to_string()).send();
    document.check("POST", LOG, level(json!({"level": "warn"})).expect(200));
    document.check("POST", LOG, level(json!({"level": "loud"})).expect(400));
    for tag in ["Cluster", "Node"] {
        every_success_was_seen(&document, tag);
    }
}

#[test]
fn backups_are_answered_as_it_says() {
    const LAST: &str = "/v1/admin/backup";
    const PAGE: &str = "/v1/admin/backup/{partition}";
    let cluster = cluster();
    let mut document = Document::of(&cluster);
    document.get(&cluster, LAST, LAST, 200);
    let note = |started: &str| {
        let (name, target) = ("2026-12-22T17-05-00Z", "s3://b/c");
        let body = json!({"name": name, "target": target, "started": started, "keys": 7, "bytes": 9}).to_string();
        request("POST", &cluster[0].url(LAST)).header("Rondo-By", "ada").body(body).send()
    };
    document.check("POST", LAST, note("2001-01-31T12:00:00Z").expect(200));
    document.check("POST", LAST, note("9000-01-31T12:00:00Z").expect(400));
    let last = document.get(&cluster, LAST, LAST, 200).json();
    assert_eq!((&last["last"]["started"], &last["last"]["keys"]), (&json!("2001-01-31T12:00:00Z"), &json!(7)));
    // The first page of a partition, without an earlier backup.
    let page = |partition: &str, content_type: &str| {
        let page = request("POST", &cluster[0].url(&format!("{LAST}/{partition}")));
        page.header("Content-Type", content_type).body([0; 4]).send()
    };
    let binary = "application/vnd.rondo.backup";
    document.check("POST", PAGE, page("3", binary).expect(200));
    document.check("POST", PAGE, page("60000", binary).expect(400));
    document.check("POST", PAGE, page("3", "text/plain").expect(415));
    document.check("POST", "/v1/admin/backup/survey", page("survey", binary).expect(200));
    document.check("POST", "/v1/admin/backup/transactions", page("transactions", binary).expect(200));
    document.check("POST", "/v1/admin/backup/snapshot", page("snapshot", binary).expect(200));
    const FINDING: &str = "/v1/admin/backup/finding";
    for (finding, status) in [("plain", 200), ("other", 400)] {
        let report = request("POST", &cluster[0].url(FINDING)).body(json!({"finding": finding}).to_string());
        document.check("POST", FINDING, report.send().expect(status));
    }
    const DEFINITIONS: &str = "/v1/admin/backup/definitions";
    const TOKENS: &str = "/v1/admin/tokens";
    for (hash, status) in [("a", 201), ("a", 200), ("b", 409), ("x", 400)] {
        let grant = json!({"scopes": ["backup"], "buckets": ["*"], "created_s": 1, "expires_s": u64::MAX});
        let body = json!({"name": "cron", "hash": hash.repeat(64), "grant": grant}).to_string();
        document.check("POST", TOKENS, request("POST", &cluster[0].url(TOKENS)).body(body).send().expect(status));
    }
    assert_eq!(document.get(&cluster, DEFINITIONS, DEFINITIONS, 200).json()["tokens"][0]["name"], "cron");
    const OWN: &str = "/v1/admin/backups";
    let begin = |cluster: &Cluster| request("POST", &cluster[0].url(OWN)).send();
    document.get(&cluster, OWN, OWN, 200);
    document.check("POST", OWN, begin(&cluster).expect(409));
    let folder = tempfile::tempdir().unwrap();
    let with_target = Cluster::builder(1).env("RONDO_BACKUP_TARGET", folder.path().display()).start();
    document.check("POST", OWN, begin(&with_target).expect(202));
    eventually(Duration::from_secs(60), "a complete backup", || {
        let answer = document.check("GET", OWN, with_target[0].get(OWN).expect(200));
        holds(answer.json()["backups"][0]["state"] == "complete", || answer.text())
    });
    check_late_backup_responses(&mut document);
    every_success_was_seen(&document, "Backups");
}

/// The node waits for a paused replica, so its responses are late.
fn check_late_backup_responses(document: &mut Document) {
    let cluster = Cluster::builder(3).env("RONDO_PARTITIONS", 4).start();
    let send = |part: &str, body: &[u8]| {
        let request = request("POST", &cluster[0].url(&format!("/v1/admin/backup/{part}"))).body(body.to_vec());
        request.header("Content-Type", "application/vnd.rondo.backup").header("Prefer", "respond-async").send()
    };

    cluster[2].pause();
    std::thread::scope(|scope| {
        let page = scope.spawn(|| send("3", &[0; 4]));
        let survey = scope.spawn(|| send("survey", &[0, 4]));

        // The metrics have no label of its own for a 202.
        let have_begun = || cluster[0].get("/metrics").text().contains(r#"{operation="other",status="other"} 2"#);
        eventually(Duration::from_secs(30), "two late responses", || holds(have_begun(), String::new));
        cluster[2].resume();

        document.check("POST", "/v1/admin/backup/{partition}", page.join().unwrap().expect(202));
        document.check("POST", "/v1/admin/backup/survey", survey.join().unwrap().expect(202));
    });
}

/// Two of the three voters are dead, so no change is carried out before the recovery at the end.
#[test]
fn changes_of_the_members_are_answered_as_it_says() {
    let mut cluster = Cluster::for_faults(4).start();
    cluster.settled(&[0, 1, 2, 3], "healthy");
    cluster.make_linearizable("registers");
    let mut document = Document::of(&cluster);
    let voters = cluster[0].get("/v1/cluster").expect(200).json()["voters"].clone();
    let is_lost = |name: &str| voters.as_array().unwrap()[1..].contains(&json!(name));
    let (lost, left): (Vec<usize>, Vec<usize>) = (0..4).partition(|&index| is_lost(cluster[index].name()));
    lost.iter().for_each(|&index| cluster[index].kill());
    cluster.settled(&left, "unavailable");
    let (asked, other) = (&cluster[left[0]], cluster[left[1]].name());
    let [one, two] = [lost[0], lost[1]].map(|index| cluster[index].name());
    let mut post = |target: &str, body: Value, status: u16| {
        let path = format!("/v1/admin/{}", target.split('?').next().unwrap());
        let sent = request("POST", &asked.url(&format!("/v1/admin/{target}"))).header("Rondo-By", "a test");
        document.check("POST", &path, sent.body(body.to_string()).send().expect(status));
    };
    for (command, body) in [
        ("drain", json!({"node": other})),
        ("leave", json!({"node": other})),
        ("stay", json!({"node": other})),
        ("remove", json!({"node": one})),
        ("replace", json!({"old": one, "new": other})),
        ("weight", json!({"node": other, "weight": 2})),
        ("zone", json!({"node": other, "zone": "b"})),
    ] {
        post(&format!("{command}?plan=true"), body.clone(), 200);
        post(command, body, 202);
        post(command, json!({"node": 7}), 400);
        post(command, json!({"node": "x".repeat(70_000)}), 413);
    }
    post("upgrade", json!({"action": "hold"}), 200);
    post("upgrade", json!({"action": "undo"}), 400);
    post("join?plan=true", json!({"node": "n99", "zone": "b", "weight": 2}), 200);
    post("join?plan=true", json!({"node": "x".repeat(70_000)}), 413);
    post("join", json!({"node": "n99"}), 400);
    post("remove", json!({"node": "n99"}), 404);
    post("accept-loss", json!({"bucket": "never-made"}), 400);
    post("accept-loss", json!({"bucket": "registers"}), 200);
    post("recover", json!({"lost": []}), 400);
    post("recover", json!({"lost": ["n99"]}), 404);
    post("recover", json!({"lost": [one, two]}), 200);
    post("recover", json!({"lost": [one, two], "confirm": true}), 202);
    for (path, target) in [("/v1/transfers", ""), ("/v1/events", ""), ("/v1/events", "?limit=1&before=99")] {
        for (query, status) in [(target, 200), ("?colour=red", 400)] {
            for method in ["GET", "HEAD"] {
                let answer = request(method, &asked.url(&format!("{path}{query}"))).send();
                document.check(method, path, answer.expect(status));
            }
        }
    }
    let named = Cluster::for_faults(1).arguments(&["--region", "eu"]).start();
    for (query, places, status) in [("?plan=true", 1, 200), ("", 0, 400), ("", 10, 400), ("", 4, 409), ("", 1, 202)] {
        let body = json!({"regions": [{"name": "eu", "places": places}]}).to_string();
        let sent = request("POST", &named[0].url(&format!("/v1/admin/regions{query}"))).body(body);
        document.check("POST", "/v1/admin/regions", sent.send().expect(status));
    }
    let mut two = Cluster::for_faults(1).arguments(&["--region", "eu"]).start();
    let mut post = |node: &Node, command: &str, query: &str, body: Value, status| {
        let path = format!("/v1/admin/{command}");
        let sent = request("POST", &node.url(&format!("{path}{query}"))).body(body.to_string());
        document.check("POST", &path, sent.send().expect(status));
    };
    two[0].object("PUT", "b", "k").body("v").send().expect(204);
    post(&two[0], "spread", "", json!({}), 409);
    two.add(&["--region", "us"]);
    two[1].wait_ready();
    two.still();
    for (command, body) in [("spread", json!({})), ("defaults", json!({"w": "all"}))] {
        post(&two[0], command, "", json!({"ttl": 1}), 400);
        post(&two[0], command, "?plan=true", body.clone(), 200);
        post(&two[0], command, "", body, 202);
    }
    for path in ["/v1/cluster", "/v1/partitions"] {
        document.check("GET", path, named[0].get(path).expect(200));
    }
    every_success_was_seen(&document, "Members");
}

#[test]
fn a_node_that_waits_for_others_answers_as_it_says() {
    let pair = Cluster::for_faults(2).start();
    let mut document = Document::of(&pair);
    pair[1].pause();
    for method in ["GET", "HEAD", "PUT", "DELETE"] {
        let asked = pair[0].object(method, "fruit", "k").r(2).w(2).header("Rondo-Timeout", "100ms");
        // A request to a hung replica times out until the replica is suspect.
        document.check(method, OBJECT, asked.send().expect_any(&[503, 504]));
    }
    pair[1].resume();

    let alone = Cluster::for_faults(1).expect(2).bind();
    for target in ["/readyz", "/readyz?verbose", "/v1/cluster", "/v1/ring?bucket=fruit&key=k"] {
        let path = target.split('?').next().unwrap();
        document.check("GET", path, alone[0].get(target).expect(503));
    }
    document.check("GET", OBJECT, alone[0].object("GET", "fruit", "k").send().expect(503));
    document.check("PUT", OBJECT, alone[0].object("PUT", "fruit", "k").send().expect(503));
}

#[test]
fn listings_and_batches_are_answered_as_it_says() {
    let cluster = cluster();
    let mut document = Document::of(&cluster);
    let path = "/v1/kv/{bucket}";
    cluster[0].object("PUT", "listed", "k").body("v").send().expect(204);
    document.get(&cluster, path, "/v1/kv/listed?limit=5&prefix=k", 200);
    document.get(&cluster, path, "/v1/kv/listed?limit=0", 400);
    for target in ["/v1/kv/empty", "/v1/kv/listed", "/v1/kv/listed?limit=1"] {
        let stream = request("GET", &cluster[0].url(target)).header("Accept", "application/x-ndjson");
        document.check("GET", path, stream.send().expect(200));
    }
    let batch = |body: &str| request("POST", &cluster[0].url("/v1/batch")).body(body).send();
    let limited = cluster[0].object("PUT", "listed", "b").header("Rondo-Meta-A", "1").header("Rondo-Ttl", "1h");
    limited.body(&b"\xff"[..]).send().expect(204);
    let dump = request("GET", &cluster[0].url("/v1/kv/listed?values=true")).header("Accept", "application/x-ndjson");
    let dumped = document.check("GET", path, dump.send().expect(200));
    document.get(&cluster, path, "/v1/kv/listed?values=true", 200);
    document.get(&cluster, path, "/v1/kv/listed?count=true", 200);
    document.check("POST", "/v1/batch", batch(&dumped.text()).expect(200));
    let delete = |query: &str| request("DELETE", &cluster[0].url(&format!("/v1/kv/listed{query}"))).send();
    document.check("DELETE", path, delete("?prefix=").expect(200));
    document.check("DELETE", path, delete("").expect(400));
    let line = |rest: &str| format!(r#"{{"bucket":"listed","key":"b",{rest}}}"#) + "\n";
    let lines = [
        line(r#""op":"put","value":{"a":1},"w":"all""#),
        line(r#""op":"get","r":3"#),
        line(r#""op":"put","text":"v","if_none_match":"*""#),
        line(r#""op":"delete","if_match":"a-1""#),
        line(r#""op":"delete""#),
        line(r#""op":"get""#),
        line(r#""op":"put","base64":"/w==","if_match":"*""#),
        line(r#""op":"put""#),
        "{}\n".to_owned(),
    ];
    let answered = document.check("POST", "/v1/batch", batch(&lines.concat()).expect(200));
    let statuses: Vec<Value> =
        answered.text().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["status"].clone()).collect();
    assert_eq!(statuses, [204, 200, 412, 412, 204, 404, 412, 400, 400]);
    document.check("POST", "/v1/batch", batch(&"{}\n".repeat(10_001)).expect(413));
    cluster.make_linearizable("together");
    for (fields, status) in [
        (r#""op":"add","add":1"#, 200),
        (r#""op":"get""#, 200),
        (r#""op":"add","add":1,"max":1"#, 409),
        (r#""op":"check","if_none_match":"*""#, 412),
        (r#""op":"check""#, 400),
    ] {
        let body = format!(r#"{{"bucket":"together","key":"k",{fields}}}"#);
        let answer = request("POST", &cluster[0].url("/v1/transaction")).body(body).send().expect(status);
        document.check("POST", "/v1/transaction", answer);
    }
    every_success_was_seen(&document, "Many keys");
}

/// Checks that every documented success was seen. A description that no answer was checked against proves nothing.
#[track_caller]
fn every_success_was_seen(document: &Document, tag: &str) {
    for (path, item) in document.paths() {
        for operation in item.as_object().unwrap().values().filter(|operation| operation["tags"][0] == tag) {
            let id = operation["operationId"].as_str().unwrap();
            let statuses = operation["responses"].as_object().unwrap().keys().map(|status| status.parse().unwrap());
            for status in statuses.filter(|status| *status < 400) {
                assert!(document.checked.contains(&(id.into(), status)), "no request gave {status} of {id} on {path}");
            }
        }
    }
}

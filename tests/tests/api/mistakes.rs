//! Other spellings of headers, and likely mistakes with their warnings.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;

use rondo_tests::{Answer, Cluster, Node, Output, Shared, request, rondo};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::start(1))
}

/// Sends a request such as `PUT b/k X-W:3`.
fn send(node: &Node, line: &str) -> Answer {
    let words = Vec::from_iter(line.split(' '));
    let request = request(words[0], &node.url(&format!("/v1/kv/{}", words[1])));
    let headers = words[2..].iter().map(|header| header.split_once(':').unwrap());
    headers.fold(request, |request, (name, value)| request.header(name, value)).send()
}

fn run(node: &Node, line: &str) -> Output {
    rondo(line.split(' ')).env("RONDO_ENDPOINT", node.url("")).stdin("").run()
}

#[test]
fn other_spellings_of_a_quorum_are_obeyed_unless_rondo_s_own_is_sent() {
    let mut cluster = Cluster::start(3);
    cluster[2].kill();
    for line in [
        "PUT b/k X-Rondo-W:3",
        "PUT b/k X-Consistency-Level:ALL",
        "POST b Consistency:THREE",
        "DELETE b/k X-Write-Quorum:3",
        "GET b/k X-Consistency:all",
        "GET b X-Read-Quorum:3",
    ] {
        send(&cluster[0], &format!("{line} X-Rondo-Timeout:200ms")).expect_any(&[503, 504]);
    }
    for line in
        ["PUT b/k X-Rondo-W:3 Rondo-W:2", "PUT b/k?w=2 X-W:3", "PUT b/k Consistency:all X-Rondo-W:2", "GET b X-W:3"]
    {
        assert_eq!(send(&cluster[0], line).expect_any(&[200, 204]).header("Rondo-Warning"), None, "{line}");
    }
}

#[test]
fn a_ttl_a_context_and_metadata_may_have_the_prefix() {
    let node = &cluster()[0];
    let first = send(node, "PUT prefixed/k X-Rondo-Ttl:1h X-Rondo-Meta-By:ann").expect(204);
    let read = send(node, "GET prefixed/k X-Rondo-Ttl:1h").expect(200);
    assert!(read.header("Rondo-Expires").is_some());
    assert_eq!(read.header("Rondo-Meta-By"), Some("ann"));
    for value in ["a", "b"] {
        node.object("PUT", "prefixed", "k").header("X-Rondo-Context", first.context()).body(value).send().expect(204);
    }
    send(node, "GET prefixed/k").problem(409);
}

#[test]
fn a_mistake_gets_a_warning_or_in_a_strict_bucket_a_refusal() {
    let node = &cluster()[0];
    for mode in ["eventual", "linearizable"] {
        let strict = format!("strict-{mode}");
        node.set_bucket(mode, &json!({"mode": mode})).expect(200);
        node.set_bucket(&strict, &json!({"mode": mode, "strict": true})).expect(200);
        node.object("PUT", &strict, "k").body("kept").send().expect(204);
        for (line, kind, parameter) in [
            ("GET @/", "empty-key", "key"),
            ("GET @/?limit=1", "empty-key", "key"),
            ("DELETE @?prefix=", "empty-prefix", "prefix"),
            ("DELETE @?prefix=&end=z&all=false", "empty-prefix", "prefix"),
            ("PUT @/k X-TTL:60", "ignored-header", "X-Ttl"),
            ("DELETE @/k X-Riak-Vclock:a85h", "ignored-header", "X-Riak-Vclock"),
            ("PUT @/k X-Consistency:whatever", "ignored-header", "X-Consistency"),
            ("PUT @/k X-Rondo-W:7", "ignored-header", "X-Rondo-W"),
            ("PUT @/k X-W:1 X-W:2", "ignored-header", "X-W"),
            ("PUT @/k X-Rondo-Context:forged", "ignored-header", "X-Rondo-Context"),
            ("PUT @/k X-Rondo-Cluster:prod", "ignored-header", "X-Rondo-Cluster"),
            ("GET @ X-Rondo-Colour:red", "ignored-header", "X-Rondo-Colour"),
        ] {
            let count = || node.metric(&format!("rondo_http_mistakes_total{{kind=\"{kind}\"}}"));
            let before = count();
            let warned = send(node, &line.replace('@', mode)).expect_any(&[200, 204]);
            assert!(warned.header("Rondo-Warning").is_some_and(|warning| warning.starts_with(kind)), "{line}");
            assert_eq!(send(node, &line.replace('@', &strict)).problem(400)["parameter"], parameter, "{line}");
            assert!(count() >= before + 2.0, "{line}");
        }
        send(node, &format!("DELETE {strict}?all&prefix=")).problem(400);
        assert_eq!(send(node, &format!("GET {strict}/k")).text(), "kept");
        send(node, &format!("DELETE {strict}?all=")).problem(400);
        assert_eq!(send(node, &format!("DELETE {strict}?all=true")).json()["deleted"], 1);
    }
}

#[test]
fn the_headers_of_s3_get_only_a_warning_in_a_strict_bucket() {
    let node = &cluster()[0];
    node.set_bucket("strict-s3", &json!({"strict": true})).expect(200);

    for header in ["x-amz-meta-by:ann", "x-amz-copy-source:/b/k"] {
        let warned = send(node, &format!("PUT strict-s3/k {header}")).expect(204);
        assert!(warned.header("Rondo-Warning").is_some_and(|warning| warning.starts_with("ignored-header")));
        assert_eq!(send(node, &format!("PUT strict-s3/k {header} X-TTL:60")).problem(400)["parameter"], "X-Ttl");
    }
}

#[test]
fn an_ignored_header_fails_only_the_lines_of_strict_buckets() {
    let node = &cluster()[0];
    node.set_bucket("lines", &json!({"mode": "linearizable"})).expect(200);
    node.set_bucket("strict-lines", &json!({"mode": "linearizable", "strict": true})).expect(200);
    let lines = ["lines", "strict-lines"]
        .map(|bucket| json!({"op": "put", "bucket": bucket, "key": "k", "value": 1}).to_string());
    let post = |path| request("POST", &node.url(path)).header("X-TTL", 60).body(lines.join("\n")).send();

    assert_eq!(post("/v1/transaction").problem(400)["bucket"], "strict-lines");
    send(node, "GET lines/k").problem(404);
    let batch = post("/v1/batch").expect(200);
    assert!(batch.header("Rondo-Warning").unwrap().contains("fields of each line"));
    let statuses = Vec::from_iter(batch.text().lines().map(|line| line.parse::<Value>().unwrap()["status"].take()));
    assert_eq!(statuses, [204, 400]);
}

#[test]
fn buckets_follow_the_default_unless_they_set_strict() {
    let mut cluster = Cluster::start(1);
    let statuses = |node: &Node| ["new", "set", "own"].map(|bucket| send(node, &format!("GET {bucket}/")).status);
    run(&cluster[0], "bucket set own strict=false").expect(0);
    run(&cluster[0], "bucket defaults strict=true --yes").expect(0);
    run(&cluster[0], "bucket set set mode=linearizable").expect(0);
    cluster[0].restart();
    let node = &cluster[0];
    assert_eq!(statuses(node), [400, 400, 200]);
    assert_eq!(node.get("/v1/admin/backup/definitions").json()["buckets"]["own"], json!({"strict": false}));
    for (command, expected) in [
        ("bucket set own strict=null", [400, 400, 400]),
        ("bucket set own strict=true", [400, 400, 400]),
        ("bucket defaults strict=false --yes", [200, 200, 400]),
        ("bucket reset own", [200, 200, 200]),
    ] {
        run(node, command).expect(0);
        assert_eq!(statuses(node), expected, "{command}");
    }
}

#[test]
fn the_command_line_reports_mistakes_on_stderr() {
    let node = &cluster()[0];
    run(node, "put colour blue").expect(0).says(&["is the bucket", "stdin is empty"]);
    run(node, "put colour/red 1 --header X-TTL:60").expect(0).says(&["warning", "send Rondo-Ttl"]);
    run(node, "bucket drop colour --prefix= --yes").expect(0).says(&["warning", "--all"]);
    run(node, "bucket set colour strict=true").expect(0);
    assert_eq!(run(node, "put colour red 1").expect(0).stderr, "");
    run(node, "bucket drop colour --prefix= --yes").expect(1).says(&["strict"]);
    assert_eq!(run(node, "bucket drop colour --all --yes").expect(0).text(), "1 key deleted\n");
}

#[test]
fn a_put_without_a_bucket_explains_buckets() {
    let problem = send(&cluster()[0], "PUT foo").problem(405);
    assert!(problem["detail"].as_str().unwrap().contains("Every key belongs to a bucket"), "{problem}");
}

#[test]
fn an_increment_that_removes_a_ttl_gets_a_warning_or_a_refusal() {
    // Two of three nodes forward each request to the key's leader.
    let cluster = Cluster::start(3);
    cluster[0].set_bucket("lax", &json!({"mode": "linearizable"})).expect(200);
    cluster[0].set_bucket("strict", &json!({"mode": "linearizable", "strict": true})).expect(200);

    for node in [&cluster[0], &cluster[1], &cluster[2]] {
        let stored = |bucket: &str| {
            let read = send(node, &format!("GET {bucket}/k")).expect(200);
            (read.text().parse::<u8>().unwrap(), read.header("Rondo-Expires").is_some())
        };
        let add_in = |route: &str, bucket: &str| {
            let line = json!({"op": "add", "bucket": bucket, "key": "k", "add": 1});
            match route {
                "single" => send(node, &format!("POST {bucket}/k?add=1")),
                _ => request("POST", &node.url(route)).body(line.to_string()).send(),
            }
        };
        let told = |answer: Answer| format!("{} {}", answer.header("Rondo-Warning").unwrap_or_default(), answer.text());

        for route in ["single", "/v1/batch", "/v1/transaction"] {
            for bucket in ["lax", "strict"] {
                send(node, &format!("DELETE {bucket}/k")).expect(204);
                assert!(!told(add_in(route, bucket).expect(200)).contains("keep_ttl"), "the key has no TTL");
                send(node, &format!("PATCH {bucket}/k?ttl=1h")).expect(204);
                assert!(told(add_in(route, bucket)).contains("send keep_ttl"), "{route} in {bucket}");
            }
            assert_eq!(stored("lax"), (2, false), "{route}");
            assert_eq!(stored("strict"), (1, true), "{route}");
        }

        assert_eq!(add_in("single", "strict").problem(400)["outcome"], "not-applied");
        for option in ["keep_ttl", "ttl=1h", "ttl=none"] {
            assert_eq!(send(node, &format!("POST strict/k?add=1&{option}")).expect(200).header("Rondo-Warning"), None);
        }
        assert_eq!(stored("strict"), (4, false));
    }
}

#[test]
fn a_reset_warns_if_keys_remain_even_in_a_strict_bucket() {
    let node = &cluster()[0];
    let reset = || request("DELETE", &node.url("/v1/buckets/reset")).send().expect(200);
    node.set_bucket("reset", &json!({"strict": true})).expect(200);
    send(node, "PUT reset/k").expect(204);
    assert!(reset().header("Rondo-Warning").unwrap().starts_with("keys-remain: "));
    assert_eq!(run(node, "bucket reset reset").expect(0).stderr, "");

    send(node, "DELETE reset/k").expect(204);
    assert_eq!(reset().header("Rondo-Warning"), None);
}

#[test]
fn the_error_for_a_guess_names_the_right_request() {
    let node = &cluster()[0];
    for (guess, status, advice) in [
        ("POST /v1/kv/b/k value", 400, "send a PUT"),
        ("POST /v1/kv/b/k ", 400, "send a PUT"),
        ("GET /v1/watch/b/k ", 404, "GET /v1/watch/{bucket}?prefix={key}"),
        ("GET /v1/watch/b?key=k ", 400, "GET /v1/watch/{bucket}?prefix={key}"),
        ("PUT /v1/kv/b/k?NX value", 400, "If-None-Match: *"),
        ("PUT /v1/kv/b/k?prevValue=a value", 400, "ETag of a read"),
        ("GET /v1/kv/b/k?ConsistentRead=true ", 400, "r=strong"),
        ("DELETE /v1/kv/b/k?recursive=true ", 400, "?prefix="),
        ("GET /v1/kv/b?max-keys=1 ", 400, "send limit"),
        ("GET /v1/kv/b?offset=10 ", 400, "as cursor"),
        ("PUT /v1/kv/b/k?append value", 400, "write it back"),
        ("POST /v1/buckets/b/convert {}", 404, "/v1/buckets/{bucket}/conversion"),
        ("POST /v1/buckets {}", 405, "do not need to create"),
        ("POST / {}", 405, "DynamoDB"),
        ("GET /v1/kv/b/k?wait=true ", 400, "GET /v1/watch/{bucket}?prefix={key}"),
    ] {
        let words = Vec::from_iter(guess.split(' '));
        let problem = request(words[0], &node.url(words[1])).body(words[2]).send().problem(status);
        assert!(problem["detail"].as_str().unwrap().contains(advice), "{guess}: {problem}");
    }
    run(node, "watch b/k").expect(1).says(&["rondo watch b --prefix \"k\""]);
}

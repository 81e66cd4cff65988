//! Dumps: everything in a bucket comes back byte for byte, over the command line and with curl's means alone.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::time::Duration;

use rondo_tests::{Answer, Cluster, Node, eventually, request, rondo};
use serde_json::{Value, json};

/// Stores one value of every kind. Returns the number of keys.
fn fill(cluster: &Cluster, bucket: &str) -> usize {
    let put = |key: &str, value: &[u8]| cluster[0].object("PUT", bucket, key).w(3).body(value);
    put("empty", b"").send().expect(204);
    put("binary", &(0..=255).collect::<Vec<u8>>()).header("Content-Type", "image/x").send().expect(204);
    put("zeros", &[0; 5_000]).send().expect(204);
    put("line\nbreaks\r/\u{2028}é \"\\", "text\nwith \u{0} é".as_bytes())
        .header("Content-Type", "text/x")
        .send()
        .expect(204);
    for (key, json) in [
        ("json/exact", r#"{"big":123456789012345678901234567890,"x":1.10,"x":"\u00e9"}"#),
        ("json/lines", "{\n  \"a\": 1\n}\n"),
        ("json/broken", "{"),
        ("json/null", "null"),
    ] {
        put(key, json.as_bytes()).header("Content-Type", "application/json").send().expect(204);
    }
    let all = put("all", b"v").header("Content-Type", "a/b; c=d").header("Content-Encoding", "br");
    all.header("Rondo-Meta-A", "1").header("Rondo-Meta-B", "two").header("Rondo-Ttl", "7d").send().expect(204);
    let seen = put("siblings", b"0").send().expect(204).context();
    for (node, value) in cluster.nodes().iter().zip([&b"one"[..], b"\xff", b"{\"three\":3}"]) {
        let sibling = node.object("PUT", bucket, "siblings").w(3).context(&seen).header("Rondo-Ttl", "9d");
        sibling.header("Content-Type", "application/json").body(value).send().expect(204);
    }
    put("deleted", b"x").send().expect(204);
    cluster[0].object("DELETE", bucket, "deleted").w(3).send().expect(204);
    put("large", &vec![7; 4 << 20]).send().expect(204);
    11
}

fn dump(node: &Node, query: &str) -> Answer {
    request("GET", &node.url(&format!("/v1/kv/{query}"))).header("Accept", "application/x-ndjson").send()
}

/// Returns the lines of a dump. The siblings of a key are sorted, because their order depends on the ids of the nodes.
fn lines(text: &str) -> Vec<Value> {
    let sorted = |line: &str| {
        let mut line: Value = serde_json::from_str(line).unwrap();
        if let Some(siblings) = line.get_mut("siblings").and_then(Value::as_array_mut) {
            siblings.sort_by_key(Value::to_string);
        }
        line
    };
    text.lines().map(sorted).collect()
}

fn args<'a>(command: &[&'a str], cluster: &'a str) -> Vec<&'a str> {
    command.iter().copied().chain(["--endpoint", cluster]).collect()
}

#[test]
fn what_is_dumped_dropped_and_loaded_is_the_same_again() {
    let cluster = Cluster::start(3);
    let (all, count) = (cluster.endpoints(), fill(&cluster, "full"));
    let path = cluster.directory().join("full.jsonl");
    let file = path.to_str().unwrap();
    rondo(args(&["dump", "full", "--file", file], &all)).run().expect(0).text().contains("records");
    let before = fs::read_to_string(&path).unwrap();
    let expected = lines(&before);
    assert_eq!(expected.last().unwrap(), &json!({"end": true, "count": count}));
    assert_eq!(rondo(args(&["dump", "full"], &all)).run().expect(0).text(), before, "stdout has the same");
    rondo(args(&["dump", "full", "--file", file], &all)).run().expect(1).says(&["exists", "--force"]);
    rondo(args(&["load", "--check", file], &all)).run().expect(0);

    let shown =
        ["binary", "all", "json/lines", "empty"].map(|key| cluster[1].object("GET", "full", key).send().expect(200));
    rondo(args(&["bucket", "drop", "full", "--yes"], &all)).run().expect(0);
    assert_eq!(dump(&cluster[0], "full?values").expect(200).json(), json!({"end": true, "count": 0}));
    // The second load changes nothing that a client can see.
    for _ in 0..2 {
        rondo(args(&["load", file], &all)).run().expect(0);
        assert_eq!(lines(&dump(&cluster[2], "full?values=true&r=all").expect(200).text()), expected);
    }
    for (old, key) in shown.iter().zip(["binary", "all", "json/lines", "empty"]) {
        let new = cluster[2].object("GET", "full", key).send().expect(200);
        assert!(new.body == old.body, "{key}");
        for name in ["Content-Type", "Content-Encoding", "Rondo-Meta-A", "Rondo-Meta-B", "Rondo-Expires"] {
            assert_eq!(new.header(name), old.header(name), "{name} of {key}");
        }
    }

    // The same with curl: the stream is a batch. Another bucket gets it over stdin.
    request("DELETE", &cluster[0].url("/v1/kv/full?prefix=")).send().expect(200);
    let answers = request("POST", &cluster[1].url("/v1/batch")).body(before.clone()).send().expect(200).text();
    assert_eq!(answers.matches("\"status\":204").count(), count + 1, "{answers:.2000}");
    assert_eq!(lines(&dump(&cluster[0], "full?values=true&r=all").expect(200).text()), expected);
    rondo(args(&["load", "-", "--bucket", "copy", "--w", "3"], &all)).stdin(before).run().expect(0);
    let copy =
        dump(&cluster[0], "copy?values=true").expect(200).text().replace("\"bucket\":\"copy\"", "\"bucket\":\"full\"");
    assert_eq!(lines(&copy), expected);
}

#[test]
fn a_dump_goes_on_after_the_death_of_its_node_and_in_a_torn_file() {
    let mut cluster = Cluster::for_faults(3).start();
    let value = "x".repeat(20_000);
    let line = |i| json!({"op": "put", "bucket": "big", "key": format!("k{i:05}"), "text": value}).to_string() + "\n";
    for part in 0..4 {
        let batch: String = (part * 500..(part + 1) * 500).map(line).collect();
        let answers = request("POST", &cluster[part % 3].url("/v1/batch")).body(batch).send().expect(200).text();
        assert_eq!(answers.matches("\"status\":204").count(), 500);
    }
    let whole = rondo(args(&["dump", "big"], &cluster.endpoints())).run().expect(0).text();
    assert_eq!(whole.lines().count(), 2_001);

    let path = cluster.directory().join("big.jsonl");
    let (file, endpoints) = (path.to_str().unwrap().to_owned(), cluster.endpoints());
    let dumping = std::thread::spawn(move || rondo(args(&["dump", "big", "--file", &file], &endpoints)).run());
    let partial = eventually(Duration::from_secs(60), "the first lines of the file", || {
        let files = fs::read_dir(cluster.directory()).unwrap().map(|file| file.unwrap().path());
        let partial = files.filter(|file| file.extension().is_some_and(|end| end == "partial")).last();
        partial
            .filter(|file| fs::metadata(file).is_ok_and(|file| file.len() > 0))
            .ok_or_else(|| "no partial file".to_owned())
    });
    cluster[0].kill();
    dumping.join().unwrap().expect(0);
    assert!(fs::read_to_string(&path).unwrap() == whole, "the file differs from the dump before");

    // A crash can leave any length.
    for length in [0, 10, 30_000, whole.len() - 500, whole.len() - 3] {
        fs::remove_file(&path).unwrap();
        fs::write(&partial, &whole.as_bytes()[..length]).unwrap();
        rondo(args(&["dump", "big", "--file", path.to_str().unwrap()], &cluster[1].url(""))).run().expect(0);
        assert!(fs::read_to_string(&path).unwrap() == whole, "after {length} bytes");
        assert!(!partial.exists());
    }
    // The last 300 records, without the end line.
    let cut: String = whole.split_inclusive('\n').skip(1_700).take(300).collect();
    fs::write(&path, cut).unwrap();
    let load = rondo(args(&["load", path.to_str().unwrap(), "--bucket", "cut"], &cluster[1].url(""))).run().expect(1);
    load.says(&["incomplete", "everything in it was loaded"]);
    rondo(["load", "--check", path.to_str().unwrap()]).run().expect(1).says(&["incomplete"]);
    // The command in front of the pipe has failed before its first line.
    rondo(args(&["load", "-"], &cluster[1].url(""))).stdin("").run().expect(1).says(&["there are no lines"]);
    assert!(dump(&cluster[2], "cut?values=true").expect(200).text().ends_with("{\"end\":true,\"count\":300}\n"));
}

#[test]
fn a_line_can_replace_all_versions_and_name_its_end() {
    let cluster = Cluster::start(3);
    let node = &cluster[0];
    let batch = |lines: &[Value]| -> Vec<Value> {
        let body: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let answers = request("POST", &node.url("/v1/batch")).body(body).send().expect(200).text();
        answers.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let line = |fields: Value| {
        let mut line = json!({"op": "put", "bucket": "lines", "key": "k", "w": "all"});
        line.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        line
    };
    node.object("PUT", "lines", "k").w(3).body("old").send().expect(204);
    let three = json!({"siblings": [{"text": "a"}, {"text": "b", "expires": "2001-01-01T00:00:00Z"}, {"value": 3}]});
    let answer = batch(&[line(three)]).remove(0);
    let both = cluster[1].object("GET", "lines", "k").r(3).send().expect(409);
    assert_eq!((both.header("Rondo-Siblings"), both.etag().as_str()), (Some("2"), answer["etag"].as_str().unwrap()));
    // The context of the answer covers both.
    let context = answer["context"].as_str().unwrap();
    cluster[2].object("PUT", "lines", "k").w(3).context(context).body("one").send().expect(204);
    assert_eq!(cluster[1].object("GET", "lines", "k").r(3).send().expect(200).text(), "one");

    let passed = line(json!({"text": "late", "expires": "2001-01-01T00:00:00Z"}));
    let end = json!({"end": true, "count": 7});
    let bad = [
        (line(json!({"text": "x", "expires": "9000-01-01T00:00:00Z"})), "expires"),
        (line(json!({"siblings": []})), "siblings"),
        (line(json!({"siblings": vec![json!({"text": "x"}); 101]})), "siblings"),
        (line(json!({"siblings": [{"text": "x"}], "text": "y"})), "text"),
    ];
    let answers = batch(&[&[passed, end], &bad.clone().map(|(line, _)| line)[..]].concat());
    assert_eq!((&answers[0]["status"], &answers[1]), (&json!(412), &json!({"status": 204})));
    for (answer, (line, name)) in answers[2..].iter().zip(bad) {
        assert_eq!((&answer["status"], &answer["error"]["parameter"]), (&json!(400), &json!(name)), "{line}");
    }
    assert_eq!(cluster[1].object("GET", "lines", "k").r(3).send().expect(200).text(), "one", "nothing was written");
}

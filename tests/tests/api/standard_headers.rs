//! The standard headers of HTTP: caching, and everything that restricts or checks a write.

use std::io::{Cursor, Read};
use std::sync::Arc;

use rondo_tests::{Cluster, RawClient, Shared, request, rondo};
use serde_json::Value;

const LONG_AGO: &str = "Sat, 01 Jan 2000 00:00:00 GMT";
/// Digests of `{}`, by Python's hashlib.
const DIGESTS: [(&str, &str); 4] = [
    ("Content-MD5", "mZFLkyvTelC5g8XnyQrpOw=="),
    ("Digest", "SHA=vyGp6PvFo4RvsFtPoIWeCReyIC8="),
    ("Content-Digest", "crc32c=:AAAAAA==:, sha-256=:RBNvo1WzZ4oRRq0W9+hknpT7T8If536DEMBg9hyq/4o=:"),
    (
        "Repr-Digest",
        "sha-512=:J8dGcK23UHX60FjVzq97IMTneGyDuuijL2Jvl4KvNMmjPCBG72D9Knh403jin+yFGAa72aZ4ePOp8c2kgwdj/Q==:",
    ),
];

fn cluster() -> Arc<Cluster> {
    static CLUSTER: Shared = Shared::new();
    CLUSTER.get(|| {
        let cluster = Cluster::start(1);
        cluster.make_linearizable("l");
        cluster
    })
}

#[test]
fn no_cache_keeps_what_was_read() {
    let node = &cluster()[0];
    node.object("PUT", "l", "cached").body("1").send().expect(204);
    for path in ["kv/l/cached", "kv/l/never", "kv/l", "terraform/l/cached", "buckets/l", "local/l/cached", "tokens"] {
        for (method, known) in [("GET", ""), ("HEAD", ""), ("GET", "*")] {
            let answer = request(method, &node.url(&format!("/v1/{path}"))).header("If-None-Match", known).send();
            assert_eq!(["Cache-Control", "Vary"].map(|name| answer.header(name)), ["no-store", "Accept"].map(Some));
        }
    }
}

#[test]
fn no_route_writes_against_a_header() {
    let node = &cluster()[0];
    let etag = node.object("PUT", "l", "kept").body("1").send().expect(204).etag();
    let restrictions = [
        ("Content-Range", "bytes 6-6/7"),
        ("Range", "bytes=0-0"),
        ("If-Unmodified-Since", LONG_AGO),
        ("If-Unmodified-Since", "yesterday"),
        ("If-Match", "W/\"1-1\""),
        ("If-None-Match", "*"),
        ("If", "([\"1-1\"])"),
        ("Content-Digest", "crc32c=:AAAAAA==:"),
        ("Content-Digest", "sha-256=:?:"),
    ];
    for (method, path, body) in [
        ("PUT", "kv/l/kept", "2"),
        ("PATCH", "kv/l/kept?ttl=1h", ""),
        ("POST", "kv/l/kept?add=1", ""),
        ("DELETE", "kv/l/kept", ""),
        ("POST", "kv/l", "2"),
        ("DELETE", "kv/l?prefix=kept", ""),
        ("POST", "batch", r#"{"op":"delete","bucket":"l","key":"kept"}"#),
        ("POST", "terraform/l/kept", "2"),
        ("LOCK", "terraform/l/kept", r#"{"ID":"1"}"#),
        ("PUT", "buckets/other", r#"{"ttl":60}"#),
        ("DELETE", "buckets/other", ""),
        ("POST", "tokens", r#"{"name":"t","scopes":["read"]}"#),
        ("POST", "admin/log", r#"{"level":"info"}"#),
        ("POST", "admin/repair", ""),
    ] {
        for (name, value) in restrictions.into_iter().chain(DIGESTS) {
            let answer = request(method, &node.url(&format!("/v1/{path}"))).header(name, value).body(body).send();
            let is_named = answer.status == 400 && answer.text().to_lowercase().contains(&name.to_lowercase());
            assert!(is_named || answer.status == 412, "{method} {path}, {name}: {} {}", answer.status, answer.text());
        }
    }
    request("POST", &node.url("/v1/terraform/l/kept")).header("Content-Encoding", "gzip").body("2").send().expect(415);
    for (coding, trailer) in [("chunked", "Content-Digest: md5=:AA==:\r\n"), ("gzip, chunked", "")] {
        let head = format!("PUT /v1/kv/l/kept HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: {coding}\r\n\r\n");
        let answer =
            RawClient::connect(node.client_addr()).send(format!("{head}1\r\n2\r\n0\r\n{trailer}\r\n")).answer();
        assert_eq!(answer.unwrap().status, 400, "{coding}");
    }
    assert_eq!(node.get("/v1/kv/l/kept").etag(), etag);
}

#[test]
fn a_body_that_agrees_with_its_headers_is_stored() {
    let node = &cluster()[0];
    for (name, value) in DIGESTS {
        request("POST", &node.url("/v1/terraform/l/checked")).header(name, value).body("{}").send().expect(200);
        for (end, status) in [("}", 204), ("]", 400)] {
            let pieces = Cursor::new("{").chain(Cursor::new(end));
            node.object("PUT", "b", "checked").header(name, value).chunked(pieces).send().expect(status);
        }
        assert_eq!(node.get("/v1/kv/b/checked").text(), "{}");
    }
    node.object("PUT", "b", "checked").header("Content-Range", "bytes 0-1/2").body("{}").send().expect(204);
}

#[test]
fn a_date_is_compared_with_the_last_write() {
    let node = &cluster()[0];
    for bucket in ["b", "l"] {
        let dated = |method, date: &str| node.object(method, bucket, "dated").header("If-Unmodified-Since", date);
        let create = || dated("PUT", LONG_AGO).header("Idempotency-Key", "1").body("one").send().expect(204).etag();
        let etag = create();
        assert_eq!(create(), etag, "a repeated write finds its own value");
        for date in [LONG_AGO, "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"] {
            assert_eq!(dated("PUT", date).body("late").send().expect(412).etag(), etag);
        }
        dated("PUT", LONG_AGO).header("If-Match", format!("W/\"{etag}\"")).body("two").send().expect(204);
        let whole = dated("GET", LONG_AGO).header("Range", "bytes=1-").send().expect(200);
        let modified = whole.header("Last-Modified").unwrap();
        assert_eq!(dated("GET", modified).header("Range", "bytes=1-").send().text(), "wo");
        dated("DELETE", modified).send().expect(204);
        dated("PUT", LONG_AGO).body("back").send().expect(412);
    }
}

#[test]
fn a_content_type_stays_whole() {
    let node = &cluster()[0];
    for kind in [r#"text/plain; charset="utf-8""#, r#"text/x; name="Zoë \"Z\"""#] {
        node.object("PUT", "b", "typed").header("Content-Type", kind).body("v").send().expect(204);
        let line = request("POST", &node.url("/v1/batch")).body(r#"{"op":"get","bucket":"b","key":"typed"}"#).send();
        let shown = rondo(["get", "b/typed", "--output", "json", "--endpoint", &node.url("")]).run().expect(0);
        let listed = node.get("/v1/kv/b/typed?siblings=json").json()["siblings"][0].take();
        for answer in [line.json(), serde_json::from_slice::<Value>(&shown.stdout).unwrap(), listed] {
            assert_eq!(answer["content_type"], kind);
        }
    }
}

#[test]
fn a_last_slash_matters_only_in_keys_and_writes() {
    let node = &cluster()[0];
    node.object("PUT", "slash", "a/").body("v").send().expect(204);
    request("DELETE", &node.url("/v1/kv/slash/?prefix=")).send().expect(400);
    assert_eq!(node.get("/v1/kv/slash/?limit=1").json()["items"][0]["key"], "a/");
    assert_eq!(node.get("/v1/kv/slash/a/").text(), "v");
    node.get("/v1/buckets/").expect(200);
    for (path, sent, status) in [("/v1/buckets/", "/v1/buckets/", 200), ("/v1/kv/slash/", "/v1/kv/slash/.", 400)] {
        request("GET", &node.url(path)).header("X-Rondo-Path", sent).send().expect(status);
    }
    assert!(node.get("/ui").expect(200).text().contains("src=\"ui/app.js\""));
}

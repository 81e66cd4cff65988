//! The part of the sample that needs cluster version 7: documents, remembered requests, value tables and the catalogue.
//!
//! The lines that write are recorded, so they must stay as they are. A later version gets a file of its own.

use rondo_tests::{Cluster, Node, request};
use serde_json::{Value, json};

use super::dialogue::{note_answers, paths, play};

const VALUES: &str = r#"
    n1 PUT large/replaced?w=all first-LARGE
    n1 PUT large/deleted?w=all LARGE
    n1 PUT docs/large?w=all {"text":"LARGE"}
    n1 PUT exact/large LARGE
    n2 PUT large/replaced?w=all second-LARGE
    n2 DELETE large/deleted?w=all

    n1 PUT docs/kinds?w=all {"a/é":{"b":{"c":[1,{"d":2}]},"empty":{}},"big":12345678901234567890123,"no":null,"price":9.90}
    n1 PUT docs/array?w=all [1,2]
    n1 PUT docs/deleted?w=all {"a":1}
    n2 DELETE docs/deleted?w=all
    n1 POST docs/again?add=9&field=/old&w=all
    n2 DELETE docs/again?w=all
    n3 PATCH docs/again?w=all {"new":1}
    n1 PUT docs/concurrent?w=all {"note":"first"} keep
    n2 PATCH docs/concurrent?w=all {"b":2,"note":"earlier"} kept
    n3 PATCH docs/concurrent?w=all {"c":3,"note":"later"} kept
    n1 POST docs/taken?add=100&field=/n&w=all
    n1 GET docs/taken keep
    n1 POST docs/taken?add=3&field=/n&w=all
    n2 PUT docs/taken?w=all {"n":10} kept
    n3 POST docs/taken?add=-1&field=/n&w=all => 200 12
"#;
const VALUES_LATER: &str = r#"
    n3 GET large/deleted => 404
    n3 GET docs/concurrent?conflicts=true => 200 {"value":{"b":2,"c":3,"note":"later"},"conflicts":{"/note":["earlier"]}}
    n3 PATCH docs/concurrent {"note":"last"}
    n1 GET docs/concurrent?conflicts=true => 200 {"value":{"b":2,"c":3,"note":"last"},"conflicts":{}}
    n1 POST docs/taken?add=1&field=/n => 200 13
    n1 POST docs/again?add=1&field=/old => 200 1
    n3 GET docs/deleted => 404
    n3 PATCH docs/deleted {"b":2}
    n1 GET docs/deleted => 200 {"b":2}
    n2 PATCH docs/large {"a":1}
    n1 GET docs/large => 200 {"a":1,"text":"LARGE"}
"#;

const CONTEXTS: &str = r#"
    n1 PUT both/read?w=all seen
    n1 GET both/read keep
    n2 PUT both/read?w=all unseen
    n1 PUT both/written?w=all seen keep
    n1 GET both/absent keep => 404
    n2 PUT both/absent?w=all unseen
    n1 PUT both/deleted?w=all seen
    n1 DELETE both/deleted?w=all
    n1 GET both/deleted keep => 404

    n1 PUT docs/read?w=all {"mine":1,"removed":1,"theirs":1}
    n1 POST docs/read?add=5&field=/n&w=all
    n1 GET docs/read keep
    n2 PATCH docs/read?w=all {"removed":null,"theirs":2}
    n1 POST docs/read?add=2&field=/n&w=all
    n1 POST docs/reset?add=5&field=/n&w=all
    n1 GET docs/reset keep
    n1 POST docs/reset?add=2&field=/n&w=all
    n1 PUT docs/written?w=all {"a":1} keep
    n1 PATCH docs/patched?w=all {"a":1} keep
    n1 PUT docs/wide?w=all {"a":1,WIDE}
    n1 GET docs/wide keep
    n1 GET docs/absent keep => 404
    n2 PATCH docs/absent?w=all {"theirs":1}

    n1 PUT exact/read first
    n1 GET exact/read keep
    n1 PUT exact/stale first keep
    n2 PUT exact/stale second
    n1 GET exact/absent keep => 404
"#;
const CONTEXTS_LATER: &str = r#"
    n3 GET both/read kept => 409 seen unseen
    n3 PUT both/read new kept
    n2 GET both/read => 409 new unseen
    n3 DELETE both/written kept
    n2 GET both/written => 404
    n3 PUT both/absent new kept
    n2 GET both/absent => 409 new unseen
    n3 PUT both/deleted new kept
    n2 GET both/deleted => 200 new

    n3 GET docs/read kept => 200 {"mine":1,"n":7,"theirs":2}
    n3 PUT docs/read {"mine":2,"n":5,"removed":1,"theirs":1} kept
    n2 GET docs/read => 200 {"mine":2,"n":7,"theirs":2}
    n3 PUT docs/reset {"n":0} kept
    n2 GET docs/reset => 200 {"n":2}
    n3 DELETE docs/written kept
    n2 GET docs/written => 404
    n3 PUT docs/patched {"b":2} kept
    n2 GET docs/patched => 200 {"b":2}
    n3 PUT docs/wide {"b":2,WIDE} kept
    n2 GET docs/wide => 200 {"b":2,WIDE}
    n3 PUT docs/absent {"mine":1} kept
    n2 GET docs/absent => 200 {"mine":1,"theirs":1}

    n3 PUT exact/read second kept => 204
    n3 PUT exact/read third kept => 412
    n3 PUT exact/stale third kept => 412
    n3 PUT exact/absent first kept => 204
"#;

const REQUESTS: &str = r#"
    n1 PUT both/keyed?w=all once #put
    n1 PUT docs/keyed?w=all {"a":1} #put
    n1 GET docs/counter keep => 404
    n1 POST docs/counter?add=1&w=all #one
    n2 POST docs/counter?add=20&w=all #two
    n3 POST docs/counter?add=300&w=all #three
    n1 POST docs/counter?add=4000&w=all
    n1 GET exact/counter keep => 404
    n1 POST exact/counter?add=1 #one
    n2 POST exact/counter?add=20 #two
    n3 POST exact/counter?add=300
    n1 PUT exact/keyed first #one
    n2 PUT exact/keyed second #two
"#;
/// The third node takes these while it is alone. Then their client repeats them at the others, which have not heard of them.
const CUT_OFF: &str = r#"
    n3 PUT both/twins?w=1 once #cut
    n3 POST docs/twins?add=7&field=/n&w=1 #cut
    n3 PATCH docs/twins?w=1 {"third":3}
"#;
const MISSED: &str = r#"
    n1 PUT both/twins once #cut
    n1 POST docs/twins?add=7&field=/n #cut
    n1 PATCH docs/twins {"first":1}
    n1 PUT large/missed LARGE
    n1 POST exact/missed?add=5 #cut
"#;
/// The hints that the first node keeps of these: one for each key that is no register.
pub(super) const HINTS: usize = 3;
const MISSED_LATER: &str = r#"
    n3 GET both/twins?r=all => 200 once
    n3 GET docs/twins?r=all => 200 {"first":1,"n":7,"third":3}
    n3 GET large/missed => 200 LARGE
    n3 GET exact/missed => 200 5
"#;
/// None of these changes a value.
const RETRIES: &str = r#"
    n3 PUT both/keyed once #put
    n3 PUT both/keyed other #put => 422
    n1 GET both/keyed => 200 once
    n3 PUT docs/keyed {"a":1} #put
    n1 GET docs/keyed?conflicts=true => 200 {"value":{"a":1},"conflicts":{}}
    n1 POST docs/counter?add=1 #one
    n3 POST docs/counter?add=20&repeats=KEPT #two
    n2 GET docs/counter?r=all => 200 4321
    n2 POST docs/twins?add=7&field=/n #cut => 200 7
    n3 POST exact/counter?add=1 #one => 200 1
    n3 POST exact/counter?add=20&repeats=KEPT #two => 200 21
    n1 GET exact/counter => 200 321
    n3 PUT exact/keyed first #one
    n1 GET exact/keyed => 200 second
    n3 POST exact/missed?add=5 #cut => 200 5
"#;

/// Each of these keys ends after one or two days.
const TTLS: &str = r#"
    n1 PUT both/renewed?ttl=1h&w=all value
    n2 PATCH both/renewed?ttl=2d&w=all
    n1 PUT docs/session?ttl=1d&w=all {"a":1}
    n2 PATCH docs/session?w=all {"b":2}
    n1 PUT docs/renewed?ttl=1h&w=all {"a":1}
    n2 PATCH docs/renewed?ttl=2d&w=all
    n1 POST docs/rate?add=1&ttl=1d&keep_ttl&w=all
    n2 POST docs/rate?add=1&ttl=9d&keep_ttl&w=all
    n1 PUT exact/lock?ttl=1d holder
"#;

/// Whether a sample has this part.
pub(super) fn is_in(seen: &Value) -> bool {
    seen["contexts"].is_object()
}

/// Writes this part, and adds what clients have seen and kept to `seen`.
pub(super) fn write(cluster: &Cluster, seen: &mut Value) {
    let node = &cluster[0];
    write_catalogue(node, seen);
    let lasting = [VALUES, CONTEXTS, REQUESTS].concat();
    play(cluster, &[TTLS, &lasting].concat(), &mut seen["contexts"]);
    node.object("PUT", "docs", "meta").header("Rondo-Meta-Owner", "me").w("all").body("{}").send().expect(204);
    note_answers(node, &(lasting + "n1 GET docs/meta"), seen);
    seen["lifetimes"] = ttls(node);
}

fn write_catalogue(node: &Node, seen: &mut Value) {
    // The bucket `both` gets its values in its third generation.
    let changes = [
        ("both", json!({"mode": "linearizable"})),
        ("both", json!({"mode": "eventual", "blind_put": "sibling"})),
        ("docs", json!({"conflict": "merge"})),
        ("exact", json!({"mode": "linearizable", "lease_reads": true})),
        (
            "large",
            json!({"limits": {"requests_per_second": 5_000, "bytes_per_second": 9_000_000, "value_bytes": 9_000}}),
        ),
    ];
    for (bucket, properties) in changes {
        node.set_bucket(bucket, &properties).expect(200);
        seen["properties"][bucket] = properties;
    }
    node.set_bucket("reset", &json!({"ttl": 60})).expect(200);
    request("DELETE", &node.url("/v1/buckets/reset")).send().expect_any(&[200, 204]);
    for grant in [
        json!({"name": "app", "scopes": ["read", "write"], "buckets": ["doc*"]}),
        json!({"name": "cron", "scopes": ["backup"]}),
        json!({"name": "leaked", "scopes": ["read"]}),
    ] {
        let made = request("POST", &node.url("/v1/tokens")).body(grant.to_string()).send().expect(201);
        seen["tokens"][grant["name"].as_str().unwrap()] = made.json()["token"].take();
    }
    request("DELETE", &node.url("/v1/tokens/leaked")).send().expect(204);
}

/// Ends the third node with `end`, so that it and the other two each have writes and hints that the other side lacks.
pub(super) fn split(cluster: &mut Cluster, end: impl Fn(&mut Node)) {
    cluster.nodes_mut()[..2].iter_mut().for_each(&end);
    play(cluster, CUT_OFF, &mut Value::Null);
    end(&mut cluster[2]);
    cluster.nodes_mut()[..2].iter_mut().for_each(Node::start);
    cluster.nodes_mut()[..2].iter_mut().for_each(Node::wait_ready);
    play(cluster, MISSED, &mut Value::Null);
}

fn ttls(node: &Node) -> Value {
    let shown = |path: &str| {
        let answer = node.get(path).expect(200);
        json!([answer.text(), answer.header("Rondo-Expires").unwrap()])
    };
    paths(TTLS).map(|path| (path.clone(), shown(&path))).collect()
}

/// Checks what holds only for some minutes after the writes: values are alive, and requests are remembered.
pub(super) fn check_soon(cluster: &Cluster, seen: &Value) {
    assert_eq!(ttls(&cluster[2]), seen["lifetimes"]);
    play(cluster, RETRIES, &mut seen["contexts"].clone());
}

/// Checks the sample three days after it was written.
pub(super) fn check_expired(node: &Node) {
    paths(TTLS).for_each(|path| assert_eq!(node.get(&path).status, 404, "{path}"));
}

/// Checks what holds at any date. This changes the sample.
pub(super) fn check_cluster(cluster: &Cluster, seen: &Value) {
    play(cluster, &[MISSED_LATER, VALUES_LATER, CONTEXTS_LATER].concat(), &mut seen["contexts"].clone());
    let ttl = |bucket: &str| cluster[2].get(&format!("/v1/buckets/{bucket}")).expect(200).json()["ttl"].take();
    assert_eq!(ttl("reset"), ttl("plain"));
}

/// Checks the access tokens at a node that requires them.
pub(super) fn check_tokens(node: &Node, seen: &Value) {
    for (name, path, status) in [
        ("app", "kv/docs/kinds", 200),
        ("app", "kv/plain/001", 403),
        ("cron", "admin/backup/definitions", 200),
        ("leaked", "kv/docs/kinds", 401),
    ] {
        let token = seen["tokens"][name].as_str().unwrap();
        request("GET", &node.url(&format!("/v1/{path}"))).token(token).send().expect(status);
    }
}

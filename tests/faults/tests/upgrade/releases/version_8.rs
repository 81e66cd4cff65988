//! The part of the sample that needs cluster version 8: receipts and series, further marks in documents, indexes, kept changes
//! and regions.
//!
//! The lines that write are recorded, so they must stay as they are. A later version gets a file of its own.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use rondo_tests::{Answer, Cluster, Node, eventually, holds};
use serde_json::{Value, json};

use super::dialogue::{note_answers, play};
use super::record::run;
use super::sample::PATIENCE;

/// The regions of the three nodes, in a recording that has some.
pub(super) const REGIONS: [&str; 3] = ["eu", "eu", "us"];

/// Another write follows each of the first three, so only a receipt tells that they were carried out. The second request of
/// each series has never arrived.
const REQUESTS: &str = r#"
    n1 PUT both/replaced?w=all first #one keep
    n2 PUT both/replaced?w=all second kept
    n1 PUT both/removed?w=all gone #one
    n2 DELETE both/removed?w=all
    n1 PATCH docs/overtaken?w=all {"a":1} #one
    n2 PATCH docs/overtaken?w=all {"a":2}
    n1 PUT both/cited?w=all first #one
    n2 PUT both/cited?w=all first #one age=100 keep

    n1 PUT both/series?w=all first #one series=s:1 keep
    n2 PUT both/series?w=all third #three series=s:3 kept
    n1 POST docs/series?add=1&w=all #one series=s:1
    n2 POST docs/series?add=300&w=all #three series=s:3
    n3 POST docs/series?add=4000&w=all
    n1 POST exact/series?add=1 #one series=s:1
    n2 POST exact/series?add=300&max=301 #three series=s:3
    n3 POST exact/series?add=4000
"#;
/// None of these changes a value.
const RETRIES: &str = r#"
    n3 PUT both/replaced first #one
    n1 GET both/replaced => 200 second
    n3 PUT both/removed gone #one
    n1 GET both/removed => 404
    n3 PATCH docs/overtaken {"a":1} #one
    n1 GET docs/overtaken?conflicts=true => 200 {"value":{"a":2},"conflicts":{}}

    n3 PUT both/series second #two series=s:2 => 503
    n1 GET both/series => 200 third
    n3 POST docs/series?add=300 #three series=s:3 => 200 301
    n3 POST docs/series?add=20 #two series=s:2 => 503
    n1 GET docs/series => 200 4301
    n3 POST exact/series?add=300&max=301 #three series=s:3 => 200 301
    n3 POST exact/series?add=20 #two series=s:2 => 503
    n1 GET exact/series => 200 4301
"#;

/// The client keeps a context of each key, and most keys change afterwards.
const CONTEXTS: &str = r#"
    n1 PUT docs/gone?w=all {"count":1,"price":5}
    n1 GET docs/gone keep
    n2 DELETE docs/gone?w=all
    n1 PUT docs/inner?w=all {"a":1,"item":{"count":1,"price":5}}
    n1 GET docs/inner keep
    n2 PATCH docs/inner?w=all {"item":null}
    n1 PUT docs/spelled?w=all {"a":1,"price":9.90}
    n1 GET docs/spelled keep
    n2 PATCH docs/spelled?w=all {"price":12}
    n1 PUT docs/unhashed?w=all {"jam":1,"tea":1}
    n1 PATCH docs/unhashed?w=all {"tea":2} keep
    n2 PATCH docs/unhashed?w=all {"jam":2}
    n1 PUT docs/decided?w=all {"note":"first"} keep
    n2 PATCH docs/decided?w=all {"note":"earlier"} kept
    n3 PATCH docs/decided?w=all {"note":"later"} kept
    n1 GET docs/decided keep
    n1 PUT docs/decided?w=all {"a":1,"note":"later"} kept keep
    n1 PUT docs/account?w=all {"balance":102278,"owner":"ann"}
    n1 GET docs/account keep
"#;
const CONTEXTS_LATER: &str = r#"
    n3 PUT both/cited second kept
    n2 GET both/cited => 200 second
    n3 PUT docs/gone {"count":2,"price":5} kept
    n2 GET docs/gone => 200 {"count":2,"price":5}
    n3 PUT docs/inner {"a":1,"item":{"count":2,"price":5}} kept
    n2 GET docs/inner => 200 {"a":1,"item":{"count":2,"price":5}}
    n3 PUT docs/spelled {"a":2,"price":9.9} kept
    n2 GET docs/spelled => 200 {"a":2,"price":12}
    n3 PUT docs/unhashed {"jam":1,"tea":3} kept => 409
    n3 PUT docs/decided {"a":2,"note":"later"} kept
    n2 GET docs/decided?conflicts=true => 200 {"value":{"a":2,"note":"later"},"conflicts":{}}
"#;
/// The new balance has the same 32-bit hash as the one in the context. Release 1e644291 itself keeps the old value here.
const EQUAL_HASHES: &str = r#"
    n3 PUT docs/account {"balance":164210,"owner":"ann"} kept
    n2 GET docs/account => 200 {"balance":164210,"owner":"ann"}
"#;

/// The first document ends while the sample is written, and the second one after a day.
const TTLS: &str = r#"
    n1 PUT docs/anew?ttl=1s&w=all {"old":1}
    n1 POST docs/shortened?add=5&field=/n&ttl=9d&w=all
    n2 PATCH docs/shortened?ttl=1d&w=all
"#;
const MADE_ANEW: &str = r#"
    n2 PATCH docs/anew?w=all {"a":1,"b":1}
    n1 GET docs/anew keep => 200 {"a":1,"b":1}
    n2 PATCH docs/anew?w=all {"b":2}
"#;
const MADE_ANEW_LATER: &str = r#"
    n3 PUT docs/anew {"a":2,"b":1} kept
    n2 GET docs/anew => 200 {"a":2,"b":2}
"#;

/// An overwrite that only the replicas of one site have acknowledged names that site.
const LOCAL_WRITES: &str = "
    n1 PUT near/key?w=all first
    n1 PUT near/key second
    n3 GET near/key?r=all => 200 second
";

/// The field `created` has a value of each type, and one that is too long for an index.
const ORDERS: &str = r#"
    n1 PUT orders/1?w=all {"status":"open","created":1700,"tags":["a","b"]}
    n1 PUT orders/2?w=all {"status":"open","created":1800}
    n1 PUT orders/3?w=all {"status":"open","created":-2.5,"tags":["b"]}
    n1 PUT orders/4?w=all {"status":"open","created":"soon"}
    n1 PUT orders/5?w=all {"status":"open","created":null}
    n1 PUT orders/6?w=all {"status":"open","created":1900}
    n1 PUT orders/7?w=all {"status":"open","created":"LARGE"}
    n1 PUT orders/8?w=all {"status":"open","created":0}
    n1 PUT orders/9?w=all {"status":"open","created":true}
"#;
/// The follower has saved its place before these.
const UNFOLLOWED: &str = r#"
    n2 PUT orders/2?w=all {"status":"sent","created":1800}
    n3 DELETE orders/6?w=all
"#;
const BRIEF_ORDER: &str = "n1 PUT orders/brief?ttl=1d&w=all text";
const OPEN_ORDERS: &str = "index=status&eq=open";
/// Each query with the keys that it finds.
const QUERIES: [(&str, &str); 5] = [
    (OPEN_ORDERS, "5 9 3 8 1 4"),
    ("index=status&eq=%22open%22&gt=-3&lt=1800&typed=true&reverse=true", "1 8 3"),
    ("index=status&eq=sent", "2"),
    ("index=status&skipped=true", "7"),
    ("index=tags&eq=b", "1 3"),
];
const FOLLOW: &str = "watch orders --state orders.place --once --output json";

/// Whether a sample has this part.
pub(super) fn is_in(seen: &Value) -> bool {
    seen["follower"].is_string()
}

/// Writes this part, and adds what clients have seen and kept to `seen`. The follower is a command of `release`.
pub(super) fn write(cluster: &Cluster, release: &Path, seen: &mut Value) {
    let node = &cluster[0];
    let indexes = json!({"status": ["/status", "/created"], "tags": ["/tags"]});
    for (bucket, properties) in [
        ("orders", json!({"indexes": indexes, "keep_changes": 7 * 86_400})),
        ("near", json!({"r": "local-quorum", "w": "local-quorum", "conditions": "regional"})),
    ] {
        node.set_bucket(bucket, &properties).expect(200);
        seen["properties"][bucket] = properties;
    }
    let lasting = [REQUESTS, CONTEXTS, LOCAL_WRITES, ORDERS].concat();
    play(cluster, &[TTLS, &lasting].concat(), &mut seen["contexts"]);
    eventually(PATIENCE, "the end of a lifetime", || holds(node.get("/v1/kv/docs/anew").status == 404, String::new));
    play(cluster, MADE_ANEW, &mut seen["contexts"]);

    run(release, cluster.directory(), &cluster.endpoints(), FOLLOW);
    seen["follower"] = fs::read_to_string(cluster.directory().join("orders.place")).unwrap().into();
    play(cluster, &[UNFOLLOWED, BRIEF_ORDER].concat(), &mut Value::Null);

    note_answers(node, &lasting, seen);
    seen["query_cursor"] = query(node, &format!("{OPEN_ORDERS}&limit=2")).json()["next"].take();
    seen["placement"] = placement(node);
}

/// Waits for the index, which a restored bucket has to build first.
fn query(node: &Node, parameters: &str) -> Answer {
    eventually(PATIENCE, "the index", || {
        let answer = node.get(&format!("/v1/kv/orders?{parameters}")).expect_any(&[200, 503]);
        holds(answer.status == 200, || answer.text()).map(|()| answer)
    })
}

fn hits(node: &Node, parameters: &str) -> String {
    let page = query(node, parameters).json();
    Vec::from_iter(page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap())).join(" ")
}

/// The places of the regions, the region of each member, and the replicas of some keys.
fn placement(node: &Node) -> Value {
    let each =
        |list: &Value, shown: fn(&Value) -> Value| Vec::from_iter(list.as_array().into_iter().flatten().map(shown));
    let replicas =
        |key| each(&node.get(&format!("/v1/ring?bucket=plain&key={key}")).json()["owners"], |it| it["name"].clone());
    let cluster = node.get("/v1/cluster").json();
    let members = cluster["members"].as_array().unwrap().iter();
    json!({
        "places": each(&cluster["regions"], |region| json!([region["name"], region["places"]])),
        "regions": Value::from_iter(members.map(|member| (member["name"].as_str().unwrap(), member["region"].clone()))),
        "owners": Vec::from_iter((0..16).map(replicas)),
    })
}

/// The region with which a node was started, if it had one.
pub(super) fn region_of<'a>(seen: &'a Value, node: &str) -> Option<&'a str> {
    seen["placement"]["regions"][node].as_str()
}

/// Checks the indexes, which a copy in another cluster has too.
pub(super) fn check_content(node: &Node) {
    QUERIES.iter().for_each(|(parameters, keys)| assert_eq!(hits(node, parameters), *keys, "{parameters}"));
}

/// Checks what holds at any date. This changes the sample.
pub(super) fn check_cluster(cluster: &Cluster, seen: &Value) {
    assert_eq!(placement(&cluster[2]), seen["placement"]);
    check_content(&cluster[1]);
    let cursor = seen["query_cursor"].as_str().unwrap();
    assert_eq!(hits(&cluster[2], &format!("{OPEN_ORDERS}&cursor={cursor}")), "3 8 1 4");
    play(cluster, CONTEXTS_LATER, &mut seen["contexts"].clone());
}

/// Checks that the short hashes in a context of the release lose no change.
pub(super) fn check_equal_hashes(cluster: &Cluster, seen: &Value) {
    play(cluster, EQUAL_HASHES, &mut seen["contexts"].clone());
}

/// Checks what holds only for some minutes after the writes. `rondo` is the binary of the follower.
pub(super) fn check_soon(cluster: &Cluster, rondo: &Path, seen: &Value) {
    let alive = r#"n3 GET docs/shortened => 200 {"n":5}"#;
    play(cluster, &[RETRIES, MADE_ANEW_LATER, alive].concat(), &mut seen["contexts"].clone());
    assert_eq!(follow(cluster, rondo, seen)["brief"], "put");
}

/// Checks the sample three days after it was written.
pub(super) fn check_expired(cluster: &Cluster, rondo: &Path, seen: &Value) {
    play(cluster, "n3 GET docs/shortened => 404", &mut Value::Null);
    let ended = &follow(cluster, rondo, seen)["brief"];
    assert!(["expire", "delete"].contains(&ended.as_str()), "{ended}");
}

/// The follower goes on from its saved place. It must get the changes from before and after the upgrade, and no gap. Returns
/// the kind of the last event of each key.
fn follow(cluster: &Cluster, rondo: &Path, seen: &Value) -> BTreeMap<String, String> {
    play(cluster, "n3 PUT orders/upgraded text", &mut Value::Null);
    fs::write(cluster.directory().join("orders.place"), seen["follower"].as_str().unwrap()).unwrap();
    let printed = run(rondo, cluster.directory(), &cluster.endpoints(), FOLLOW);
    let mut kinds = BTreeMap::new();
    for event in printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
        assert_ne!(event["event"], "gap", "{printed}");
        let [key, kind] = ["key", "event"].map(|name| event[name].as_str().unwrap().to_owned());
        kinds.insert(key, kind);
    }
    let last = ["2", "6", "upgraded"].map(|key| kinds.get(key).map(String::as_str));
    assert_eq!(last, ["put", "delete", "put"].map(Some), "{printed}");
    kinds
}

//! A token for some buckets learns nothing of the others.

use rondo_tests::{eventually, holds, request};

use super::super::every_route::{Route, routes};
use super::{Guarded, PATIENCE, ask, write};

#[test]
fn no_route_names_another_bucket_or_its_fields_or_keys() {
    let guarded = Guarded::start(2);
    let node = &guarded.cluster[0];
    let admin = guarded.create(&["root", "--scope", "read,write,admin"]);
    let shop = guarded.create(&["shop", "--scope", "read,write,admin", "--bucket", "shop-*"]);
    for (bucket, field, key) in [("payroll", "diagnosis", "ann-miller"), ("shop-1", "price", "k")] {
        write(node, &format!("/v1/kv/{bucket}/{key}"), &admin, &format!(r#"{{"{field}":1}}"#)).expect(204);
        let properties = format!(r#"{{"n":1,"indexes":{{"i":["/{field}"]}}}}"#);
        write(node, &format!("/v1/buckets/{bucket}"), &admin, &properties).expect(200);
        eventually(PATIENCE, "the end of the resize", || {
            let events = ask(node, "GET", "/v1/events", &admin).text();
            holds(events.contains(&format!("bucket {bucket}, n=1")), || events)
        });
    }
    assert!(ask(node, "GET", "/v1/events", &shop).text().contains("bucket shop-1, n=1"));

    for Route { method, path, .. } in routes(node, "shop-2") {
        let query = match &*path {
            "/v1/watch/shop-2" => "?once=true",
            "/v1/ring" => "?bucket=shop-2&key=k",
            "/v1/nodes" => "?history",
            "/readyz" => "?verbose",
            _ => "",
        };
        let text = ask(node, &method, &format!("{path}{query}"), &shop).text();
        for name in ["payroll", "diagnosis", "ann-miller"] {
            assert!(!text.contains(name), "{method} {path}: {text}");
        }
    }
    for Route { method, path, .. } in routes(node, "payroll").iter().filter(|route| route.path.contains("payroll")) {
        ask(node, method, path, &shop).problem(403);
    }
    let line = r#"{"op":"get","bucket":"payroll","key":"ann-miller"}"#;
    assert_eq!(request("POST", &node.url("/v1/batch")).token(&shop).body(line).send().json()["status"], 403);
}

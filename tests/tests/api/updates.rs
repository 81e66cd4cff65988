//! Updates that need no read: numbers in a JSON Patch, conditions on fields, and the removal of a TTL.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::thread::scope;

use rondo_tests::{Cluster, Node, Request};
use serde_json::{Value, json};

use super::documents::{at, cluster, get, problem};
use super::guarded_edits::{check_refused, json_patch, line};

fn order(buyer: usize) -> Value {
    json!([
        {"op": "rondo-add", "path": "/stock", "value": -1, "min": 0},
        {"op": "rondo-add", "path": "/paid", "value": 0.1},
        {"op": "rondo-max", "path": "/highest", "value": buyer},
        {"op": "add", "path": "/orders/-", "value": buyer},
    ])
}

#[test]
fn buyers_take_from_the_stock_and_append_their_orders_without_a_conflict() {
    let cluster = &*cluster();
    at(&cluster[0], "PUT", "exact/shelf").body(r#"{"stock":24,"orders":[]}"#).send().expect(204);
    let buy = |buyer: usize| json_patch(&cluster[buyer % 4], "exact/shelf", &order(buyer));
    scope(|scope| {
        for buyer in 0..8 {
            scope.spawn(move || {
                // Each order is sent twice.
                for number in [0, 0, 1, 1, 2, 2] {
                    buy(buyer).header("Idempotency-Key", format!("{buyer}-{number}")).send().expect(204);
                }
            });
        }
    });
    for node in cluster.nodes() {
        assert_eq!(problem(json_patch(node, "exact/shelf", &order(9)), 409), "out-of-bounds");
        assert_eq!(line(node, "exact/shelf", json!({"op": "patch", "json_patch": order(9)}))["status"], 409);
        let no_number = json!([{"op": "rondo-max", "path": "/orders", "value": 1}]);
        check_refused(json_patch(node, "exact/shelf", &no_number), 409, "is not a number");
    }
    let shelf = get(&cluster[1], "exact/shelf").json();
    assert_eq!([&shelf["stock"], &shelf["paid"], &shelf["highest"]], [&json!(0), &json!(2.4), &json!(7)]);
    assert_eq!(shelf["orders"].as_array().unwrap().len(), 24);
    json_patch(&cluster[0], "docs/shelf", &order(0)).send().expect(415);
}

#[test]
fn a_write_can_depend_on_fields() {
    let cluster = cluster();
    for node in cluster.nodes() {
        let send = |method: &str, query: &str| at(node, method, &format!("exact/seat?{query}"));
        let held = "if_field=/status&eq=held&if_field=/by&eq=7";
        send("DELETE", held).send().expect(412);
        send("PUT", "").body(r#"{"status":"held","by":"7","price":1.50}"#).send().expect(204);
        for other in ["/status&eq=sold", "/nothing&eq=null", "/by&eq=7&typed", "/status&eq=held&if_field=/by&eq=8"] {
            check_refused(send("DELETE", &format!("if_field={other}")), 412, "a field");
        }
        send("PATCH", "if_field=/status&eq=sold&ttl=1h").send().expect(412);
        send("PATCH", &format!("{held}&ttl=1h")).send().expect(204);
        send("PATCH", "if_field=/price&eq=1.5").body(r#"{"n":1}"#).send().expect(204);
        send("POST", "add=1&field=/n&if_field=/n&eq=2").send().expect(412);
        send("PUT", "if_field=/n&eq=2").body("{}").send().expect(412);
        let delete = |n: u8| line(node, "exact/seat", json!({"op": "delete", "if_fields": {"/by": "7", "/n": n}}));
        assert_eq!([&delete(2)["status"], &delete(1)["status"]], [&json!(412), &json!(204)]);
        send("GET", "").send().expect(404);
    }
    let delete = |node: &Node| at(node, "DELETE", "exact/seat?if_field=/a&eq=1").header("Idempotency-Key", "once");
    at(&cluster[0], "PUT", "exact/seat").body("no JSON").send().expect(204);
    delete(&cluster[0]).send().expect(412);
    at(&cluster[0], "PUT", "exact/seat").body(r#"{"a":1}"#).send().expect(204);
    cluster.nodes().iter().for_each(|node| _ = delete(node).send().expect(204));
}

#[test]
fn a_condition_on_fields_is_never_ignored() {
    let cluster = cluster();
    let delete = |path: &str| at(&cluster[0], "DELETE", path);
    for (request, cause) in [
        (delete("docs/k?if_field=/a&eq=1"), "linearizable"),
        (delete("plain/k?if_field=/a&eq=1"), "linearizable"),
        (delete("exact/k?if_field=/a"), "together with eq"),
        (delete("exact/k?eq=1"), "for each if_field"),
        (delete("exact/k?if_field=a&eq=1"), "JSON Pointer"),
        (delete("exact/k?if_field=/a&eq=held&typed"), "JSON"),
        (delete(&format!("exact/k?{}", "if_field=/a&eq=1&".repeat(17))), "up to 16"),
        (delete("exact/k?if_field=/a&eq=1").header("If-Match", "*"), "not both"),
        (at(&cluster[0], "POST", "exact?if_field=/a&eq=1"), "not a parameter"),
    ] {
        check_refused(request, 400, cause);
    }
}

#[test]
fn a_ttl_can_be_removed_in_every_kind_of_bucket() {
    let cluster = cluster();
    let expires = |path: &str| get(&cluster[3], path).header("Rondo-Expires").is_some();
    let check = |path: &str, removal: &dyn Fn()| {
        at(&cluster[0], "PUT", &format!("{path}?ttl=1h")).body(r#"{"status":"held"}"#).send().expect(204);
        assert!(expires(path), "{path}");
        removal();
        assert!(!expires(path), "{path}");
    };
    let send = |request: Request| _ = request.send().expect_any(&[200, 204]);
    for path in ["exact/held", "docs/held", "plain/held"] {
        check(path, &|| send(at(&cluster[1], "PATCH", path).header("Rondo-Ttl", "none")));
        send(at(&cluster[2], "PATCH", &format!("{path}?ttl=1h")));
        assert!(expires(path), "a later renewal counts");
    }
    for path in ["exact/held", "docs/held"] {
        let with = |method: &str, query: &str| at(&cluster[1], method, &format!("{path}?ttl=none{query}"));
        check(path, &|| send(with("PATCH", "").body(r#"{"status":"sold"}"#)));
        check(path, &|| send(with("POST", "&add=1&field=/n")));
        let sale = json!({"op": "patch", "value": {"status": "sold"}, "ttl": "none"});
        check(path, &|| assert_eq!(line(&cluster[2], path, sale.clone())["status"], 204));
        send(at(&cluster[2], "PATCH", &format!("{path}?ttl=1h")));
        send(with("PATCH", "&keep_ttl").body("{}"));
        assert!(expires(path), "keep_ttl keeps it");
    }
    cluster[0].set_bucket("brief", &json!({"ttl": "1h"})).expect(200);
    check("brief/held", &|| send(at(&cluster[0], "PUT", "brief/held?ttl=none").body("sold")));
}

#[test]
fn they_wait_for_the_upgrade() {
    let held = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_UPGRADE__HOLD", true);
    let cluster = held.env("RONDO_UPGRADE__FOUNDING_VERSION", 8).start();
    cluster.make_linearizable("exact");
    let node = &cluster[0];
    at(node, "PUT", "exact/k").body(r#"{"stock":1,"orders":[]}"#).send().expect(204);
    for request in [
        json_patch(node, "exact/k", &order(0)),
        at(node, "DELETE", "exact/k?if_field=/stock&eq=1"),
        at(node, "PATCH", "exact/k?ttl=none"),
    ] {
        check_refused(request, 400, "the upgrade of the cluster is finished");
    }
}

//! Rules that hold on all routes. The routes come from `/openapi.json`, which a node builds from its table, so a new one is
//! covered.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_tests::{Cluster, Node, eventually, holds, request};

use super::documents::{at, cluster, get};

/// A request that reaches a route.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) method: String,
    pub(super) path: String,
    has_body: bool,
}

/// All routes but those of HEAD, for the key `k` of this bucket.
pub(super) fn routes(node: &Node, bucket: &str) -> Vec<Route> {
    let document = node.get("/openapi.json").expect(200).json();
    let mut routes = Vec::new();
    for (template, item) in document["paths"].as_object().unwrap() {
        let variables =
            [("{bucket}", bucket), ("{key}", "k"), ("{name}", "k"), ("{partition}", "0"), ("{file}", "app.js")];
        let path = variables.iter().fold(template.clone(), |path, (name, value)| path.replace(name, value));
        for (method, operation) in item.as_object().unwrap() {
            if operation["operationId"].is_string() && method != "head" {
                let has_body = operation["requestBody"].is_object();
                routes.push(Route { method: method.to_uppercase(), path: path.clone(), has_body });
            }
        }
    }
    assert!(routes.len() > 50, "{routes:?}");
    routes
}

#[test]
fn a_node_that_is_not_admitted_answers_only_for_its_probes_pages_and_log() {
    let cluster = Cluster::builder(1).expect(3).bind();
    let node = &cluster[0];
    eventually(Duration::from_secs(60), "the routes", || holds(node.get("/openapi.json").status == 200, String::new));
    for Route { method, path, .. } in routes(node, "orders") {
        let answer = request(&method, &node.url(&path)).send();
        if path.starts_with("/v1/") && path != "/v1/admin/log" {
            let problem = answer.problem(503);
            assert_eq!(problem["type"], "urn:rondo:problem:not-ready", "{method} {path}");
            assert_eq!(problem["outcome"] == "not-applied", method != "GET", "{method} {path}");
        } else if method == "GET" {
            answer.expect(if path == "/readyz" { 503 } else { 200 });
        }
    }
    node.get("/v1/kv/orders?index=state&eq=open").problem(503);
}

#[test]
fn a_body_is_refused_where_it_would_be_meant_to_change_the_request() {
    let (cluster, bucket) = (cluster(), "bodies");
    let node = &cluster[0];
    cluster.make_linearizable(bucket);
    at(node, "PUT", "bodies/k").body("5").send().expect(204);
    let is_unambiguous =
        |route: &Route| route.method == "GET" || route.method == "DELETE" && route.path.ends_with("/k");
    let refusing = Vec::from_iter(routes(node, bucket).into_iter().filter(|it| !it.has_body && !is_unambiguous(it)));
    assert!(refusing.len() >= 3, "{refusing:?}");
    for route in refusing {
        let send = || request(&route.method, &node.url(&route.path));
        for request in [send().body(r#"{"buyer":"ann","keys":["a"]}"#), send().chunked(&b"1"[..])] {
            let problem = request.send().problem(400);
            assert!(problem["detail"].as_str().unwrap().contains("not a body"), "{route:?}: {problem}");
        }
    }
    for nothing in ["", "{}", "null\n"] {
        at(node, "POST", "bodies/k?add=1").body(nothing).send().expect(200);
    }
    assert_eq!(get(node, "bodies/k").text(), "8");
    // Earlier releases have carried these out as they were meant.
    assert_eq!(at(node, "GET", "bodies/k").body("unused").send().expect(200).text(), "8");
    at(node, "DELETE", "bodies/k").body("unused").send().expect(204);
}

#[test]
fn no_route_ignores_a_parameter() {
    let cluster = cluster();
    for Route { method, path, .. } in routes(&cluster[0], "exact") {
        let problem = request(&method, &cluster[0].url(&format!("{path}?colour=red"))).send().problem(400);
        assert_eq!(problem["parameter"], "colour", "{method} {path}");
    }
}

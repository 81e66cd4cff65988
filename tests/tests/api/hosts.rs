//! `allowed_hosts` keeps out web pages whose own name resolves to a node.

use rondo_tests::{Cluster, request, rondo};

#[test]
fn a_node_answers_only_under_its_names() {
    let cluster = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_ALLOWED_HOSTS", "db.example,*.shop.example").start();
    let send = |method, path, host| request(method, &cluster[0].url(path)).header("Host", host).send();
    for host in ["other.example", "db.example.org:7700", "myshop.example", "a.db.example", "127.0.0.1.example", "a b"] {
        for (method, path) in [("PUT", "/v1/kv/b/k"), ("GET", "/ui/"), ("POST", "/v1/batch"), ("GET", "/v1/cluster")] {
            assert_eq!(send(method, path, host).problem(403)["type"], "urn:rondo:problem:unknown-host");
        }
    }
    for host in ["db.example", "DB.example.:8443", "a.b.shop.example", "localhost:1", "127.0.0.1", "[::1]:7700"] {
        send("GET", "/v1/kv/b/k", host).problem(404);
    }
    let checked = rondo(["config", "check"]).env("RONDO_ALLOWED_HOSTS", "http://db.example").run();
    checked.expect(1).says(&["allowed_hosts", "without scheme and port"]);
}

//! Requests go straight to a replica, and never to a stranger.

use std::net::TcpListener;

use rondo_client::{Authorities, Builder, Client, ErrorKind};
use rondo_tests::{Cluster, Node, eventually, holds, own_ip, request, rondo, ticks};
use serde_json::json;

use super::proxy::{Sent, page, with_proxy, with_proxy_at};
use super::{SOON, ok, shared, wait};

/// A key of the bucket whose first replica is this node.
fn key_of(node: &Node, bucket: &str) -> String {
    let first =
        |key: &String| node.get(&format!("/v1/ring?bucket={bucket}&key={key}")).json()["owners"][0]["name"].take();
    (0..).map(|number| format!("k{number}")).find(|key| first(key) == node.name()).unwrap()
}

/// Writes until this node gets the request from the client.
fn is_routed_to(node: &Node, db: &Client, bucket: &str) {
    let key = key_of(node, bucket);
    let puts = || {
        node.get("/metrics")
            .text()
            .lines()
            .filter(|line| line.starts_with("rondo_http_requests_total{operation=\"put\""))
            .collect::<String>()
    };
    eventually(SOON, "a request at the first owner", || {
        let before = puts();
        ok(db.put(bucket, &key, "v"));
        holds(puts() != before, || before)
    });
}

#[test]
fn requests_go_to_the_first_replica_and_never_to_a_stranger_at_its_address() {
    let (mut cluster, stranger) = (Cluster::start(4), Cluster::start(1));
    cluster[0].set_bucket("single", &json!({"n": 1})).expect(200);
    let db = Builder::parse(&cluster[0].url("")).unwrap().token("secret").build().unwrap();
    for node in cluster.nodes() {
        ["b", "single"].iter().for_each(|bucket| is_routed_to(node, &db, bucket));
    }

    let (key, address) = (key_of(&cluster[3], "b"), cluster[3].client_addr());
    cluster[3].kill();
    let ((), seen) = with_proxy_at(
        address,
        |sent| sent.forward(&stranger[0]),
        |_| {
            (0..5).for_each(|_| drop(ok(db.put("b", &key, "later"))));
            assert_eq!(ok(db.get("b", &key)).text().unwrap(), Some("later"));
        },
    );
    assert!(seen.iter().all(|sent| sent.head.starts_with("GET /readyz ") && !sent.head.contains("secret")), "{seen:?}");

    // If the address changes hands between the check and the connection, the node itself refuses.
    let id = cluster[0].get("/v1/partitions").json()["cluster_id"].take();
    let put =
        |node: &Node| node.object("PUT", "b", "named").header("Rondo-Cluster", id.as_str().unwrap()).body("v").send();
    assert_eq!(put(&stranger[0]).problem(421)["type"], "urn:rondo:problem:other-cluster");
    assert_eq!(put(&cluster[0]).expect(204).header("Rondo-Cluster"), id.as_str());
    assert_eq!(stranger[0].get("/v1/kv/b").json()["items"], json!([]));

    cluster[3].start();
    cluster[3].wait_ready();
    is_routed_to(&cluster[3], &db, "b");
}

#[test]
fn a_proxy_is_bypassed_only_on_request() {
    let (cluster, _) = shared();
    let read_only = |sent: &Sent| if sent.is_read() { sent.forward(&cluster[0]) } else { page("403 Forbidden") };
    with_proxy(read_only, |url| {
        let builder = |endpoints: &str| Builder::parse(endpoints).unwrap().without_hedging();
        let with_member = format!("{url},{}", cluster[0].url(""));
        let by_default = [url, &with_member].map(|endpoints| builder(endpoints).build().unwrap());
        let routing = builder(url).with_routing().build().unwrap();
        let mut bypassed = 0;
        // The other clients have had at least as long to find the replicas.
        eventually(SOON, "writes around the proxy", || {
            for db in &by_default {
                assert_eq!(wait(db.put("proxied", "k", "v")).unwrap_err().problem().unwrap().status, 403);
            }
            bypassed += usize::from(wait(routing.put("proxied", "k", "v")).is_ok());
            holds(bypassed >= 10, || bypassed.to_string())
        });
    });
}

#[test]
fn members_that_cannot_be_reached_cost_no_attempt() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let cluster =
        Cluster::builder(1).arguments(&["--advertise-client", &silent.local_addr().unwrap().to_string()]).start();
    cluster[0].set_bucket("b", &json!({"n": 1})).expect(200);
    let db = Builder::parse(&cluster.endpoints()).unwrap().with_routing().build().unwrap();
    let _check = eventually(SOON, "the check of the member", || {
        ok(db.put("b", "k", "v"));
        silent.accept().map_err(|error| error.to_string())
    });
    ticks(15, std::time::Duration::from_millis(100)).for_each(|_| drop(ok(db.put("b", "k", "v"))));
    assert_eq!(db.retries(), 0);
}

#[test]
fn tls_and_tokens_hold_for_members_and_for_every_key() {
    let (folder, ip) = (tempfile::tempdir().unwrap(), own_ip());
    let file = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    rondo(["cert", "--dir", &file(""), &ip.to_string()]).run().expect(0);
    rondo(["config", "secret", &file("secret")]).run().expect(0);
    let (certificate, key) = (file(&format!("{ip}.pem")), file(&format!("{ip}-key.pem")));
    let flags = ["--tls-cert-file", &certificate, "--tls-key-file", &key, "--cluster-secret-file", &file("secret")];
    let mut cluster = Cluster::builder(3).at(ip).arguments(&flags).env("RONDO_REQUIRE_TOKENS", true).bind();
    let endpoint = format!("https://{}", cluster[0].client_addr());
    let token = eventually(SOON, "a token", || {
        let create =
            rondo(["token", "create", "app", "--scope", "read,write", "--cluster-secret-file", &file("secret")]);
        let created = create.env("RONDO_ENDPOINT", &endpoint).env("RONDO_CA_FILE", file("ca.pem")).run();
        holds(created.code == 0, || created.text()).map(|()| created.text())
    });
    let with = |token: &str, authorities| {
        Builder::parse(&endpoint).unwrap().token(token).authorities(authorities).build().unwrap()
    };
    let ours = || Authorities::of_file(file("ca.pem")).unwrap();
    let (db, wrong) = (with(&token, ours()), with("wrong", ours()));
    for key in ["k", ".."] {
        ok(db.put("b", key, "v"));
        assert_eq!(wait(wrong.delete("b", key)).unwrap_err().problem().unwrap().status, 401);
    }
    assert_eq!(wait(wrong.watch("b", "")).unwrap_err().problem().unwrap().status, 401);
    rondo(["cert", "--dir", &file("other"), "other"]).run().expect(0);
    let distrusting = with(&token, Authorities::of_file(file("other/ca.pem")).unwrap()).with_timeout(10 * SOON);
    for key in ["k", ".."] {
        let error = wait(distrusting.delete("b", key)).unwrap_err();
        assert!(error.kind() == ErrorKind::Unreachable && error.message().contains("certificate"), "{error:?}");
    }
    request("GET", &cluster[0].url("/livez")).send().expect(400);

    // Only routing can reach the cluster while its one endpoint is gone.
    let brief = db.failing_fast();
    eventually(SOON, "a read from another member", || {
        cluster.nodes_mut().iter_mut().filter(|node| !node.has_process()).for_each(Node::start);
        ticks(10, std::time::Duration::from_millis(50)).for_each(|_| drop(ok(db.get("b", "k"))));
        cluster[0].kill();
        wait(brief.get("b", "k")).map_err(|error| error.to_string())
    });
}

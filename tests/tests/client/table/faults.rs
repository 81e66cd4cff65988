//! The faults that every kind of call meets. Each hits the first of three nodes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use rondo_model::Bucket;
use rondo_tests::{Cluster, RawClient, eventually, for_a_while, holds, rondo};
use serde_json::{Value, json};

use super::KINDS;
use crate::client::SOON;
use crate::client::proxy::{Sent, with_proxy};
use rondo_tests::network::{Network, start_with_partitions};

/// Makes the calls, which begin at this endpoint.
type Calls<'a> = &'a mut (dyn FnMut(&str) + Send);
/// Lets a fault last during the calls.
type Fault = fn(&mut Stage, Calls<'_>);

/// The last one does not end.
pub(super) const FAULTS: [(&str, Fault); 7] = [
    ("lost answer", answers_are_lost),
    ("429 of a rate limit", rate_limited),
    ("frozen node", frozen),
    ("node that is cut off", cut_off),
    ("killed node", killed),
    ("429 of a busy node", busy),
    ("bad certificate", bad_certificate),
];

pub(super) struct Stage {
    pub(super) cluster: Cluster,
    network: Network,
}

impl Stage {
    pub(super) fn start() -> Self {
        let (cluster, network, _) = start_with_partitions(3, &[], 16);
        rondo(["cert", "--dir", cluster.directory().to_str().unwrap(), "other"]).run().expect(0);
        Self { cluster, network }
    }

    pub(super) fn ca_file(&self) -> PathBuf {
        self.cluster.directory().join("ca.pem")
    }

    pub(super) fn healthy(&self) -> String {
        [1, 2].map(|node| self.cluster[node].url("")).join(",")
    }

    fn faulty(&self) -> String {
        self.cluster[0].url("")
    }

    fn restart_with(&mut self, variables: &[(&str, &str)]) {
        let node = &mut self.cluster[0];
        variables.iter().for_each(|(name, value)| node.variable(name, value));
        node.kill();
        node.start();
        self.cluster.settled(&[1, 2], "healthy");
    }
}

/// The node carries out each request, and then the connection breaks.
fn answers_are_lost(stage: &mut Stage, calls: Calls<'_>) {
    let lose = |sent: &Sent| {
        let response = sent.forward(&stage.cluster[0]);
        assert!(!response.starts_with(b"HTTP/1.1 408"), "the node has not got the whole request: {}", sent.head);
        Vec::new()
    };
    assert!(with_proxy(lose, calls).1.iter().any(|sent| !sent.is_read()));
}

/// All nodes refuse some requests, and some lines of a batch.
fn rate_limited(stage: &mut Stage, calls: Calls<'_>) {
    let node = &stage.cluster[0];
    let limit = |limits: Value| {
        KINDS
            .iter()
            .for_each(|&kind| _ = node.set_bucket(&Bucket::of(kind).name(), &json!({"limits": limits})).expect(200));
    };
    limit(json!({"requests_per_second": 3}));
    std::thread::scope(|scope| {
        scope.spawn(|| calls(&node.url("")));
        eventually(SOON, "refusals", || {
            holds(node.metric(r#"rondo_http_refusals_total{reason="bucket_rate"}"#) > 0.0, String::new)
        });
        for_a_while(Duration::from_secs(3), "repetitions are refused too");
        limit(Value::Null);
    });
}

fn frozen(stage: &mut Stage, calls: Calls<'_>) {
    stage.cluster[0].pause();
    calls(&stage.faulty());
    stage.cluster[0].resume();
    stage.cluster.settled(&[0, 1, 2], "healthy");
}

fn cut_off(stage: &mut Stage, calls: Calls<'_>) {
    stage.network.isolate(0);
    calls(&stage.faulty());
    assert!(stage.network.kept_back() > 0);
    stage.network.heal();
    stage.cluster.settled(&[0, 1, 2], "healthy");
}

/// The node dies after the time of one write. Some calls are under way then, and later ones find no node.
fn killed(stage: &mut Stage, calls: Calls<'_>) {
    let node = &stage.cluster[0];
    std::thread::scope(|scope| {
        scope.spawn(|| calls(&node.url("")));
        node.object("PUT", "beside", "the calls").send();
        node.begin_kill();
    });
    stage.restart_with(&[]);
}

/// An upload has the only connection that the node allows.
fn busy(stage: &mut Stage, calls: Calls<'_>) {
    stage.restart_with(&[("RONDO_LIMITS__CONNECTIONS", "1"), ("RONDO_LIMITS__BODY_STALL_MS", "300000")]);
    let _upload = eventually(SOON, "an upload to begin", || {
        let (mut stream, mut status) = (TcpStream::connect(stage.cluster[0].client_addr()).unwrap(), [0; 12]);
        let head = b"PUT /v1/kv/b/k HTTP/1.1\r\nHost: n1\r\nContent-Length: 1\r\nExpect: 100-continue\r\n\r\n";
        stream.write_all(head).and_then(|()| stream.read_exact(&mut status)).map_err(|error| error.to_string())?;
        holds(status.ends_with(b"100"), || String::from_utf8_lossy(&status).into()).map(|()| stream)
    });
    calls(&stage.faulty());
    assert_eq!(RawClient::connect(stage.cluster[0].client_addr()).answer().unwrap().status, 429);
}

/// The node's certificate is for another name.
fn bad_certificate(stage: &mut Stage, calls: Calls<'_>) {
    let [certificate, key] =
        ["other.pem", "other-key.pem"].map(|name| stage.cluster.directory().join(name).display().to_string());
    stage.restart_with(&[
        ("RONDO_LIMITS__CONNECTIONS", "1000"),
        ("RONDO_TLS_CERT_FILE", &certificate),
        ("RONDO_TLS_KEY_FILE", &key),
    ]);
    let url = format!("https://{}", stage.cluster[0].client_addr());
    rondo(["get", "b/k", "--endpoint", &url])
        .env("RONDO_CA_FILE", stage.ca_file())
        .run()
        .expect(3)
        .says(&["certificate"]);
    calls(&url);
}

//! Traces of requests, as a collector gets them.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use rondo_tests::{Cluster, eventually, holds};

use rondo_tests::advice::{all_right, says};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CALLER: &str = "00f067aa0ba902b7";

/// A span, and the node that sent it.
type Seen = Arc<Mutex<Vec<(String, Span)>>>;

/// Takes what the nodes send.
fn collector(path: &'static str) -> (String, Seen) {
    let (listener, seen) = (TcpListener::bind("127.0.0.1:0").unwrap(), Seen::default());
    let (address, all) = (format!("http://{}", listener.local_addr().unwrap()), seen.clone());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let all = all.clone();
            std::thread::spawn(move || while take(stream.as_ref().unwrap(), path, &all).is_some() {});
        }
    });
    (address, seen)
}

/// Reads one request of the exporter, and answers it.
fn take(mut stream: &TcpStream, path: &str, seen: &Seen) -> Option<()> {
    let (mut reader, mut length) = (BufReader::new(stream), 0);
    let mut line = String::new();
    reader.read_line(&mut line).ok().filter(|&read| read > 0)?;
    let is_known = line == format!("POST {path} HTTP/1.1\r\n");
    while line != "\r\n" {
        line.clear();
        reader.read_line(&mut line).ok()?;
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    if !is_known {
        return stream.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").ok();
    }
    let sent = ExportTraceServiceRequest::decode(&*body).unwrap();
    for of_node in sent.resource_spans {
        let resource = format!("{:?}", of_node.resource.unwrap().attributes);
        let node = ["n1", "n2", "n3"].into_iter().find(|node| resource.contains(&format!("\"{node}\""))).unwrap();
        let spans = of_node.scope_spans.into_iter().flat_map(|scope| scope.spans);
        seen.lock().unwrap().extend(spans.map(|span| (node.to_string(), span)));
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").ok()
}

fn hex(id: &[u8]) -> String {
    id.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn a_trace_shows_what_each_node_did() {
    let (endpoint, seen) = collector("/v1/traces");
    let cluster = Cluster::builder(3).env("RONDO_TRACES__ENDPOINT", endpoint).start();
    let put = |key: &str, flags: &str| {
        let parent = format!("00-{TRACE}-{CALLER}-{flags}");
        cluster[0].object("PUT", "fruit", key).w(3).header("traceparent", parent).body("red").send().expect(204);
    };
    put("not-recorded", "00");
    cluster[0].object("PUT", "fruit", "no-parent").body("red").send().expect(204);
    put("apple", "01");
    let spans = eventually(Duration::from_secs(30), "the spans of three nodes", || {
        let seen = seen.lock().unwrap().clone();
        let nodes: BTreeSet<_> = seen.iter().map(|(node, _)| node.clone()).collect();
        holds(nodes.len() == 3, || format!("{seen:?}")).map(|()| seen)
    });
    assert!(spans.iter().all(|(_, span)| hex(&span.trace_id) == TRACE), "{spans:?}");
    let (_, root) = spans.iter().find(|(node, span)| node == "n1" && span.name == "put").unwrap();
    assert_eq!((spans.len(), hex(&root.parent_span_id)), (3, CALLER.into()), "{spans:?}");
    for (_, replica) in spans.iter().filter(|(node, _)| node != "n1") {
        assert_eq!((&*replica.name, &replica.parent_span_id), ("replica write", &root.span_id));
        assert!(replica.start_time_unix_nano >= root.start_time_unix_nano);
    }
}

#[test]
fn standard_variables_and_paths_work_and_a_refused_export_is_named() {
    let (endpoint, seen) = collector("/otlp/v1/traces");
    let cluster = Cluster::builder(1).env("RONDO_N", 1).env("OTEL_TRACES_SAMPLER", "always_on");
    let mut cluster = cluster.env("OTEL_BSP_SCHEDULE_DELAY", 50).env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint).start();
    let node = &mut cluster[0];
    node.object("PUT", "b", "k").body("v").send().expect(204);
    says(node, "n1 cannot export its traces");
    assert!(node.metric("rondo_trace_spans_lost_total") >= 1.0 && node.log_text().contains("404"));
    for (variable, path) in [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "/otlp"),
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "/otlp/v1/traces"),
        ("RONDO_TRACES__ENDPOINT", "/otlp/"),
    ] {
        node.variable(variable, &format!("{endpoint}{path}"));
        node.restart();
        seen.lock().unwrap().clear();
        node.object("PUT", "b", "k").body("v").send().expect(204);
        eventually(Duration::from_secs(30), variable, || holds(!seen.lock().unwrap().is_empty(), || node.log_tail()));
        all_right(node);
        // The next variable takes precedence over this one.
        node.variable(variable, &endpoint);
    }
}

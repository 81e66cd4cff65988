//! Input that the client of S3 cannot use costs a request, a backup or a command, but no node.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::Duration;

use rondo_tests::{Cluster, Run, eventually, holds, request, rondo};

/// Starts a server that answers everything with this listing. Returns the variables that lead to it.
fn s3(listing: String) -> [(&'static str, String); 3] {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let body = format!("<ListBucketResult>{listing}</ListBucketResult>");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            drop(write!(
                stream,
                "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            ));
        }
    });
    [("AWS_ENDPOINT_URL", endpoint), ("AWS_ACCESS_KEY_ID", "id".into()), ("AWS_SECRET_ACCESS_KEY", "key".into())]
}

fn ls(variables: &[(&str, String)], target: &str) -> Run {
    variables.iter().fold(rondo(["backup", "ls", target]), |run, (name, value)| run.env(name, value))
}

#[test]
fn a_listing_that_cannot_be_continued_is_an_error() {
    // No address can be as long as this token.
    let variables = s3(format!("<NextContinuationToken>{}</NextContinuationToken>", "x".repeat(70_000)));
    let builder = Cluster::for_faults(1).env("RONDO_N", 1).env("RONDO_BACKUP_TARGET", "s3://b/p");
    let cluster = variables.iter().fold(builder, |builder, (name, value)| builder.env(name, value)).start();
    let node = &cluster[0];
    let listed = node.get("/v1/admin/backups").expect(200).json();
    assert!(listed["failure"].as_str().unwrap().contains("too long"), "{listed}");

    request("POST", &node.url("/v1/admin/backups")).send().expect(202);
    eventually(Duration::from_secs(30), "the backup to fail", || {
        holds(node.log_text().contains("the backup is incomplete"), || node.log_tail())
    });
    assert_eq!(node.metric("rondo_panics_total"), 0.0);
    node.object("PUT", "b", "k").body("x").send().expect(204);
    ls(&variables, "s3://b/p").env("RUST_BACKTRACE", "0").run().expect(1);
}

#[test]
fn a_slip_in_a_variable_is_named() {
    let variables = s3(String::new());
    let endpoint = &variables[0].1;
    for (name, value) in [
        ("AWS_ENDPOINT_URL", &endpoint["http://".len()..]),
        ("AWS_ENDPOINT_URL", &format!("\"{endpoint}\"")),
        ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:99999"),
        ("AWS_REGION", "EU (Frankfurt)"),
        ("AWS_SESSION_TOKEN", "two\nlines"),
    ] {
        let output = ls(&variables, "s3://b/p").env(name, value).run().expect(1).says(&[&format!("{name} is invalid")]);
        assert!(!output.stderr.contains(value), "it may be a secret: {output:?}");
    }
    ls(&variables, "s3://my bucket/p").run().expect(1).says(&["BUCKET"]);
    ls(&variables, "s3://b/p").env("AWS_ACCESS_KEY_ID", "id\r\n").run().expect(5).says(&["no backups"]);
}

//! What the client of S3 makes of its environment, against a server that has no files and refuses uploads.

#![allow(deprecated, reason = "the provider `ring`, as in the binary")]

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;

use rondo_tests::{Run, rondo};
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::{args, small};

/// Starts the server, and returns its address.
fn serve(tls: Option<Arc<ServerConfig>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            drop(match tls.clone() {
                Some(tls) => answer(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream)),
                None => answer(stream),
            });
        }
    });
    endpoint
}

/// The refusal of an upload says whether that had a checksum.
fn answer(stream: impl Read + Write) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let head: Vec<_> = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let field = |start: &str| head.iter().find_map(|line| line.strip_prefix(start));
    stream.read_exact(&mut vec![0; field("content-length: ").map_or(0, |length| length.parse().unwrap())])?;
    let (status, body) = match (field("GET "), field("PUT "), field("x-amz-checksum-")) {
        (Some(_), ..) => (200, "<ListBucketResult></ListBucketResult>"),
        (_, Some(_), Some(_)) => (403, "<Error><Code>WithChecksum</Code></Error>"),
        (_, Some(_), None) => (403, "<Error><Code>WithoutChecksum</Code></Error>"),
        _ => (404, ""),
    };
    write!(stream.get_mut(), "HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn with_keys(command: &[&str], endpoint: &str) -> Run {
    rondo(command).env("AWS_ENDPOINT_URL", endpoint).env("AWS_ACCESS_KEY_ID", "id").env("AWS_SECRET_ACCESS_KEY", "key")
}

const LS: &[&str] = &["backup", "ls", "s3://b/p"];

#[test]
fn uploads_have_the_checksum_that_object_lock_needs() {
    let (cluster, endpoint) = (small(1).start(), serve(None));
    let backup = || with_keys(&args(&["backup", "s3://b/p"], &cluster.endpoints()), &endpoint);
    backup().run().expect(1).says(&["WithChecksum"]);
    backup().env("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED").run().expect(1).says(&["WithoutChecksum"]);
}

#[test]
fn a_private_server_needs_no_roots_of_the_system() {
    let (folder, made) =
        (tempfile::tempdir().unwrap(), rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap());
    let (bundle, nowhere) = (folder.path().join("ca.pem"), folder.path().join("nowhere"));
    let ls = |endpoint: &str| with_keys(LS, endpoint).env("SSL_CERT_FILE", &nowhere).env("SSL_CERT_DIR", &nowhere);
    ls(&serve(None)).env("AWS_CA_BUNDLE", "").run().expect(5).says(&["no backups"]);

    let tls = ServerConfig::builder_with_provider(default_provider().into()).with_safe_default_protocol_versions();
    let (chain, key) = (vec![made.cert.der().clone()], made.signing_key.serialize_der().try_into().unwrap());
    let endpoint = serve(Some(tls.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap().into()));
    for (text, code, said) in [(made.cert.pem(), 5, "no backups"), ("nothing".into(), 1, "AWS_CA_BUNDLE")] {
        fs::write(&bundle, text).unwrap();
        ls(&endpoint).env("AWS_CA_BUNDLE", &bundle).run().expect(code).says(&[said]);
    }
}

#[test]
fn a_profile_is_refused_unless_keys_precede_it() {
    let ls = || with_keys(LS, &serve(None)).env("AWS_PROFILE", "work");
    ls().run().expect(5);
    // With an empty key, the client looks for no role.
    ls().env("AWS_ACCESS_KEY_ID", "").run().expect(1).says(&["AWS_PROFILE is not supported"]);
}

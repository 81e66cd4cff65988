//! TLS for clients: `rondo cert`, the client port, and the commands that use it.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use reqwest::tls::Version;
use rondo_tests::{Cluster, TlsClient, eventually, holds, own_ip, request, rondo};

use rondo_tests::advice::{all_right, says};

/// Makes a certificate for this address, which replaces an earlier one.
fn certify(certs: &Path, address: &str) {
    rondo(["cert", "--days", "30", "--dir", certs.to_str().unwrap(), address]).run().expect(0);
}

#[test]
fn clients_speak_tls_and_notice_no_renewal() {
    let folder = tempfile::tempdir().unwrap();
    let (certs, ip) = (folder.path().join("certs"), own_ip());
    let address = ip.to_string();
    certify(&certs, &address);
    let file = |name: &str| certs.join(name).to_str().unwrap().to_string();
    let (certificate, key) = (file(&format!("{address}.pem")), file(&format!("{address}-key.pem")));
    let cluster =
        Cluster::builder(1).at(ip).arguments(&["--tls-cert-file", &certificate, "--tls-key-file", &key]).bind();
    let endpoint = format!("https://{}", cluster[0].client_addr());
    let ask = |arguments: &[&str]| {
        rondo(arguments).env("RONDO_ENDPOINT", &endpoint).env("RONDO_CA_FILE", file("ca.pem")).run()
    };
    eventually(Duration::from_secs(30), "the node to be ready", || {
        let ready = ask(&["status", "--ready"]);
        holds(ready.code == 0, || ready.text())
    });
    ask(&["put", "fruit", "apple", "red"]).expect(0);
    assert_eq!(ask(&["get", "fruit", "apple"]).expect(0).text(), "red");

    let authority = std::fs::read(file("ca.pem")).unwrap();
    let old = TlsClient::up_to(Version::TLS_1_2, &address, cluster[0].client_addr(), &authority);
    assert_eq!(old.request("GET", "/v1/kv/fruit/apple").send().expect(200).text(), "red");

    // Without the authority, the client does not trust the node.
    rondo(["get", "fruit", "apple"]).env("RONDO_ENDPOINT", &endpoint).run().expect(3).says(&["certificate"]);
    let plain = request("GET", &cluster[0].url("/v1/kv/fruit/apple")).send().expect(400);
    assert!(plain.text().contains("https://"), "{}", plain.text());

    let (reads, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                assert_eq!(ask(&["get", "fruit", "apple"]).expect(0).text(), "red");
                reads.fetch_add(1, Ordering::Relaxed);
            }
        });
        for renewals in 1..=2 {
            certify(&certs, &address);
            eventually(Duration::from_secs(10), "the node to use the new certificate", || {
                let log = cluster[0].log_text();
                holds(log.matches("new TLS certificate").count() >= renewals, || log)
            });
        }
        is_over.store(true, Ordering::Relaxed);
    });
    assert!(reads.load(Ordering::Relaxed) > 0);
}

#[test]
fn a_certificate_without_its_key_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    certify(folder.path(), "n1");
    certify(folder.path(), "n2");
    let file = |name: &str| folder.path().join(name).to_str().unwrap().to_string();
    let start = |arguments: &[&str]| {
        let data = file("data");
        let all = ["server", "--client-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0", "--data-dir", &data];
        rondo(all.iter().chain(arguments)).run()
    };
    start(&["--tls-cert-file", &file("n1.pem")]).expect(1).says(&["tls_key_file", "both"]);
    let other = ["--tls-cert-file", &file("n1.pem"), "--tls-key-file", &file("n2-key.pem")];
    start(&other).expect(1).says(&["n1.pem", "does not match the key"]);
}

#[test]
fn an_authority_is_never_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name| folder.path().join(name);
    let cert = |name| rondo(["cert", "--dir", folder.path().to_str().unwrap(), name]).run();
    cert("n1").expect(0);
    let before = std::fs::read(file("ca.pem")).unwrap();
    cert("[::1]").expect(0);
    assert!(file("::1.pem").exists(), "brackets are no part of an address");
    for name in ["ca", "ca-key"] {
        cert(name).expect(2).says(&["is reserved for the CA"]);
    }
    std::fs::remove_file(file("ca-key.pem")).unwrap();
    cert("n2").expect(1).says(&["is missing its key"]);
    std::fs::copy(file("n1-key.pem"), file("ca-key.pem")).unwrap();
    cert("n2").expect(1).says(&["does not match the key"]);
    assert!(std::fs::read(file("ca.pem")).unwrap() == before && !file("n2.pem").exists());
    std::fs::copy(file("n1.pem"), file("ca.pem")).unwrap();
    cert("n2").expect(1).says(&["cannot sign others"]);
}

#[track_caller]
fn openssl(folder: &Path, line: &str) {
    let output = std::process::Command::new("openssl").args(line.split(' ')).current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn new_keys_are_on_the_curve_with_the_cheapest_handshakes() {
    // 1.2.840.10045.3.1.7, at the place where a key in PKCS #8 has it.
    const P256_IN_BASE64: &str = "CCqGSM49AwEH";

    let folder = tempfile::tempdir().unwrap();
    certify(folder.path(), "n1");
    for name in ["ca-key.pem", "n1-key.pem"] {
        assert!(std::fs::read_to_string(folder.path().join(name)).unwrap().contains(P256_IN_BASE64), "{name}");
    }
}

#[test]
#[cfg_attr(not(has = "openssl"), ignore = "needs openssl")]
fn authorities_of_openssl_sign() {
    for key in ["genrsa -traditional", "ecparam -genkey -name secp384r1", "genpkey -algorithm ed25519"] {
        let folder = tempfile::tempdir().unwrap();
        openssl(folder.path(), &format!("{key} -out ca-key.pem"));
        openssl(
            folder.path(),
            "req -x509 -key ca-key.pem -days 20000 -subj /C=NL/CN=Own/emailAddress=a@example.org -out ca.pem",
        );
        certify(folder.path(), "n1");
        openssl(folder.path(), "verify -CAfile ca.pem n1.pem");
    }
}

#[test]
#[cfg_attr(not(has = "openssl"), ignore = "needs openssl")]
fn unsupported_certificates_are_named_as_such() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).to_str().unwrap().to_string();
    let refused = |certificate: &str, key: &str, why: &str| {
        let server = rondo([
            "server",
            "--client-addr",
            "127.0.0.1:0",
            "--peer-addr",
            "127.0.0.1:0",
            "--data-dir",
            &file("data"),
        ]);
        let server = server.env("RONDO_TLS_CERT_FILE", certificate).env("RONDO_TLS_KEY_FILE", file(key));
        server.env("RONDO_TLS_CA_FILE", file("ca.pem")).run().expect(1).says(&[why]);
    };
    let new = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve";
    openssl(folder.path(), &format!("{new}:P-521 -subj /CN=ca -keyout ca.key -out ca.pem"));
    refused(&file("ca.pem"), "ca.key", "kind of key is not supported");
    let signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE";
    openssl(folder.path(), &format!("{new}:P-256 -subj /CN=n -keyout n.key -out n.pem {signed}"));
    refused(&file("n.pem"), "n.key", "signature algorithm is not supported");
    refused(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/version-1.crt"), "n.key", "X.509 version 1");
}

#[test]
fn a_certificate_near_its_end_is_named_until_it_is_renewed() {
    let folder = tempfile::tempdir().unwrap();
    rondo(["cert", "--days", "3", "--dir", folder.path().to_str().unwrap(), "n1"]).run().expect(0);
    let files =
        [("RONDO_PEER_CERT_FILE", "n1.pem"), ("RONDO_PEER_KEY_FILE", "n1-key.pem"), ("RONDO_TLS_CA_FILE", "ca.pem")];
    let with = |cluster: rondo_tests::Builder, (name, file)| cluster.env(name, folder.path().join(file).display());
    let cluster = files.into_iter().fold(Cluster::builder(1).env("RONDO_N", 1), with).start();
    let end = || cluster[0].metric("rondo_certificate_expiry_timestamp_seconds");
    says(&cluster[0], "the peer certificate of n1 expires at 20");
    let before = end();
    certify(folder.path(), "n1");
    all_right(&cluster[0]);
    assert!(end() >= before + 27.0 * 86_400.0);
}

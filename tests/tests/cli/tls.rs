//! TLS for clients: `rondo cert`, the client port, and the commands that use it.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use reqwest::tls::Version;
use rondo_tests::{Cluster, TlsClient, eventually, holds, own_ip, request, rondo};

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
    start(&other).expect(1).says(&["n1.pem", "does not fit the key"]);
}

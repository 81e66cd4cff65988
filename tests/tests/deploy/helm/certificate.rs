//! The chart's job reissues the certificate so that pods and clients with the previous files still accept it.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rondo_tests::{Output, rondo};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use super::{ApiServer, rendered, secrets_job};

const SECRET: &str = "secrets/rondo-tls";

pub(super) fn entry(server: &ApiServer, key: &str) -> String {
    String::from_utf8(STANDARD.decode(server.object(SECRET)["data"][key].as_str().unwrap()).unwrap()).unwrap()
}

fn run(server: &ApiServer, arguments: Vec<&str>) -> Output {
    server.variables(0).into_iter().fold(rondo(arguments), |job, (name, value)| job.env(name, value)).run()
}

fn upgrade(server: &ApiServer, values: &[&str]) -> Output {
    let all = rendered("rondo", values);
    server.change(|cluster| cluster.rules.clone_from(all["Role rondo-secrets"]["rules"].as_array().unwrap()));
    run(server, secrets_job(&all))
}

#[allow(deprecated, reason = "the provider of the nodes")]
fn accepts(bundle: &str, certificate: &str, host: &str) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(bundle.as_bytes()).map(Result::unwrap));
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::new(ring::default_provider()));
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    let host = host.try_into().unwrap();
    verifier.build().unwrap().verify_server_cert(&certificate, &[], &host, &[], UnixTime::now()).is_ok()
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn new_names_and_renewals_keep_the_ca() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let server = runtime.block_on(ApiServer::with_replicas(3));
    upgrade(&server, &[]).expect(0);
    let first_bundle = entry(&server, "ca.crt");
    for (renewal, is_reissued) in [("tls.renewal=", true), ("tls.renewal=2027", true), ("tls.renewal=2027", false)] {
        let before = entry(&server, "tls.crt");
        upgrade(&server, &["tls.names={kv.example}", renewal]).expect(0);
        assert_eq!(entry(&server, "tls.crt") != before, is_reissued, "{renewal}");
        assert!(accepts(&first_bundle, &entry(&server, "tls.crt"), "kv.example"));
        assert!(accepts(&entry(&server, "ca.crt"), &before, "rondo"));
        assert_eq!(entry(&server, "ca.crt").matches("BEGIN").count(), 1);
    }
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn without_the_ca_key_a_new_ca_is_trusted_first_and_used_only_on_request() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let server = runtime.block_on(ApiServer::with_replicas(3));
    let annotate = |annotations| {
        server.change(|cluster| cluster.objects.get_mut(SECRET).unwrap()["metadata"]["annotations"] = annotations);
    };
    // The rights and the secret of chart 0.4.0.
    server.change(|cluster| cluster.rules = vec![serde_json::json!({"verbs": ["create"]})]);
    run(&server, secrets_job(&rendered("rondo", &[]))).expect(0);
    annotate(serde_json::json!({}));
    let old = entry(&server, "tls.crt");

    upgrade(&server, &[]).expect(0);
    upgrade(&server, &["tls.names={kv.example}"]).expect(6).says(&["all clients", "tls.replaceCA=true"]);
    assert_eq!(entry(&server, "tls.crt"), old);
    let both = entry(&server, "ca.crt");
    assert!(accepts(&both, &old, "rondo"));

    annotate(serde_json::json!({"rondo/ca-added": "2020-01-01T00:00:00Z"}));
    upgrade(&server, &["tls.names={kv.example},tls.replaceCA=true"]).expect(0);
    assert!(accepts(&both, &entry(&server, "tls.crt"), "kv.example"));
    assert!(accepts(&entry(&server, "ca.crt"), &old, "rondo"));
}

//! What a node gives away: that it is insecure, and none of its secrets.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use rondo_tests::{Cluster, eventually, holds, own_ip, rondo};
use serde_json::json;

use super::{contains_any, with_any};

#[test]
fn an_insecure_node_says_what_it_has_given_up() {
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret").display().to_string();
    rondo(["config", "secret", &secret]).run().expect(0);
    let advertised = ["--advertise", "127.0.0.1:1", "--advertise-client", "127.0.0.1:2"];
    let arguments = [&["--cluster-secret-file", &secret, "--insecure"][..], &advertised].concat();
    let cluster = Cluster::builder(1).at(Ipv4Addr::UNSPECIFIED.into()).arguments(&arguments).start();

    let notice = "insecure: other machines can reach this node without TLS, access tokens";
    assert!(cluster[0].log_text().contains(notice), "{}", cluster[0].log_text());
    let status = rondo(["status", "--endpoint", &cluster[0].url("")]).run().text();
    assert!(status.contains(notice), "{status}");
    // The console shows this field.
    let given_up = &cluster[0].get("/v1/cluster").expect(200).json()["insecure"];
    assert_eq!(*given_up, json!(["TLS", "access tokens", "TLS between nodes"]));
}

#[test]
fn keys_and_tokens_appear_nowhere_even_in_the_finest_log() {
    let (folder, ip) = (tempfile::tempdir().unwrap(), own_ip());
    let file = |name: &str| folder.path().join(name).display().to_string();
    let (certificate, key, authority) = (file(&format!("{ip}.pem")), file(&format!("{ip}-key.pem")), file("ca.pem"));
    rondo(["cert", "--dir", &file(""), &ip.to_string()]).run().expect(0);
    let [secret, admin] = ["secret", "admin"].map(|name| {
        rondo(["config", "secret", &file(name)]).run().expect(0);
        fs::read_to_string(file(name)).unwrap().trim().to_owned()
    });
    let (key_text, of_s3) = (fs::read_to_string(&key).unwrap(), "planted-secret-of-s3");
    let planted = [&secret, &admin, key_text.lines().nth(2).unwrap(), of_s3, "rondo_planted_wrong_token"];

    let files = ["--tls-cert-file", &certificate, "--tls-key-file", &key, "--cluster-secret-file", &file("secret")];
    let variables = [
        ("RONDO_LOG__LEVEL", "trace"),
        ("RONDO_REQUIRE_TOKENS", "true"),
        ("RONDO_ADMIN_TOKEN_FILE", &file("admin")),
        ("RONDO_BACKUP_TARGET", "s3://backups/rondo"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", of_s3),
    ];
    let builder = variables.iter().fold(Cluster::builder(1), |builder, (name, value)| builder.env(name, value));
    let cluster = builder.at(ip).arguments(&files).bind();
    let endpoint = format!("https://{}", cluster[0].client_addr());
    let ask = |token: &str, arguments: &[&str]| {
        let command = variables[2..].iter().fold(rondo(arguments), |command, (name, value)| command.env(name, value));
        let output =
            command.env("RONDO_ENDPOINT", &endpoint).env("RONDO_CA_FILE", &authority).env("RONDO_TOKEN", token);
        let output = output.run();
        assert!(!contains_any(&output.stdout, &planted) && !contains_any(output.stderr.as_bytes(), &planted));
        output
    };
    eventually(Duration::from_secs(60), "the first write", || {
        let written = ask(&admin, &["put", "fruit", "apple", "red"]);
        holds(written.code == 0, || written.stderr.clone())
    });
    assert_ne!(ask(planted[4], &["get", "fruit", "apple"]).code, 0);
    ask(&admin, &[&["config", "show"][..], &files].concat()).expect(0);
    ask(&admin, &["diag", &file("diag.tar.gz")]).expect(0);

    let mut bundle = Vec::new();
    std::io::copy(&mut flate2::read::GzDecoder::new(fs::File::open(file("diag.tar.gz")).unwrap()), &mut bundle)
        .unwrap();
    assert!(contains_any(&bundle, &["rondo_"]) && !contains_any(&bundle, &planted));
    assert!(cluster[0].log_text().contains("TRACE"));
    assert_eq!(with_any(cluster.directory(), &planted), Vec::<PathBuf>::new(), "data directory and log");
}

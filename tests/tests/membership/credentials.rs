//! Certificates between nodes, and the cluster's secret: they keep strangers out, and change while clients send requests.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use rondo_tests::{Builder, Cluster, Load, Node, eventually, holds, own_ip, rondo};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// Nodes look at their files every second, and read them a second later.
const SOON: Duration = Duration::from_secs(20);
/// Requests after each change.
const REQUESTS: usize = 200;

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Makes a certificate for this name, and an authority if the folder has none.
fn certify(folder: &Path, name: &str) {
    rondo(["cert", "--dir", text(folder), name]).run().expect(0);
}

/// Lets the nodes speak TLS with each other. Their certificate is the same, because names do not matter. The port for
/// clients stays as it is.
fn with_tls(builder: Builder, certs: &Path) -> Builder {
    certify(certs, "node");
    let file = |name: &str| certs.join(name).display().to_string();
    let builder = builder.env("RONDO_TLS_CA_FILE", file("ca.pem"));
    builder.env("RONDO_PEER_CERT_FILE", file("node.pem")).env("RONDO_PEER_KEY_FILE", file("node-key.pem"))
}

/// Proxies in front of the peer ports, which record what the nodes send.
#[derive(Default)]
struct Recorder {
    /// The peer ports behind the proxies.
    targets: OnceLock<Vec<SocketAddr>>,
    /// The bytes of each connection in each direction.
    streams: Mutex<Vec<Vec<u8>>>,
}

impl Recorder {
    /// Starts a proxy for each node. Returns their addresses. Their threads end with their connections, or with the test.
    fn listen(self: &Arc<Self>, nodes: usize) -> Vec<SocketAddr> {
        let proxy = |to: usize| {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            let (address, this) = (listener.local_addr().unwrap(), self.clone());
            std::thread::spawn(move || {
                for client in listener.incoming().map_while(Result::ok) {
                    let Ok(server) = TcpStream::connect(this.targets.wait()[to]) else { continue };
                    let (from_server, to_client) = (server.try_clone().unwrap(), client.try_clone().unwrap());
                    let (one, other) = (this.clone(), this.clone());
                    std::thread::spawn(move || one.pump(client, server));
                    std::thread::spawn(move || other.pump(from_server, to_client));
                }
            });
            address
        };
        (0..nodes).map(proxy).collect()
    }

    fn pump(&self, mut source: TcpStream, mut sink: TcpStream) {
        let stream = {
            let mut streams = self.streams.lock().unwrap();
            streams.push(Vec::new());
            streams.len() - 1
        };
        let mut piece = [0; 16 << 10];
        while let Ok(length @ 1..) = source.read(&mut piece) {
            self.streams.lock().unwrap()[stream].extend_from_slice(&piece[..length]);
            if sink.write_all(&piece[..length]).is_err() {
                break;
            }
        }
        let _ = sink.shutdown(Shutdown::Both);
        let _ = source.shutdown(Shutdown::Both);
    }

    fn has_seen(&self, bytes: &str) -> bool {
        let is_in = |stream: &Vec<u8>| stream.windows(bytes.len()).any(|window| window == bytes.as_bytes());
        self.streams.lock().unwrap().iter().any(is_in)
    }
}

#[test]
fn values_cross_the_network_encrypted() {
    let value = "a value that all three owners store";
    let folder = tempfile::tempdir().unwrap();
    let (ip, certs) = (own_ip(), folder.path().join("certs"));
    certify(&certs, &ip.to_string());
    let file = |name: &str| certs.join(name).display().to_string();
    let own = [file(&format!("{ip}.pem")), file(&format!("{ip}-key.pem")), file("ca.pem")];
    let tls: [&str; 6] = ["--tls-cert-file", &own[0], "--tls-key-file", &own[1], "--tls-ca-file", &own[2]];
    // Without TLS the proxies see the value, so they would see it with TLS as well.
    for (scheme, arguments, is_seen) in [("http", &tls[..0], true), ("https", &tls[..], false)] {
        let recorder = Arc::new(Recorder::default());
        let proxies = recorder.listen(3);
        let cluster = Cluster::for_faults(3).at(ip).arguments(arguments).advertise(&proxies).bind();
        recorder.targets.set(cluster.nodes().iter().map(Node::peer_addr).collect()).unwrap();
        let ask = |node: usize, arguments: &[&str]| {
            let endpoint = format!("{scheme}://{}", cluster[node].client_addr());
            rondo(arguments).env("RONDO_ENDPOINT", endpoint).env("RONDO_CA_FILE", file("ca.pem")).run()
        };
        eventually(Duration::from_secs(60), "the nodes to be ready", || {
            (0..3).try_for_each(|node| {
                let ready = ask(node, &["status", "--ready"]);
                holds(ready.code == 0, || ready.text())
            })
        });
        ask(0, &["put", "fruit/apple", value, "--w", "3"]).expect(0);
        assert_eq!(ask(1, &["get", "fruit/apple", "--r", "3"]).expect(0).text(), value);
        assert_eq!(recorder.has_seen(value), is_seen, "{scheme}");
    }
}

/// Connects to a peer port with TLS, but without a certificate. Returns the error.
fn without_certificate(node: &Node, certs: &Path) -> String {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certs.join("ca.pem")).unwrap()).unwrap();
    #[allow(deprecated, reason = "the provider of the nodes")]
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let name = "node".try_into().unwrap();
    let connection = ClientConnection::new(Arc::new(config.with_no_client_auth()), name).unwrap();
    let mut stream = StreamOwned::new(connection, TcpStream::connect(node.peer_addr()).unwrap());
    let sent = stream.write_all(b"POST /peer/v1/hello HTTP/1.1\r\n\r\n");
    sent.and_then(|()| stream.read_to_end(&mut Vec::new())).unwrap_err().to_string()
}

#[test]
fn strangers_are_refused_and_each_is_logged_once() {
    let folder = tempfile::tempdir().unwrap();
    let (own, other) = (folder.path().join("own"), folder.path().join("other"));
    let cluster = with_tls(Cluster::for_faults(2), &own).start();
    let refused = without_certificate(&cluster[0], &own);
    assert!(refused.contains("CertificateRequired"), "{refused}");
    eventually(SOON, "the reason in the log", || {
        let log = cluster[0].log_tail();
        holds(log.contains("the certificate of the other node is not accepted: there is none"), || log)
    });
    let seeds = cluster[0].peer_addr().to_string();
    let strangers = [
        (with_tls(Cluster::for_faults(1), &other), "the certificate of the other node is not accepted"),
        (Cluster::for_faults(1), "does not use TLS"),
    ];
    for (stranger, reason) in strangers {
        let mut stranger = stranger.expect(2).arguments(&["--seeds", &seeds]).bind();
        assert_eq!(stranger[0].wait_end().code(), Some(1));
        let log = stranger[0].log_text();
        assert!(log.contains(reason) && log.contains("refused by the node at"), "{log}");
    }
    // The first two strangers have the same address, and are known by nothing else.
    let log = cluster[0].log_text();
    assert_eq!(log.matches("peer refused").count(), 2, "{log}");
    cluster[1].object("PUT", "b", "after").w(2).body("v").send().expect(204);
}

/// Restarts a node while clients send requests to the other ones, of which none may fail.
#[track_caller]
fn restart_under_load(cluster: &mut Cluster, index: usize, change: impl FnOnce(&mut Node)) {
    let others = cluster.nodes().iter().enumerate().filter(|(other, _)| *other != index);
    let load = Load::start(&others.map(|(_, node)| node.client_addr()).collect::<Vec<_>>(), "restarts", 4);
    load.wait_for(REQUESTS);
    let node = &mut cluster[index];
    let ended = node.terminate();
    assert!(ended.success(), "{ended}\n{}", node.log_tail());
    change(node);
    node.start();
    node.wait_ready();
    load.wait_for(REQUESTS);
    assert_eq!(load.stop().failures, Vec::<String>::new(), "while n{} was restarted", index + 1);
}

#[test]
fn tls_is_turned_on_in_two_rounds_of_restarts() {
    let folder = tempfile::tempdir().unwrap();
    certify(folder.path(), "node");
    let file = |name: &str| folder.path().join(name).display().to_string();
    let mut cluster = Cluster::for_faults(3).start();
    for is_optional in ["true", "false"] {
        for index in 0..3 {
            restart_under_load(&mut cluster, index, |node| {
                node.variable("RONDO_TLS_CA_FILE", &file("ca.pem"));
                node.variable("RONDO_PEER_CERT_FILE", &file("node.pem"));
                node.variable("RONDO_PEER_KEY_FILE", &file("node-key.pem"));
                node.variable("RONDO_PEER_TLS_OPTIONAL", is_optional);
            });
        }
    }
    for node in cluster.nodes() {
        assert!(!node.log_text().contains("peer refused"), "{}", node.log_text());
        let refused = without_certificate(node, folder.path());
        assert!(refused.contains("CertificateRequired"), "{refused}");
    }
}

/// The files of one node, and its configuration, which names them.
struct Files(PathBuf);

impl Files {
    fn new(folder: PathBuf) -> Self {
        fs::create_dir(&folder).unwrap();
        let setting = |(key, name): (&str, &str)| format!("{key} = {:?}\n", text(&folder.join(name)));
        let settings = [
            ("cluster_secret_file", "secret"),
            ("tls_ca_file", "ca.pem"),
            ("peer_cert_file", "node.pem"),
            ("peer_key_file", "node-key.pem"),
        ];
        fs::write(folder.join("rondo.toml"), settings.map(setting).concat()).unwrap();
        Self(folder)
    }

    /// Copies all files as `cp` does: the old ones are overwritten.
    fn copy(&self, from: &Path) {
        for name in ["secret", "ca.pem", "node.pem", "node-key.pem"] {
            fs::copy(from.join(name), self.0.join(name)).unwrap();
        }
    }
}

/// The authority changes as docs/guides/tls.md describes, and the secret as docs/reference/settings.md does. At each step one node has
/// the new files, and connects to the others, which still have the old ones.
#[test]
fn certificates_authority_and_secret_change_under_load() {
    let folder = tempfile::tempdir().unwrap();
    let [new, old, next] = ["new", "old", "next"].map(|name| folder.path().join(name));
    certify(&old, "node");
    certify(&next, "node");
    fs::create_dir(&new).unwrap();
    let secret = new.join("secret");
    rondo(["config", "secret", text(&secret)]).run().expect(0);
    let take =
        |from: &Path, names: &[&str]| names.iter().for_each(|name| drop(fs::copy(from.join(name), new.join(name))));
    take(&old, &["ca.pem", "node.pem", "node-key.pem"]);

    let files: Vec<_> = (1..=3).map(|number| Files::new(folder.path().join(format!("n{number}")))).collect();
    files.iter().for_each(|files| files.copy(&new));
    let configurations: Vec<_> = files.iter().map(|files| files.0.join("rondo.toml")).collect();
    let mut cluster = Cluster::for_faults(3).configurations(&configurations).start();
    let both = [&old, &next].map(|from| fs::read(from.join("ca.pem")).unwrap()).concat();
    for step in 1..=3 {
        match step {
            1 => fs::write(new.join("ca.pem"), &both).unwrap(),
            2 => take(&next, &["node.pem", "node-key.pem"]),
            _ => take(&next, &["ca.pem"]),
        }
        rondo(["secret", "rotate", text(&secret)]).run().expect(0);
        files[0].copy(&new);
        restart_under_load(&mut cluster, 0, |_| ());
        let addresses: Vec<_> = cluster.nodes().iter().map(Node::client_addr).collect();
        let load = Load::start(&addresses, "changes", 4);
        files[1..].iter().for_each(|files| files.copy(&new));
        eventually(SOON, "the nodes to read their files", || {
            cluster.nodes()[1..].iter().try_for_each(|node| {
                let log = node.log_text();
                let times = |what: &str| log.matches(what).count();
                let is_read = times("new peer certificate") == step && times("new cluster secret") == step;
                holds(is_read, || node.log_tail())
            })
        });
        load.wait_for(REQUESTS);
        assert_eq!(load.stop().failures, Vec::<String>::new(), "step {step}");
    }
    for node in cluster.nodes() {
        assert!(!node.log_text().contains("peer refused"), "{}", node.log_text());
    }
}

#[test]
fn contexts_and_access_tokens_outlive_two_steps_of_a_new_secret_and_a_bad_file_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let (file, before) = (folder.path().join("secret"), folder.path().join("before"));
    let secret = |command: &str| rondo(["secret", command, text(&file)]).run().expect(0).text();
    rondo(["config", "secret", text(&file)]).run().expect(0);
    fs::copy(&file, &before).unwrap();
    let builder = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_REQUIRE_TOKENS", true);
    let cluster = builder.arguments(&["--cluster-secret-file", text(&file)]).start();
    let tokens = |secret: &Path, arguments: &[&str]| {
        let (endpoint, secret) = (cluster[0].url(""), text(secret).to_string());
        rondo(["token"].iter().chain(arguments))
            .env("RONDO_ENDPOINT", endpoint)
            .env("RONDO_CLUSTER_SECRET_FILE", secret)
            .run()
    };
    let token = format!("Bearer {}", tokens(&before, &["create", "test"]).expect(0).text().trim());
    let write = |key: &str| cluster[0].object("PUT", "b", key).header("Authorization", &token).body("v");
    let logged = |what: &str, times: usize| {
        eventually(SOON, what, || {
            let log = cluster[0].log_text();
            holds(log.matches(what).count() == times, || log)
        });
    };
    let first = write("k").send().expect(204).context();
    assert!(secret("status").contains("one secret"));
    let mut last = String::new();
    for (step, state) in [(1, "also accept a new secret"), (2, "still accept the old one")] {
        let made = secret("rotate");
        assert!(made.contains(&format!("step {step} of 3")) && made.contains("run this again"), "{made}");
        assert!(secret("status").contains(state));
        logged("new cluster secret", step);
        last = write("k").context(&first).send().expect(204).context();
        tokens(&before, &["ls"]).expect(0);
    }
    assert!(secret("rotate").contains("the change is complete"));
    logged("new cluster secret", 3);
    let refused = write("k").context(&first).send().problem(400);
    assert!(refused["detail"].as_str().unwrap().contains("Rondo-Context"), "{refused}");
    write("k").context(&last).send().expect(204);
    assert_ne!(tokens(&before, &["ls"]).code, 0);
    tokens(&file, &["ls"]).expect(0);

    fs::write(&file, "short").unwrap();
    logged("the new cluster secret cannot be used", 1);
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    logged("the new cluster secret cannot be used", 2);
    write("k").context(&last).send().expect(204);
}

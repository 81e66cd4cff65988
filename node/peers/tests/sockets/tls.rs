//! P6: nodes speak TLS with nodes of their authority only.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rondo_peers::{Cause, Control, Identity, PeerError, PeerTls, Peers, Secret, TlsFailure};
use rondo_ring::NodeId;
use rondo_tls::{PeerCertificates, Reloaded};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::ClientConnection;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::support::*;

const LIMIT: Duration = Duration::from_secs(10);

/// An authority, with a folder for the files of the nodes.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    folder: tempfile::TempDir,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, key).unwrap();
        Self { issuer, folder: tempfile::tempdir().unwrap() }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let file = self.folder.path().join(name);
        fs::write(&file, text).unwrap();
        file
    }

    /// Makes a certificate. Its name is not that of any node.
    fn sign(&self) -> Arc<Reloaded<PeerCertificates>> {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["any.test".to_string()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let (certificate, key) =
            (self.write("node.pem", &certificate.pem()), self.write("key.pem", &key.serialize_pem()));
        rondo_tls::for_peers(&certificate, &key, &self.write("ca.pem", &self.issuer.pem())).unwrap()
    }

    fn required(&self) -> Option<PeerTls> {
        Some(PeerTls { certificates: self.sign(), is_optional: false })
    }

    fn optional(&self) -> Option<PeerTls> {
        Some(PeerTls { certificates: self.sign(), is_optional: true })
    }
}

fn node(id: u128, tls: Option<PeerTls>) -> Node {
    let identity = Identity::new(NodeId(id), vec![Secret::new(b"secret")]).with_tls(tls);
    identity.set_cluster(CLUSTER);
    Node::with_identity(identity, options())
}

async fn call(one: &Node, address: SocketAddr) -> Result<NodeId, PeerError> {
    let answer = Control::new(&one.network).call_address(&address.to_string(), Bytes::new(), LIMIT).await;
    answer.map(|(node, _)| node)
}

/// P9.
#[tokio::test]
async fn a_connection_that_was_closed_while_it_waited_gets_no_key_exchange() {
    let authority = Authority::new();
    let two = node(2, authority.required());
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = port.local_addr().unwrap();
    let mut hello = Vec::new();
    let config = authority.sign().current().client.clone();
    ClientConnection::new(config, address.ip().into()).unwrap().write_tls(&mut hello).unwrap();
    let mut caller = TcpStream::connect(address).await.unwrap();
    caller.write_all(&hello).await.unwrap();
    caller.shutdown().await.unwrap();

    let (accepted, _) = port.accept().await.unwrap();
    while !accepted.ready(Interest::READABLE).await.unwrap().is_read_closed() {
        tokio::task::yield_now().await;
    }
    let (_drain, draining) = tokio::sync::watch::channel(false);
    two.server.serve_connection(accepted, draining).await;
    assert!(caller.read_u8().await.is_err(), "the node has answered");
}

#[tokio::test]
async fn members_of_one_authority_talk_whatever_their_names_are() {
    let authority = Authority::new();
    let (one, mut two) = (node(1, authority.required()), node(2, authority.required()));
    one.knows(two.id(), two.listen().await);
    let peers = Peers::new(&one.network);
    let large = Bytes::from(vec![7; 3 << 20]);
    for (number, object) in [Bytes::from_static(b"small"), large].into_iter().enumerate() {
        one.ask(&peers, two.id(), merge(number, object), FAR).await.unwrap().unwrap();
    }
    assert!(is_answer_to(5, &one.ask(&peers, two.id(), read(5), FAR).await.unwrap()));
}

#[tokio::test]
async fn a_node_of_another_authority_is_refused_by_both_sides() {
    let (one, mut two) = (node(1, Authority::new().required()), node(2, Authority::new().required()));
    let address = two.listen().await;
    let refused = call(&one, address).await.unwrap_err();
    assert!(matches!(refused, PeerError::Tls(TlsFailure::Certificate(_))), "{refused:?}");
    eventually(|| two.network.refused(Cause::Tls) == 1).await;
    assert_eq!(one.network.refused(Cause::Tls), 1);
}

/// The connecting node trusts both authorities, so only the accepting one refuses.
#[tokio::test]
async fn a_node_whose_certificate_is_refused_learns_the_reason() {
    let (authority, other) = (Authority::new(), Authority::new());
    drop(other.sign());
    let both = [authority.issuer.pem(), other.issuer.pem()].concat();
    let file = |name: &str| other.folder.path().join(name);
    let trusting = rondo_tls::for_peers(&file("node.pem"), &file("key.pem"), &other.write("both.pem", &both)).unwrap();
    let one = node(1, Some(PeerTls { certificates: trusting, is_optional: true }));
    let mut two = node(2, authority.required());
    let address = two.listen().await;
    let refused = loop {
        match call(&one, address).await {
            // The connection was closed before the first request. The next attempt may learn why.
            Err(PeerError::NotSent) => {}
            answer => break answer.unwrap_err(),
        }
    };
    assert!(matches!(refused, PeerError::Tls(TlsFailure::OwnCertificate(_))), "{refused:?}");
    assert_eq!(one.network.refused(Cause::Tls), 1);
    eventually(|| two.network.refused(Cause::Tls) > 0).await;
}

#[tokio::test]
async fn a_node_without_tls_is_refused_with_the_reason() {
    let (plain, mut secure) = (Node::member(1), node(2, Authority::new().required()));
    let refused = call(&plain, secure.listen().await).await.unwrap_err();
    assert_eq!(refused.refusal(), Some(Cause::Tls), "{refused:?}");
    assert_eq!((plain.network.refused(Cause::Tls), secure.network.refused(Cause::Tls)), (1, 1));

    let (secure, mut plain) = (node(1, Authority::new().required()), Node::member(2));
    let refused = call(&secure, plain.listen().await).await.unwrap_err();
    assert!(matches!(refused, PeerError::Tls(TlsFailure::Plain)), "{refused:?}");
}

#[tokio::test]
async fn while_tls_is_optional_nodes_talk_with_and_without_it() {
    let authority = Authority::new();
    let nodes = || [Node::member(1), node(2, authority.optional()), node(3, authority.required())];
    // Whether a node of the first kind reaches one of the second.
    let expected = [[true, true, false], [true, true, true], [false, true, true]];
    for (from, one) in nodes().into_iter().enumerate() {
        for (to, mut other) in nodes().into_iter().enumerate() {
            let id = other.id();
            let reached = call(&one, other.listen().await).await;
            assert_eq!(reached.is_ok_and(|node| node == id), expected[from][to], "{from} to {to}");
        }
    }
}

/// A member of the authority between two nodes passes on what they send. It sees the messages, but cannot prove the secret.
#[tokio::test]
async fn proofs_cannot_be_passed_on() {
    let authority = Authority::new();
    let (one, mut two) = (node(1, authority.required()), node(2, authority.required()));
    let (target, between) = (two.listen().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let address = between.local_addr().unwrap();
    let own = authority.sign().current();
    tokio::spawn(async move {
        let (stream, from) = between.accept().await.unwrap();
        let mut victim = TlsAcceptor::from(own.server.clone()).accept(stream).await.unwrap();
        let stream = TcpStream::connect(target).await.unwrap();
        let mut other = TlsConnector::from(own.client.clone()).connect(from.ip().into(), stream).await.unwrap();
        let _ = copy_bidirectional(&mut victim, &mut other).await;
    });
    let refused = call(&one, address).await.unwrap_err();
    assert_eq!(refused.refusal(), Some(Cause::Secret), "{refused:?}");
    assert_eq!(two.network.refused(Cause::Secret), 1);
}

/// A new secret counts for new connections at once, and open ones go on.
#[tokio::test]
async fn the_secret_changes_while_nodes_talk() {
    let (one, mut two) = (Node::member(1), Node::member(2));
    let address = two.listen().await;
    let [old, new] = [b"secret".as_slice(), b"new"].map(Secret::new);
    let steps = [vec![old.clone(), new.clone()], vec![new.clone(), old], vec![new]];
    for step in steps {
        for node in [&one, &two] {
            node.network.identity().set_secrets(step.clone());
            assert_eq!(call(&one, address).await.unwrap(), two.id());
        }
    }
    let stranger = Node::member(3);
    assert_eq!(call(&stranger, address).await.unwrap_err().refusal(), Some(Cause::Secret));
}

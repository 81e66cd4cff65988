//! A TCP load balancer without health checks. Each new connection goes to the next node, even if that is sick.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{copy, sink};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

/// A node behind a balancer.
#[derive(Clone)]
pub(super) struct Backend {
    pub(super) address: SocketAddr,
    /// Once it is set, the node's connections stay open and silent, as after the loss of its machine.
    pub(super) has_vanished: Arc<AtomicBool>,
}

/// Starts a balancer on the host of its backends, and returns its URL. It ends with the runtime.
pub(super) fn start(runtime: &Runtime, backends: &[Backend]) -> String {
    let listener = TcpListener::bind((backends[0].address.ip(), 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());

    let backends = backends.to_vec();
    runtime.spawn(async move {
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        for backend in backends.iter().cycle() {
            let (client, _) = listener.accept().await.unwrap();
            tokio::spawn(forward(client, backend.clone()));
        }
    });
    url
}

async fn forward(mut client: TcpStream, backend: Backend) {
    if let Ok(mut node) = TcpStream::connect(backend.address).await {
        for stream in [&client, &node] {
            let _ = stream.set_nodelay(true);
        }

        let (mut from_client, mut to_client) = client.split();
        let (mut from_node, mut to_node) = node.split();
        tokio::select! {
            _ = copy(&mut from_client, &mut to_node) => {}
            _ = copy(&mut from_node, &mut to_client) => {}
        }
    }

    if backend.has_vanished.load(Ordering::Relaxed) {
        let _ = copy(&mut client, &mut sink()).await;
    }
}

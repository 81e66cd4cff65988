//! Plain HTTP/1.1 to all nodes in turn, without retries.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Builder;
use http::{Response, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;

use crate::Result;

/// Connections that are kept open to each node.
const IDLE_MAX: usize = 16;

type Connection = SendRequest<Full<Bytes>>;

pub(super) struct Balancer {
    nodes: Vec<Node>,
    avoided: Mutex<Option<usize>>,
}

struct Node {
    address: SocketAddr,
    idle: Mutex<Vec<Connection>>,
}

impl Balancer {
    pub(super) fn new(addresses: &[SocketAddr]) -> Arc<Self> {
        let nodes = addresses.iter().map(|&address| Node { address, idle: Mutex::default() }).collect();
        Arc::new(Self { nodes, avoided: Mutex::default() })
    }

    pub(super) fn avoid(&self, node: usize) {
        *self.avoided.lock() = Some(node);
    }

    /// Uses the avoided node again, with new connections: it may be about to close the old ones.
    pub(super) fn readmit(&self) {
        if let Some(node) = self.avoided.lock().take() {
            self.nodes[node].idle.lock().clear();
        }
    }

    pub(super) fn choose(&self, turn: u32) -> usize {
        let avoided = *self.avoided.lock();
        let usable = Vec::from_iter((0..self.nodes.len()).filter(|node| Some(*node) != avoided));
        usable[turn as usize % usable.len()]
    }

    /// Returns the whole response. A status other than 2xx is an error.
    pub(super) async fn send(&self, node: usize, request: Builder, body: String) -> Result<Response<String>> {
        let node = &self.nodes[node];
        let request = request.header(header::HOST, node.address.to_string()).body(body.into())?;
        let mut connection = node.connection().await?;
        let (head, body) = connection.send_request(request).await?.into_parts();
        let body = String::from_utf8(body.collect().await?.to_bytes().into())?;
        node.keep(connection);
        if head.status.is_success() {
            return Ok(Response::from_parts(head, body));
        }
        let problem: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
        Err(format!("{} {}", head.status.as_u16(), problem["detail"].as_str().unwrap_or(&body)).into())
    }
}

impl Node {
    async fn connection(&self) -> Result<Connection> {
        let take_idle = || self.idle.lock().pop();
        while let Some(mut connection) = take_idle() {
            if connection.ready().await.is_ok() {
                return Ok(connection);
            }
        }
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let (connection, driver) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(driver);
        Ok(connection)
    }

    fn keep(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }
}

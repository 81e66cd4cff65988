//! etcd, as its own client uses it: over gRPC, with all requests to a member on one connection.

mod accounts;
mod protobuf;

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use bytes::{BufMut, Bytes, BytesMut};
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use self::protobuf::field;
use super::load::{Protocol, Read, VALUE_BYTES};
use crate::process::{Running, local, metric, wait};
use crate::{Result, Sizes};

/// The field `serializable = true` of `RangeRequest`, number 7.
const SERIALIZABLE: [u8; 2] = [7 << 3, 1];

#[derive(Clone)]
pub(crate) struct Etcd {
    address: SocketAddr,
    sender: SendRequest<Full<Bytes>>,
}

impl Protocol for Etcd {
    const PROGRAM: &str = "etcd";

    fn start(sizes: &Sizes, directory: &Path) -> Result<(Vec<Running>, Vec<SocketAddr>)> {
        let url = |port: u16| format!("http://{}", local(port));
        let port = |member: u16| sizes.port + 600 + 10 * member;
        let cluster = [0, 1, 2].map(|member| format!("e{member}={}", url(port(member) + 1))).join(",");
        let mut members = Vec::new();
        for member in 0..3 {
            let (client, peer) = (url(port(member)), url(port(member) + 1));
            let mut command = Command::new(Self::PROGRAM);
            command.args(["--name", &format!("e{member}"), "--initial-cluster", &cluster, "--log-level", "error"]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--quota-backend-bytes", "8589934592", "--data-dir"]);
            command.arg(directory.join(format!("etcd-{member}")));
            members.push(Running::start(command, &directory.join(format!("etcd-{member}.log")))?);
        }
        let clients: Vec<_> = (0..3).map(|member| local(port(member))).collect();
        let has_leader = |client| metric(client, "etcd_server_has_leader").is_ok_and(|leader| leader == 1.0);
        wait(|| clients.iter().all(|client| has_leader(*client)), "there is no leader")?;
        Ok((members, clients))
    }

    async fn open(stream: TcpStream) -> Result<Self> {
        let address = stream.peer_addr()?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self { address, sender })
    }

    fn share(&self) -> Option<Self> {
        Some(self.clone())
    }

    async fn get(&mut self, key: &str, read: Read) -> Result<()> {
        let mut message = BytesMut::new();
        field(&mut message, 1, key.as_bytes());
        if read == Read::AnyCopy {
            message.put_slice(&SERIALIZABLE);
        }
        let has_value = self.call("Range", message).await?.len() > VALUE_BYTES;
        if has_value { Ok(()) } else { Err(format!("{key} has no value").into()) }
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        let mut message = BytesMut::new();
        field(&mut message, 1, key.as_bytes());
        field(&mut message, 2, value);
        self.call("Put", message).await.map(drop)
    }
}

impl Etcd {
    async fn call(&mut self, method: &str, message: BytesMut) -> Result<Bytes> {
        // gRPC puts a flag and the length before each message.
        let mut body = BytesMut::with_capacity(5 + message.len());
        body.put_u8(0);
        body.put_u32(message.len() as u32);
        body.put(message);
        let request = Request::post(format!("http://{}/etcdserverpb.KV/{method}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::new(body.freeze()))?;
        self.sender.ready().await?;
        let answer = self.sender.send_request(request).await?.into_body().collect().await?;
        match answer.trailers().and_then(|trailers| trailers.get("grpc-status")) {
            Some(status) if status == "0" => Ok(answer.to_bytes()),
            status => Err(format!("a request has the gRPC status {status:?}").into()),
        }
    }
}

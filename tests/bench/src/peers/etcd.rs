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

/// The command of one member. It listens for peers one port above `client`. `advertised` has the peer addresses of all members.
pub(crate) fn command(member: usize, client: SocketAddr, advertised: &[SocketAddr], data: &Path) -> Command {
    let url = |address: SocketAddr| format!("http://{address}");
    let cluster = advertised.iter().enumerate().map(|(member, peer)| format!("e{member}={}", url(*peer)));
    let mut command = Command::new(Etcd::PROGRAM);
    command.args(["--name", &format!("e{member}"), "--initial-cluster", &Vec::from_iter(cluster).join(",")]);
    command.args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)]);
    command.args(["--listen-peer-urls", &url(local(client.port() + 1))]);
    command.args(["--initial-advertise-peer-urls", &url(advertised[member])]);
    // This is the default from 3.5 on. Without it, a member that returns causes an election.
    command.arg("--pre-vote");
    command.args(["--log-level", "error", "--quota-backend-bytes", "8589934592", "--data-dir"]).arg(data);
    command
}

#[derive(Clone)]
pub(crate) struct Etcd {
    address: SocketAddr,
    sender: SendRequest<Full<Bytes>>,
}

impl Protocol for Etcd {
    const PROGRAM: &str = "etcd";

    fn start(sizes: &Sizes, directory: &Path) -> Result<(Vec<Running>, Vec<SocketAddr>)> {
        let port = |member: u16| sizes.port + 600 + 10 * member;
        let peers = [0, 1, 2].map(|member| local(port(member) + 1));
        let mut members = Vec::new();
        for member in 0..3 {
            let command =
                command(member.into(), local(port(member)), &peers, &directory.join(format!("etcd-{member}")));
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

//! The key-value store of NATS JetStream: a stream with three replicas, on servers that sync each write.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::load::{Protocol, Read, VALUE_BYTES, block_on, connect, line};
use crate::process::{Running, local, wait};
use crate::{Result, Sizes};

/// Until the servers have a leader, requests may get no response.
const START_PATIENCE: Duration = Duration::from_secs(1);

pub(crate) struct Nats {
    stream: BufReader<TcpStream>,
    /// The subject of the responses.
    inbox: String,
}

impl Protocol for Nats {
    const PROGRAM: &str = "nats-server";

    fn start(sizes: &Sizes, directory: &Path) -> Result<(Vec<Running>, Vec<SocketAddr>)> {
        let clients = [0, 1, 2].map(|server| local(sizes.port + 800 + 10 * server));
        let routes = clients.map(|client| local(client.port() + 1));
        let mut servers = Vec::new();
        for (server, (client, route)) in clients.iter().zip(routes).enumerate() {
            let data = directory.join(format!("nats-{server}"));
            let settings = json!({
                "server_name": format!("n{server}"),
                "listen": client,
                "jetstream": { "store_dir": data, "sync_interval": "always" },
                "cluster": { "name": "bench", "listen": route, "routes": routes.map(|to| format!("nats://{to}")) },
            });
            let file = data.with_extension("conf");
            std::fs::write(&file, format!("{settings:#}"))?;
            let check = Command::new(Self::PROGRAM).args(["-t", "-c"]).arg(&file).output()?;
            if !check.status.success() {
                let why = String::from_utf8_lossy(&check.stderr);
                return Err(format!("syncing each write needs version 2.10 or later: {}", why.trim()).into());
            }
            let mut command = Command::new(Self::PROGRAM);
            command.arg("-c").arg(&file);
            servers.push(Running::start(command, &data.with_extension("log"))?);
        }
        let prepare = |client| block_on(async { tokio::time::timeout(START_PATIENCE, Self::prepare(client)).await? });
        wait(|| clients.iter().all(|client| prepare(*client).is_ok()), "the bucket takes no writes")?;
        Ok((servers, clients.into()))
    }

    async fn open(stream: TcpStream) -> Result<Self> {
        static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        let inbox = format!("_INBOX.{}", CONNECTIONS.fetch_add(1, Ordering::Relaxed));
        let mut stream = BufReader::new(stream);
        line(&mut stream).await?;
        let options = json!({ "verbose": false, "headers": true, "no_responders": true });
        stream.write_all(format!("CONNECT {options}\r\nSUB {inbox} 1\r\n").as_bytes()).await?;
        Ok(Self { stream, inbox })
    }

    /// The clients of NATS always use a direct get, which any replica answers.
    async fn get(&mut self, key: &str, _: Read) -> Result<()> {
        let response = self.request(&format!("$JS.API.DIRECT.GET.KV_bench.$KV.bench.{key}"), b"").await?;
        if response.len() > VALUE_BYTES { Ok(()) } else { Err(String::from_utf8_lossy(&response).into()) }
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        succeeded(&self.request(&format!("$KV.bench.{key}"), value).await?)
    }
}

impl Nats {
    /// Creates the bucket as the clients of NATS do, unless it exists, and writes to it.
    async fn prepare(server: SocketAddr) -> Result<()> {
        let stream = json!({
            "name": "KV_bench", "subjects": ["$KV.bench.>"], "storage": "file", "num_replicas": 3,
            "max_msgs_per_subject": 1, "discard": "new", "allow_direct": true, "allow_rollup_hdrs": true,
            "deny_delete": true,
        });
        let mut nats = connect::<Self>(server).await?;
        succeeded(&nats.request("$JS.API.STREAM.CREATE.KV_bench", stream.to_string().as_bytes()).await?)?;
        nats.put("ready", b"").await
    }

    /// Returns the headers and the payload of the response.
    async fn request(&mut self, subject: &str, payload: &[u8]) -> Result<Vec<u8>> {
        let head = format!("PUB {subject} {} {}\r\n", self.inbox, payload.len());
        self.stream.write_all(&[head.as_bytes(), payload, b"\r\n"].concat()).await?;
        loop {
            let line = line(&mut self.stream).await?;
            match line.split(' ').next() {
                Some("MSG" | "HMSG") => {
                    let bytes: usize = line.rsplit(' ').next().unwrap_or_default().parse()?;
                    let mut response = vec![0; bytes + 2];
                    self.stream.read_exact(&mut response).await?;
                    return Ok(response);
                }
                Some("PING") => self.stream.write_all(b"PONG\r\n").await?,
                Some("INFO") => {}
                _ => return Err(line.into()),
            }
        }
    }
}

fn succeeded(response: &[u8]) -> Result<()> {
    match serde_json::from_slice::<Value>(response) {
        Ok(response) if response.get("error").is_none() => Ok(()),
        _ => Err(String::from_utf8_lossy(response).into()),
    }
}

//! Valkey: a primary and two replicas that sync each write. All requests go to the primary.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::load::{Protocol, Read, VALUE_BYTES, block_on, connect, line};
use crate::process::{Running, local, wait};
use crate::{Result, Sizes};

pub(crate) struct Valkey(BufReader<TcpStream>);

impl Protocol for Valkey {
    const PROGRAM: &str = "valkey-server";

    fn start(sizes: &Sizes, directory: &Path) -> Result<(Vec<Running>, Vec<SocketAddr>)> {
        let primary = local(sizes.port + 700);
        let mut servers = Vec::new();
        for server in 0..3 {
            let data = directory.join(format!("valkey-{server}"));
            std::fs::create_dir(&data)?;
            let mut command = Command::new(Self::PROGRAM);
            command.args(["--bind", "127.0.0.1", "--port", &(primary.port() + server).to_string()]);
            command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
            command.args(["--repl-diskless-sync-delay", "0", "--dir"]).arg(&data);
            if server > 0 {
                command.args(["--replicaof", "127.0.0.1", &primary.port().to_string()]);
            }
            servers.push(Running::start(command, &data.with_extension("log"))?);
        }
        let replicas = || block_on(async { connect::<Self>(primary).await?.set("ready", b"", "2", "100").await });
        wait(|| replicas().is_ok_and(|count| count == 2), "the replicas do not confirm writes")?;
        Ok((servers, vec![primary]))
    }

    async fn open(stream: TcpStream) -> Result<Self> {
        Ok(Self(BufReader::new(stream)))
    }

    async fn get(&mut self, key: &str, _: Read) -> Result<()> {
        self.0.write_all(&command(&[b"GET", key.as_bytes()])).await?;
        self.expect(&format!("${VALUE_BYTES}")).await?;
        self.0.read_exact(&mut [0; VALUE_BYTES + 2]).await?;
        Ok(())
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        match self.set(key, value, "1", "0").await? {
            0 => Err("no replica has confirmed a write".into()),
            _ => Ok(()),
        }
    }
}

impl Valkey {
    /// Sends `SET` and `WAITAOF` in one packet. Returns how many replicas have synced the value, besides the primary.
    async fn set(&mut self, key: &str, value: &[u8], replicas: &str, timeout_ms: &str) -> Result<u8> {
        let wait = command(&[b"WAITAOF", b"1", replicas.as_bytes(), timeout_ms.as_bytes()]);
        self.0.write_all(&[command(&[b"SET", key.as_bytes(), value]), wait].concat()).await?;
        for expected in ["+OK", "*2", ":1"] {
            self.expect(expected).await?;
        }
        Ok(line(&mut self.0).await?.trim_start_matches(':').parse()?)
    }

    async fn expect(&mut self, expected: &str) -> Result<()> {
        let found = line(&mut self.0).await?;
        if found == expected { Ok(()) } else { Err(format!("expected {expected}, received {found}").into()) }
    }
}

/// Encodes a command as an array of RESP.
fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        for part in [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"] {
            bytes.extend_from_slice(part);
        }
    }
    bytes
}

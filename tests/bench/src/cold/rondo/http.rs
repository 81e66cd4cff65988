//! The requests of the load generator in plain HTTP/1.1, with the bucket's default quorums.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::BUCKET;
use crate::Result;
use crate::cold::load::Connection;
use crate::peers::load::line;

pub(in crate::cold) struct Http {
    stream: BufReader<TcpStream>,
    /// Holds the request, and then the body of its response.
    buffer: Vec<u8>,
}

impl Connection for Http {
    fn new(stream: BufReader<TcpStream>) -> Self {
        Self { stream, buffer: Vec::new() }
    }

    async fn get(&mut self, key: &str, value_bytes: usize) -> Result<()> {
        let status = self.exchange("GET", &format!("/v1/kv/{BUCKET}/{key}"), &[]).await?;
        // Two concurrent updates of a key leave siblings, which come with status 300.
        if ![200, 300].contains(&status) || self.buffer.len() < value_bytes {
            return Err(self.unexpected(status).into());
        }
        Ok(())
    }

    async fn update(&mut self, key: &str, value: &[u8]) -> Result<()> {
        self.insert(key, value, None).await
    }

    async fn insert(&mut self, key: &str, value: &[u8], ttl: Option<Duration>) -> Result<()> {
        let query = ttl.map(|ttl| format!("?ttl={}", ttl.as_secs())).unwrap_or_default();
        match self.exchange("PUT", &format!("/v1/kv/{BUCKET}/{key}{query}"), value).await? {
            204 => Ok(()),
            status => Err(self.unexpected(status).into()),
        }
    }

    async fn scan(&mut self, prefix: &str, after: &str, count: usize, value_bytes: usize) -> Result<()> {
        let path = format!("/v1/kv/{BUCKET}?prefix={prefix}&after={after}&limit={count}&values=true");
        let status = self.exchange("GET", &path, &[]).await?;

        let last_line = self.buffer.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        let end: serde_json::Value = serde_json::from_slice(last_line)?;
        if end["count"] != count || self.buffer.len() < count * value_bytes {
            return Err(
                format!("a scan of {count} keys got status {status}, and ended with {:.300}", end.to_string()).into()
            );
        }
        Ok(())
    }
}

impl Http {
    /// Returns the status, and leaves the body in the buffer.
    async fn exchange(&mut self, method: &str, path: &str, body: &[u8]) -> Result<u16> {
        self.buffer.clear();
        let headers = format!("Host: localhost\r\nContent-Length: {}", body.len());
        self.buffer.extend_from_slice(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes());
        self.buffer.extend_from_slice(body);
        self.stream.write_all(&self.buffer).await?;

        let status = line(&mut self.stream).await?.split(' ').nth(1).unwrap_or_default().parse()?;
        let mut length = 0;
        let mut is_chunked = false;
        while let Some((name, value)) = line(&mut self.stream).await?.split_once(": ") {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.parse()?;
            }
            is_chunked |= name.eq_ignore_ascii_case("transfer-encoding");
        }

        self.buffer.clear();
        self.append(length).await?;
        while is_chunked {
            let length = usize::from_str_radix(&line(&mut self.stream).await?, 16)?;
            self.append(length).await?;
            line(&mut self.stream).await?;
            is_chunked = length > 0;
        }
        Ok(status)
    }

    async fn append(&mut self, length: usize) -> Result<()> {
        let start = self.buffer.len();
        self.buffer.resize(start + length, 0);
        self.stream.read_exact(&mut self.buffer[start..]).await?;
        Ok(())
    }

    fn unexpected(&self, status: u16) -> String {
        format!("status {status}: {:.300}", String::from_utf8_lossy(&self.buffer))
    }
}

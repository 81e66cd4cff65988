//! One connection with one request at a time. Unlike `rondo bench`, it asks for nothing else, which would be counted too.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

use crate::Result;

const KEYS: u64 = 200;
/// Keyed PUTs have few keys. Under callgrind, receipts would expire before all series had written many.
const KEYED_KEYS: u64 = 8;
/// The fields of a document of 1 KiB.
const FIELDS: u64 = 32;
const RESPONSE_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Get,
    /// Overwrites a value of 1 KiB.
    Put,
    /// Changes one field of a document.
    Patch,
    /// Like `Put`, with an `Idempotency-Key`. This many series write each key in turn.
    KeyedPut(u64),
}

pub(super) struct Client {
    stream: BufReader<TcpStream>,
    /// The number of requests so far. The key and the value follow from it.
    sent: u64,
}

impl Client {
    pub(super) fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(RESPONSE_WITHIN))?;
        Ok(Self { stream: BufReader::new(stream), sent: 0 })
    }

    pub(super) fn store_keys(&mut self) -> Result<()> {
        let document = Value::from_iter((0..FIELDS).map(|field| (format!("field-{field:02}"), "x".repeat(18))));
        for _ in 0..KEYS {
            self.ask("PUT", "documents", KEYS, "Content-Type: application/json\r\n", &document.to_string())?;
        }
        self.send(Operation::Put, KEYS).map(drop)
    }

    /// Sends enough requests to fill the caches, and to give each row all its receipts. Returns the last response.
    pub(super) fn warm_up(&mut self, operation: Operation) -> Result<String> {
        match operation {
            Operation::KeyedPut(series) => self.send(operation, KEYS + KEYED_KEYS * series),
            _ => self.send(operation, KEYS),
        }
    }

    /// Returns the last response.
    pub(super) fn send(&mut self, operation: Operation, times: u64) -> Result<String> {
        (0..times).try_fold(String::new(), |_, _| {
            let (number, field) = (self.sent, self.sent / KEYS % FIELDS);
            let value = || format!("{number:016}").repeat(64);
            match operation {
                Operation::Get => self.ask("GET", "values", KEYS, "", ""),
                Operation::Put => self.ask("PUT", "values", KEYS, "", &value()),
                Operation::Patch => {
                    self.ask("PATCH", "documents", KEYS, "", &format!(r#"{{"field-{field:02}":"{number:018}"}}"#))
                }
                Operation::KeyedPut(series) => {
                    let (name, place) = (number / KEYED_KEYS % series, number + 1);
                    let marks =
                        format!("Idempotency-Key: {number:032x}\r\nIdempotency-Series: {name:016x}:{place}\r\n");
                    self.ask("PUT", &format!("keyed-{series}"), KEYED_KEYS, &marks, &value())
                }
            }
        })
    }

    /// Asks for the next of the bucket's `keys`.
    fn ask(&mut self, method: &str, bucket: &str, keys: u64, headers: &str, body: &str) -> Result<String> {
        let length = if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
        let line = format!("{method} /v1/kv/{bucket}/{:016} HTTP/1.1", self.sent % keys);
        self.sent += 1;
        self.stream
            .get_mut()
            .write_all(format!("{line}\r\nHost: 127.0.0.1\r\n{headers}{length}\r\n{body}").as_bytes())?;
        let mut response = String::new();
        while self.stream.read_line(&mut response)? > "\r\n".len() {}
        let length =
            response.lines().find_map(|line| line.strip_prefix("content-length: ")).map_or(Ok(0), str::parse)?;
        self.stream.by_ref().take(length).read_to_string(&mut response)?;
        if response.starts_with("HTTP/1.1 2") { Ok(response) } else { Err(format!("{line}: {response}").into()) }
    }
}

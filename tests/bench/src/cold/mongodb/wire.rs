//! The requests of the load generator as `OP_MSG` messages, with majority reads and journaled majority writes.

use std::time::{Duration, SystemTime};

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::bson::{Document, Value};
use super::{COLLECTION, DATABASE, EXPIRES};
use crate::Result;
use crate::cold::load::Connection;

const OP_MSG: u32 = 2_013;
/// The length, two ids and the opcode, then the flags and the kind of the only section.
const HEADER_BYTES: usize = 21;

pub(in crate::cold) struct Wire {
    stream: BufReader<TcpStream>,
    /// Holds the request, and then its reply.
    buffer: Vec<u8>,
}

impl Connection for Wire {
    fn new(stream: BufReader<TcpStream>) -> Self {
        Self { stream, buffer: Vec::new() }
    }

    async fn get(&mut self, key: &str, value_bytes: usize) -> Result<()> {
        self.find(find(Document::new().text("_id", key), 1), 1, value_bytes).await
    }

    async fn update(&mut self, key: &str, value: &[u8]) -> Result<()> {
        let update = Document::new().document("q", Document::new().text("_id", key)).document("u", record(key, value));
        self.write_one(Document::new().text("update", COLLECTION).array("updates", [update])).await
    }

    async fn insert(&mut self, key: &str, value: &[u8], ttl: Option<Duration>) -> Result<()> {
        let mut record = record(key, value);
        if let Some(ttl) = ttl {
            record = record.date(EXPIRES, SystemTime::now() + ttl);
        }
        self.write_one(insert([record])).await
    }

    async fn scan(&mut self, prefix: &str, after: &str, count: usize, value_bytes: usize) -> Result<()> {
        let range = Document::new().text("$gt", after).text("$lt", &format!("{prefix}~"));
        let command = find(Document::new().document("_id", range), count);
        self.find(command.document("sort", Document::new().integer("_id", 1)), count, value_bytes).await
    }
}

impl Wire {
    /// Returns the reply, or the error that it reports.
    pub(super) async fn command(&mut self, database: &str, command: Document) -> Result<Value<'_>> {
        self.buffer.clear();
        self.buffer.resize(HEADER_BYTES, 0);
        command.text("$db", database).append_to(&mut self.buffer);
        let length = self.buffer.len() as u32;
        self.buffer[..4].copy_from_slice(&length.to_le_bytes());
        self.buffer[12..16].copy_from_slice(&OP_MSG.to_le_bytes());
        self.stream.write_all(&self.buffer).await?;

        let length = self.stream.read_u32_le().await? as usize;
        self.buffer.resize(length.max(HEADER_BYTES), 0);
        self.stream.read_exact(&mut self.buffer[4..]).await?;

        let reply = Value::document(&self.buffer[HEADER_BYTES..]);
        match error_in(reply) {
            Some(error) => {
                let message = error.get("errmsg").and_then(Value::content).unwrap_or(b"a reply without a message");
                Err(String::from_utf8_lossy(message).into())
            }
            None => Ok(reply),
        }
    }

    async fn find(&mut self, command: Document, count: usize, value_bytes: usize) -> Result<()> {
        let reply = self.command(DATABASE, command).await?;
        let batch =
            reply.get("cursor").and_then(|cursor| cursor.get("firstBatch")).ok_or("a reply has no documents")?;

        let values = batch.fields().filter_map(|(_, record)| record.get("value")?.content());
        let found = values.filter(|value| value.len() == value_bytes).count();
        if found != count {
            return Err(format!("found {found} values instead of {count}").into());
        }
        Ok(())
    }

    async fn write_one(&mut self, command: Document) -> Result<()> {
        let concern = Document::new().text("w", "majority").flag("j");
        let reply = self.command(DATABASE, command.document("writeConcern", concern)).await?;
        if reply.get("n").and_then(Value::number) != Some(1.0) {
            return Err("a write has changed no document".into());
        }
        Ok(())
    }
}

/// Returns the part of a reply that has the message of its error.
fn error_in(reply: Value<'_>) -> Option<Value<'_>> {
    if reply.get("ok").and_then(Value::number) != Some(1.0) {
        return Some(reply);
    }
    if let Some(errors) = reply.get("writeErrors") {
        return errors.get("0");
    }
    reply.get("writeConcernError")
}

pub(super) fn record(key: &str, value: &[u8]) -> Document {
    Document::new().text("_id", key).binary("value", value)
}

pub(super) fn insert(records: impl IntoIterator<Item = Document>) -> Document {
    Document::new().text("insert", COLLECTION).array("documents", records)
}

/// Returns the command that a driver sends for a query with a limit.
fn find(filter: Document, limit: usize) -> Document {
    let query = Document::new().text("find", COLLECTION).document("filter", filter);
    let limited = query.integer("limit", limit as i32).flag("singleBatch");
    limited.document("readConcern", Document::new().text("level", "majority"))
}

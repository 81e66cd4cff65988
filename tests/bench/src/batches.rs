//! Stores many small values in batches, which is faster than a request for each.

use std::fmt::Write;
use std::net::SocketAddr;
use std::ops::Range;
use std::thread;

use rondo_ring::Random;

use crate::Result;
use crate::process::{request_with, wait};

const LINES: u64 = 1_000;
const SENDERS: u64 = 16;

/// Stores random letters under the first `keys` keys of `rondo bench`.
pub(crate) fn store(client: SocketAddr, bucket: &str, keys: u64, value_bytes: u64) -> Result<()> {
    store_values(client, bucket, keys, |key| {
        let mut random = Random::new(key);
        let text: String = (0..value_bytes).map(|_| char::from(b'a' + random.below(26) as u8)).collect();
        format!(r#""text":"{text}""#)
    })
}

/// `value` returns the member of a line that has the value of a key.
pub(crate) fn store_values(
    client: SocketAddr,
    bucket: &str,
    keys: u64,
    value: impl Fn(u64) -> String + Sync,
) -> Result<()> {
    store_lines(&[client], keys, LINES, |key| format!(r#""bucket":"{bucket}","key":"{key:016}",{}"#, value(key)))
}

/// Sends `count` puts to the nodes in turn, in batches of `lines`. `members` returns the members of a line, other than `op`.
pub(crate) fn store_lines(
    clients: &[SocketAddr],
    count: u64,
    lines: u64,
    members: impl Fn(u64) -> String + Sync,
) -> Result<()> {
    let members = &members;
    let send = move |sender: u64| {
        let client = clients[sender as usize % clients.len()];
        let mut firsts = (sender * lines..count).step_by((SENDERS * lines) as usize);
        firsts.try_for_each(|first| store_one(client, first..count.min(first + lines), members))
    };
    thread::scope(|scope| {
        let senders: Vec<_> = (0..SENDERS).map(|sender| scope.spawn(move || send(sender))).collect();
        senders.into_iter().try_for_each(|sender| sender.join().map_err(|_| "a thread that stores has panicked")?)
    })
}

/// Repeats the batch until all of its lines succeed.
fn store_one(client: SocketAddr, keys: Range<u64>, members: impl Fn(u64) -> String) -> Result<()> {
    let mut body = String::new();
    for key in keys {
        writeln!(body, r#"{{"op":"put",{}}}"#, members(key))?;
    }
    let send = || request_with(client, "POST /v1/batch HTTP/1.0\r\nContent-Type: application/x-ndjson", &body);
    let is_stored = |answer: String| answer.matches(r#""status":204"#).count() == body.lines().count();
    wait(|| send().is_some_and(is_stored), "a batch is not stored").map(drop)
}

//! Everything that reads bytes from outside: from clients, from other nodes, and from disks (tests/README.md#fuzzing).
//!
//! Each target is a function that takes any bytes and panics if a rule is broken:
//!
//! - **Z1** No input makes a decoder panic. None makes it take long, or allocate much more than the input has.
//! - **Z2** A decoder reads back what its encoder writes.
//! - **Z3** What a decoder accepts, it accepts again after it was encoded, with the same meaning.
//!
//! A checksum or an authentication would refuse nearly every input. So the targets put it right first, as the format
//! documents it. They also pass decoded values on to the code that works with them.
//!
//! `tests/fuzz` runs the targets with libFuzzer. The tests of this crate run them with the same corpus.

#![allow(clippy::expect_used, reason = "a panic is a finding")]

mod backup;
mod catalogue;
mod control;
mod engine;
mod http_body;
mod http_request;
mod http_stream;
mod json_patch;
mod machines;
mod membership;
mod memory;
mod objects;
mod peers;
mod registers;
mod repair;
mod samples;
mod stored_rows;
mod tokens;

pub use backup::{backup_manifest, backup_rows};
pub use control::control;
pub use engine::{log, table};
pub use http_body::http_body;
pub use http_request::{batch_line, http_request};
pub use http_stream::http_stream;
pub use json_patch::json_patch;
pub use membership::membership;
pub use objects::object;
pub use peers::{handshake, operation, peer_batch, reply};
pub use repair::repair;
pub use stored_rows::stored_rows;
pub use tokens::{context_token, cursor};

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the target, and of its corpus in `tests/fuzz/corpus`.
    pub name: &'static str,
    /// Panics if the bytes break a rule.
    pub check: fn(&[u8]),
    /// Returns valid inputs, which real encoders have made.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: [Target; 20] = [
    Target { name: "http_stream", check: http_stream, seeds: http_stream::seeds },
    Target { name: "http_request", check: http_request, seeds: http_request::seeds },
    Target { name: "http_body", check: http_body, seeds: http_body::seeds },
    Target { name: "batch_line", check: batch_line, seeds: http_request::line_seeds },
    Target { name: "json_patch", check: json_patch, seeds: json_patch::seeds },
    Target { name: "cursor", check: cursor, seeds: tokens::cursor_seeds },
    Target { name: "context_token", check: context_token, seeds: tokens::context_seeds },
    Target { name: "handshake", check: handshake, seeds: peers::handshake_seeds },
    Target { name: "peer_batch", check: peer_batch, seeds: peers::batch_seeds },
    Target { name: "operation", check: operation, seeds: peers::operation_seeds },
    Target { name: "reply", check: reply, seeds: peers::reply_seeds },
    Target { name: "control", check: control, seeds: control::seeds },
    Target { name: "membership", check: membership, seeds: membership::seeds },
    Target { name: "repair", check: repair, seeds: repair::seeds },
    Target { name: "backup_manifest", check: backup_manifest, seeds: backup::manifest_seeds },
    Target { name: "backup_rows", check: backup_rows, seeds: backup::rows_seeds },
    Target { name: "object", check: object, seeds: objects::seeds },
    Target { name: "stored_rows", check: stored_rows, seeds: stored_rows::seeds },
    Target { name: "table", check: table, seeds: engine::table_seeds },
    Target { name: "log", check: log, seeds: engine::log_seeds },
];

/// The largest allocation that an empty input may cause, in bytes.
const ALLOCATION_BYTES_MAX: usize = 4 << 20;
/// How much larger the largest allocation may be for each byte of the input.
const GROWTH_MAX: usize = 512;

/// Runs a target. Panics if the input breaks a rule.
pub fn run(check: fn(&[u8]), bytes: &[u8]) {
    let largest = memory::largest_allocation(|| check(bytes));
    let allowed = ALLOCATION_BYTES_MAX + GROWTH_MAX * bytes.len();
    assert!(largest <= allowed, "{largest} bytes are allocated at once for an input of {} bytes", bytes.len());
}

/// Checks Z3. `recode` decodes bytes, and encodes the result. It returns `None` if the bytes are refused.
fn check_recoding(bytes: &[u8], recode: impl Fn(&[u8]) -> Option<Vec<u8>>) {
    if let Some(encoded) = recode(bytes) {
        assert_eq!(recode(&encoded).as_ref(), Some(&encoded), "{bytes:x?} changes when it is encoded");
    }
}

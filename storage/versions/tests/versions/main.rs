//! Tests of versions and of the rules of a row.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod orders;
mod rows;
mod versions_busy_keys;
mod versions_context;
mod versions_document;
mod versions_envelope;
mod versions_history;
mod versions_json;
mod versions_json_patch;
mod versions_last_writer;
mod versions_overwrites;
mod versions_receipts;
mod versions_token;

//! Parses the lines of batches and transactions, and writes the lines of dumps. Nodes and the command line share this
//! code.
//!
//! A *line* is one operation in JSON, such as `{"op":"get","bucket":"fruit","key":"apple"}`. A dump consists of `put`
//! lines, so it can be loaded as a batch.
//!
//! - `src/framing.rs` splits the body of a request into lines.
//! - `src/batch.rs` parses a line. Start there.
//! - `src/dump.rs` writes a key and its versions as a line.
//!
//! This crate is separate from `rondo-api` because it needs the types of the storage, which no client should have to
//! build.

pub mod batch;
mod dump;
pub mod framing;

pub use dump::{JsonSpelling, content_type, dump_line, push_siblings, push_version, text_capacity};

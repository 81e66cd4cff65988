//! The lines of a [`batch`] as versions, and versions as the lines of a dump. Nodes and the command line share this code.
//!
//! It is apart from `rondo-api` because it needs the types of the storage, which no client should have to build.

pub mod batch;
mod dump;
pub mod framing;

pub use dump::{Spelling, content_type, dump_line, push_siblings, push_version, text_capacity};

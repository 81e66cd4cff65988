//! The parts of a request: path, parameters, headers and body.

pub(crate) mod aliases;
pub(crate) mod body;
pub(crate) mod conditions;
pub(crate) mod content_negotiation;
pub(crate) mod cursor;
pub(crate) mod digests;
pub(crate) mod field_conditions;
pub(crate) mod guesses;
pub(crate) mod json_body;
pub(crate) mod metadata;
pub(crate) mod min_version;
pub(crate) mod params;
pub(crate) mod path;
pub(crate) mod query;
pub(crate) mod range;
pub(crate) mod rare_headers;
pub(crate) mod read_conditions;
pub(crate) mod representation_headers;
pub(crate) mod restoring;
pub(crate) mod retry;
pub(crate) mod unmodified_since;
pub(crate) mod write_headers;

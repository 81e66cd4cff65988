//! Parses and checks the parts of a request, for the router and the handlers.
//!
//! A part that is invalid becomes a [`Problem`](crate::problem::Problem) that names it. None is ignored (Y2).
//!
//! - The URI: `path`, `query`, and the `cursor` of a listing. `guesses` has advice for URIs that are refused.
//! - Options such as R and W: `params`. `aliases` translates other spellings of their headers.
//! - Conditions: `conditions`, `read_conditions`, `field_conditions` and `unmodified_since`.
//! - The body: `body`, `json_body`, `digests`, and the `metadata` that is stored with a value.
//! - Headers that the router deals with: `rare_headers`, `write_headers`, `min_version` and `restoring`.
//! - The form of the response: `content_negotiation`, `range` and `representation_headers`.
//! - `retry` retries the steps of a long request.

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

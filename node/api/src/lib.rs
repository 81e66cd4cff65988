//! The types of Rondo's HTTP API, shared by the nodes that write the responses and the clients that read them.
//! `docs/reference/api.md` describes the routes.
//!
//! Most files hold the types of one route or topic. Start with [`Cluster`], a typical response, and [`Problem`], the
//! body of every error. The types are JSON, except for the pages of a [`backup`] and the [`reports`] that nodes send
//! each other, which are encoded with postcard. Two parts contain logic: [`json`] reads untrusted JSON within limits,
//! and [`ValueForm`] writes a stored value into JSON.
//!
//! Two rules apply to all types:
//!
//! - The schemas of `/openapi.json` are derived from the types that derive `JsonSchema`. Their doc comments become the
//!   descriptions, so a change to such a comment changes that document.
//! - States are strings, not enums, because a newer node may report a state that this release does not know.

pub mod admin;
pub mod backup;
pub mod buckets;
mod checks;
mod cluster;
pub mod conversions;
pub mod defaults;
mod fields;
mod hints;
pub mod indexes;
pub mod json;
pub mod listing;
pub mod metadata;
pub mod nodes;
mod problem;
mod readiness;
mod regions;
mod repair;
pub mod reports;
mod ring;
pub mod schema;
mod staleness;
mod tokens;
pub mod transaction;
pub mod transfers;
mod value;
pub mod versions;
pub mod workers;

pub use checks::{Advice, Check};
pub use cluster::{Behind, Cluster, Disk, Drained, Member, Partitions, Upgrade};
pub use fields::{ABSENT_ETAG, DEFAULT_TYPE, push, rfc3339, timestamp};
pub use hints::{HintTarget, HintTotal, Hints};
pub use problem::Problem;
pub use readiness::Readiness;
pub use regions::Region;
pub use repair::{Repair, Scrub, SyncPeer};
pub use ring::{KeyPlacement, Node, Ring};
pub use rondo_text::is_json;
pub use staleness::{AgeProbability, Quantiles, QuorumWait, Staleness, StalenessEstimate, TooFewSamples};
pub use tokens::{AccessToken, AccessTokens, NewAccessToken};
pub use value::{HeaderText, ValueForm};

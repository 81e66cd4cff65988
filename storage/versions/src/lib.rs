//! The versions of a key, and the rules by which writes and merges change them.
//!
//! Each replica stores one [`Object`] for a key. It holds the key's concurrent versions ([`Sibling`]), and a
//! [`CausalContext`] with all the writes that the replica has seen. Each write has a unique id, its [`Dot`]. If the
//! context covers a dot and no sibling has it, that version has been replaced. This scheme is known as dotted version
//! vectors with server-side dots (Preguiça, Baquero, Almeida, Fonte, Gonçalves: "Dotted Version Vectors", 2010; Almeida
//! et al.: "Scalable and Accurate Causality Tracking", DAIS 2014).
//!
//! The crate does no I/O. The store reads a row, calls a function in [`row`], and writes the result.
//!
//! # Where to start
//! - `src/object.rs` has the two basic operations, [`Object::update`] and [`Object::merge`].
//! - `src/row.rs` has the rules for a client's write, `src/row/merge.rs` for a merge, `src/row/retry.rs` for a
//!   retry, and `src/row/register.rs` for a linearizable request. They are pure functions.
//! - `src/receipts.rs` explains how a row remembers the requests that wrote it.
//! - `src/document/draft.rs` applies an edit to a document.
//! - `src/intent.rs` is what a transaction leaves in a row. `src/row/register/intents.rs` applies or removes it.
//! - `src/index/search.rs` turns an index query into ranges, and checks each hit.
//!
//! # Invariants
//! Each is covered by a test. V10 to V16 are about retries, and are listed in [`receipts`] and its submodules.
//! - **V1** `merge` is commutative, associative and idempotent. If writes have replaced each other in a cycle, the
//!   order of merges can decide which of them stays, but replicas still converge.
//! - **V2** `update` adds exactly one dot. It removes the siblings that the client's context covers, their duplicates
//!   (other versions stored by the same request) and all tombstones, and nothing else.
//! - **V3** A value disappears only after a write whose context covers its dot or the dot of a duplicate: no false
//!   replacement.
//! - **V4** Two siblings are concurrent. A write replaces every version that its client has seen: no false sibling.
//! - **V5** Equal states have equal bytes on every replica, so digests can be compared.
//! - **V6** The context in the response to a write never covers a sibling that the client has not seen, nor what such a
//!   sibling has replaced.
//! - **V7** The version shown by a last-writer-wins bucket depends only on the set of siblings, including tombstones
//!   and expired versions. It does not depend on the order of merges.
//! - **V8** When plain overwrites race each other, readers get only the latest. An overwrite never hides another kind
//!   of write, nor an overwrite that was acknowledged by a majority of another site.
//! - **V9** Setting a new TTL creates no new version. So a write that replaces the version does so whatever its TTL is.
//! - **V17** A conditional restore ranks below a write that races it, in case two replicas have each accepted one of
//!   them. In a document this decides between the values of a field; a JSON object still wins against any other value.

mod change;
mod condition;
pub mod conflict;
pub mod context;
pub mod document;
pub mod dot;
pub mod envelope;
pub mod etag;
pub mod generation;
pub mod index;
pub mod intent;
pub mod key;
mod object;
pub mod receipts;
pub mod register;
pub mod row;
mod sibling;
mod size;
mod stable;
pub mod token;
mod ttl;
mod wire;

pub use change::{Attempt, BlindPut, Change, MergeOutcome, ReadFindings, Updated};
pub use condition::Condition;
pub use conflict::Conflict;
pub use context::CausalContext;
pub use dot::{ActorId, Dot};
pub use envelope::EnvelopeError;
pub use etag::{ETag, ETagError};
pub use generation::Generation;
pub use key::Key;
pub use object::{ConcurrentDots, ConcurrentValues, Object};
pub use receipts::{BatchProgress, Citations, LinePosition, Receipt, Receipts, Series};
pub use register::{PastWrite, Round};
pub use sibling::{Metadata, Sibling};
pub use size::{COUNTED_SIBLINGS_BYTES, LARGE_ROW_BYTES, counted_siblings_bytes, siblings_bytes_max};
pub use stable::StableContext;
pub use token::{ContextTokens, TokenError};
pub use ttl::{Expiration, Ttl, TtlError};

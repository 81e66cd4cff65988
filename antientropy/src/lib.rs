//! Background repair: replicas become equal without client traffic.
//!
//! - [`handoff`] delivers hints to the nodes that they are kept for.
//! - [`round`] is an exchange in which two nodes that share keys compare their Merkle trees, and send each other what
//!   differs (Dynamo, section 4.7). [`answer`] is the other side of it. [`schedule`] starts an exchange between every
//!   two such nodes again and again, and [`throttle`] throttles it while clients have to wait.
//! - [`refill`] applies to a node whose disk may lack writes that it acknowledged (restored, quarantined, an old copy).
//!   It needs a complete round with every other replica before its reads count again.
//! - [`transfer`] copies partitions to their new replicas, and removes them from nodes that own them no longer.
//! - [`stability`] finds out what every replica of a partition has seen, so that deleted and expired objects can go.
//! - [`backlog`] decides from hints and rounds which replicas are behind.
//! - [`scrub`] schedules reading the whole disk, which finds damage in rows that no client reads.
//!
//! The invariants:
//!
//! - **A1** A partition is trusted again only after a complete round with every other node that may own keys of it. While a
//!   later region is away, it is trusted for the buckets whose replicas have all had their round.
//! - **A2** Data that arrives is merged. Nothing is removed, except partitions that this node does not own (A7, A9).
//! - **A3** Everything is bounded. A round has one outstanding question, and its answer is at most half a mebibyte and
//!   one object more. A pair of nodes has one exchange at a time, and a refill has a few rounds beside it. A partition
//!   that changes hands has one outstanding question, and one page that is being merged. Its pages may be four times as large.
//! - **A4** Nothing is sent for a difference that does not last: a write in progress causes no repair.
//! - **A5** A value is sent only to a node that lacks it; versions are compared first.
//! - **A6** A tree that is not complete is not compared, and neither is a partition that is not trusted.
//! - **A7** A new replica begins with nothing, and then keeps what it acknowledges. It removes what it holds of a
//!   partition before it installs the topology in which it begins to receive it, and never after that.
//! - **A8** A copy is complete when the receiver has, durably, everything that each source held after the source had
//!   installed the topology in which the copy began. If sources of a later region do not answer, the receiver distrusts the
//!   partition instead, durably, and the copy is complete once it is trusted for the buckets without replicas there.
//! - **A9** A node removes a partition that it owns no longer only after a replica has acknowledged all that it lacked.
//! - **A10** A refusal, or what cannot be read, never counts as "nothing". A row that a node has seen and does not show
//!   counts as deleted, so the other replicas would remove their copies.
//! - **A11** A round that has moved a costly page in vain waits for as long as its rows keep arriving in another way.

pub mod answer;
pub mod backlog;
mod compare;
pub mod handoff;
mod listing;
pub mod message;
mod options;
mod question;
mod reconcile;
pub mod refill;
pub mod round;
pub mod schedule;
pub mod scrub;
pub mod stability;
pub mod throttle;
pub mod transfer;

pub use backlog::{Backlog, Backlogs};
pub use compare::{Configuration, Pair, Roots};
pub use handoff::Handoff;
pub use message::{OldestHint, OldestHintAge};
pub use options::{AntiEntropyOptions, OptionError};
pub use question::{Answer, Group, Question, RowPage, Span, ValueRequest};
pub use refill::Refill;
pub use round::{PairState, Round, RoundOutcome};
pub use schedule::{PeerSyncStatus, Schedule};
pub use scrub::Scrub;
pub use stability::{Delay, Stability};
pub use throttle::Throttle;
pub use transfer::Transfers;

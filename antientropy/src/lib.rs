//! Background repair, which makes the replicas of a key equal without any client traffic.
//!
//! The modules are state machines without network access or timers. Their *drivers* in `node/server/src/background`
//! pass in events and the time, and carry out the actions that come back. Start reading at [`round`].
//!
//! - [`round`] compares the Merkle trees of two nodes that share keys, and repairs what differs (Dynamo, section 4.7).
//!   The node that starts a round sends [`AntiEntropyRequest`]s, and the other node responds with [`responder`].
//! - [`schedule`] starts regular rounds between every two such nodes, and [`throttle`] slows them down while client
//!   requests are slow.
//! - [`handoff`] delivers hints to the nodes that they are kept for.
//! - [`refill`] restores a node whose disk may lack writes that it acknowledged, for example after a restore or after
//!   damage. The affected partitions are *untrusted* until then, which means that their reads do not count.
//! - [`transfer`] copies partitions to their new replicas, and removes them from their former replicas.
//! - [`stability`] finds out what every replica of a partition has seen, so that deleted and expired objects can be
//!   reaped.
//! - [`backlog`] decides from hints and rounds which replicas are behind.
//! - [`scrub`] schedules reading the whole disk, which finds damage in rows that no client reads.
//!
//! # Invariants
//!
//! A *complete round* gives a node everything that its peer had when the round began. A *page* is the batch of rows in
//! one message. When a partition is copied, the *receiver* gets it from its *sources*.
//!
//! A bucket is stored on the first N nodes of a partition's replica list. If that list has three nodes in Europe and
//! then two in Asia, Asia is the *later* region, and buckets with an N of up to 3 have no replicas there. A1 and A8
//! keep an outage of Asia from holding up those buckets.
//!
//! - **A1** A partition is trusted again only after a complete round with every other node that may own keys of it.
//!   While a later region is unreachable, it is trusted for the buckets whose replicas have all had their round.
//! - **A2** Data that arrives is merged. Nothing is removed, except partitions that this node does not own (A7, A9).
//! - **A3** Everything is bounded. A round has one outstanding request, and the response is at most half a mebibyte
//!   plus one object. A pair of nodes runs one scheduled round at a time, and a refill runs a few more. A partition
//!   that is being transferred has one outstanding request, and one page that is being merged. Its pages may be four
//!   times as large.
//! - **A4** Nothing is sent for a difference that does not last, so a write in progress causes no repair.
//! - **A5** Versions are compared first, so a value is sent only to a node that lacks it.
//! - **A6** A partition is not compared while its tree is incomplete, or while it is untrusted.
//! - **A7** A new replica begins with nothing, and then keeps what it acknowledges. It removes any leftover rows of a
//!   partition before it installs the topology in which it begins to receive the partition, and never afterwards.
//! - **A8** A copy is complete when the receiver has durably stored everything that each source held after the source
//!   had installed the topology in which the copy began. If sources in a later region do not respond, the receiver
//!   durably marks the partition as untrusted instead, which leaves the rest to a refill. The copy is then complete
//!   once the partition is trusted for the buckets that have no replicas in that region.
//! - **A9** A node removes a partition that it no longer owns only after a replica has acknowledged all the rows that
//!   the replica lacked.
//! - **A10** A node that refuses a request, or cannot read a row, never appears to lack that row. Its peer would
//!   conclude that the row was deleted and reaped, and would remove its own copy.
//! - **A11** If a round has moved a large page slowly, only to find that the receiver already had its rows, another
//!   round is probably moving the same rows. The first round then waits for as long as those rows keep arriving.

pub mod backlog;
mod compare;
pub mod handoff;
mod listing;
pub mod message;
mod options;
mod reconcile;
pub mod refill;
mod request;
pub mod responder;
pub mod round;
pub mod schedule;
pub mod scrub;
pub mod stability;
pub mod throttle;
pub mod transfer;

pub use backlog::{Backlog, Backlogs};
pub use compare::{Configuration, ReplicaPair, Roots};
pub use handoff::Handoff;
pub use message::{OldestHint, OldestHintAge};
pub use options::{AntiEntropyOptions, OptionError};
pub use refill::Refill;
pub use request::{AntiEntropyRequest, AntiEntropyResponse, DigestRequest, LeafSpan, RowPage, ValueRequest};
pub use round::{PairState, RepairRound, RoundOutcome};
pub use schedule::{PeerSyncStatus, Schedule};
pub use scrub::Scrub;
pub use stability::{ReapingDelay, Stability};
pub use throttle::Throttle;
pub use transfer::Transfers;

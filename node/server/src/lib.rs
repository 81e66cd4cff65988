//! A Rondo node without its HTTP server.
//!
//! Rondo's protocols are state machines that do no I/O, in the crates `coordinator`, `antientropy` and `gossip`. This
//! crate runs them: it passes them messages and the time, and carries out their actions on the store and the network.
//! Code that runs a state machine is called its *driver*. One worker thread per core drives the requests of clients and
//! of other nodes. One *control thread* does the background work, such as gossip and repair.
//!
//! # Where to start reading
//!
//! - [`Server`] (`lifecycle/start.rs`) is the node as the binary sees it: it starts, joins its cluster and stops.
//! - [`Service`] (`service.rs`) is what the HTTP server calls for each request.
//! - `request/drive.rs` coordinates a read or a write.
//!
//! # Layers
//!
//! Each module imports only `time`, `error`, `problem` and the modules listed before it. `tests/tests/tidy` checks
//! this.
//!
//! 1. `base`: panics, background tasks, the event history, and limits on memory and traffic.
//! 2. `catalogue`: the bucket properties and access tokens that are in force.
//! 3. `membership`: gossip, the decisions on topology and catalogue, and their files.
//! 4. `control`: how control messages are defined and framed, and sending them to other nodes.
//! 5. `request`: the work of a coordinator and of a replica, and watches.
//! 6. `background`: repairs, hints, transfers, backups, and surveys of buckets and regions.
//! 7. `observe`: metrics, reports and health checks.
//! 8. `service`: the entry points for the HTTP server and for other nodes.
//! 9. `lifecycle`: the assembly of a node, its start, and joining a cluster.
//!
//! # Code map
//!
//! Paths are relative to `src/`.
//!
//! - Reads and writes: `request/drive.rs` coordinates, and `request/replica.rs` serves other coordinators. Both use
//!   `request/local_store.rs`, which passes any operation that would wait for the disk to `request/disk.rs`.
//! - Linearizable requests: `request/register.rs` and `request/transaction.rs`. Each of them runs inside the loop in
//!   `request/transaction/resolving.rs`, which resolves the intents of transactions that are in its way.
//!   `background/intents.rs` resolves the intents that no request comes across.
//! - Listings: `request/list.rs` and `request/pages.rs`. Like batches and transactions, they limit their memory with
//!   `base/budget.rs`.
//! - Watches: `request/watch.rs` polls each member's log of recent writes (`request/watch/log.rs`), and
//!   `request/watch/keys.rs` removes duplicates. `request/watch/feed/reading.rs` reads the change feed, and
//!   `catalogue/gaps.rs` decides where the feed has gaps.
//! - Repair: `background/anti_entropy.rs` compares and repairs replicas. `background/maintenance.rs` looks after free
//!   space, damage and Merkle trees.
//! - Membership: `membership/member.rs` drives gossip. A change is requested in `membership/changes.rs`, decided in
//!   `membership/topology.rs` and installed by `membership/install.rs`. `background/transfers.rs` then moves the data,
//!   and `observe/forecast.rs` estimates beforehand whether that data fits.
//! - Buckets: `service/bucket_change.rs` builds the edits, `membership/catalogue.rs` stores the decisions, and
//!   `catalogue/buckets.rs` puts them into force. Below cluster version 7, `membership/registry.rs` gossips the edits
//!   instead. `service/conversion.rs` converts a bucket that already has data to another kind.
//! - Backups: in `background/backup/`, `survey.rs` lets replicas catch up, `source.rs` serves the rows, `snapshot.rs`
//!   covers transactions, and `job.rs` runs a node's own backup.
//! - Node health: `membership/health.rs` drives the monitor that detects slow and sick nodes, and publishes its
//!   verdict.
//! - Status: `observe/overview.rs` collects each member's report, and `observe/health.rs` derives the cluster's health
//!   from them. `problem.rs` lists what can be wrong, and `problem/sentence.rs` and `problem/remedy.rs` have the text
//!   for operators. `background/usage.rs` counts bucket contents on demand.
//! - Stopping: `service/stopping.rs` lets members take turns to stop, `observe/health/stopping.rs` decides whether the
//!   cluster can spare a member, and `background/handover.rs` copies the writes that only this member may have.
//! - Startup: `lifecycle/start.rs` opens the store, `lifecycle/join.rs` finds the cluster, `lifecycle/disk_records.rs`
//!   detects a stale disk, and `lifecycle/rebuild.rs` delays readiness until the node has its data.

mod background;
mod base;
mod catalogue;
mod control;
mod error;
mod lifecycle;
mod membership;
mod observe;
mod problem;
mod request;
mod service;
mod time;

pub use rondo_antientropy::transfer::{PartitionProgress, Progress, TransferObstacle};

pub use background::anti_entropy::{AntiEntropy, ClientLatencies, RepairStatus};
pub use background::backup::{BackupError, BackupJob, BackupJobError, Backups};
pub use background::late_writes::LATE_WRITES_BUCKET;
pub use background::scrub::{ScrubStatus, Scrubber};
pub use background::stability::{ReapingStatus, StabilityDriver};
pub use background::usage::{BucketUsage, ClusterUsage, QuotaUse, Quotas, UsageCounter};
pub use base::aside::aside;
pub use base::budget::{MemoryBudget, Reservation};
pub use base::events::{Event, EventKind, EventLog};
pub use base::memory;
pub use base::panics;
pub use base::rate_limit::RateLimits;
pub use base::recent_size::RecentSize;
pub use base::workers::BackgroundWorkers;
pub use catalogue::access::{Grant, InFlight, RequestSender, Scope, TokenRefused};
pub use catalogue::buckets::Buckets;
pub use catalogue::defaults::Defaults;
pub use catalogue::error::BucketError;
pub use catalogue::quorums::Quorums;
pub use error::{JoinRefusal, ServerError};
pub use lifecycle::descriptors;
pub use lifecycle::fork::fork;
pub use lifecycle::premises::HostResources;
pub use lifecycle::start::{MembershipEnd, Ports, Server};
pub use membership::refusals::ChangeError;
pub use membership::{UpgradeCommand, UpgradeError};
pub use observe::audit::{AuditEntry, AuditFileKind};
pub use observe::forecast::{Growth, ProposedMove, Resize, SpaceCheck};
pub use observe::health;
pub use observe::overview::{ClientRequests, Overview};
pub use observe::staleness::{AGES_MS, Estimate, SAMPLES_MIN, StalenessReport};
pub use problem::{
    Absence, Audience, BucketSet, Certificate, DoesNotFit, MissingSpace, MoveBlocker, NewNodes, Problem,
    ReplicaCapacity, Shortage, Subject, WayOut,
};
pub use request::steps::Answered;
pub use request::transaction::{ReadyTransaction, TransactionStatus, Transactions};
pub use request::watch::{
    CATCH_UP_BYTES, KeyStates, MissedChanges, SentEvents, Subscription, WatchEvent, WatchPosition, WatchRefused,
    Watches,
};
pub use service::admin::{Admin, MemberTransfers, MovePlan};
pub use service::bucket_change::{BucketRequest, ChangedBucket};
pub use service::conversion::Cancellation;
pub use service::deletes::RangeDelete;
pub use service::{Access, Copies, Readiness, Service, StopOutlook};

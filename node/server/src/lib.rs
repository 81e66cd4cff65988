//! A node without its HTTP server. One worker thread per core drives the state machines. One control thread does the
//! background work.

mod background;
mod catalogue;
mod control;
mod error;
mod lifecycle;
mod membership;
mod observe;
mod request;
mod service;
mod time;

pub use rondo_antientropy::Delay;
pub use rondo_antientropy::transfer::{Obstacle, PartitionProgress, Progress};

pub use background::anti_entropy::{AntiEntropy, ClientLatencies, RepairStatus};
pub use background::backup::{BackupError, BackupJob, BackupJobError, Backups};
pub use background::scrub::{ScrubStatus, Scrubber};
pub use background::stability::{ReapingStatus, StabilityDriver};
pub use background::workers::Workers;
pub use catalogue::access::{Grant, InFlight, Scope, Sender, TokenRefused};
pub use catalogue::bucket_change::{BucketError, BucketRequest, ChangedBucket};
pub use catalogue::buckets::Buckets;
pub use catalogue::defaults::Defaults;
pub use catalogue::late_writes::LATE_WRITES_BUCKET;
pub use catalogue::quorums::Quorums;
pub use control::JoinRefusal;
pub use error::ServerError;
pub use lifecycle::descriptors;
pub use lifecycle::fork::fork;
pub use lifecycle::memory;
pub use lifecycle::panics;
pub use lifecycle::premises::Premises;
pub use lifecycle::start::{MembershipEnd, Ports, Server};
pub use membership::admin::{Admin, ChangeError, MemberTransfers, MovePlan};
pub use membership::{UpgradeCommand, UpgradeError};
pub use observe::audit::AuditEntry;
pub use observe::events::{Event, EventKind, EventLog};
pub use observe::overview::{ClientRequests, Overview};
pub use observe::regions::KnownData;
pub use observe::staleness::{AGES_MS, Estimate, Report, SAMPLES_MIN};
pub use observe::usage::{BucketUsage, ClusterUsage, UsageCounter};
pub use request::aside::aside;
pub use request::rate_limit::RateLimits;
pub use request::recent_size::RecentSize;
pub use request::steps::Answered;
pub use request::transaction::{TransactionStatus, Transactions};
pub use request::watch::{
    CATCH_UP_BYTES, KeyStates, Missed, Place, Sent, Subscription, WatchEvent, WatchRefused, Watches,
};
pub use service::{Access, Readiness, Service};

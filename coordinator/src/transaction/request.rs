//! What a client asks of a transaction, and what it gets.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use rondo_ring::ClusterVersion;
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Attempt, Change, Operation};

use super::{Entry, Kind};
use crate::Now;
use crate::answer::{Failure, Outcome, ReadAnswer, WriteAnswer};

/// The maximum number of lines.
pub const LINES_MAX: usize = rondo_storage::versions::intent::KEYS_MAX;
/// The maximum size of the values of all lines together, in bytes.
pub const VALUE_BYTES_MAX: usize = 4 << 20;
/// The maximum size of the values that the lines read, in bytes.
pub const READ_BYTES_MAX: usize = 32 << 20;

/// What a transaction does with one key.
#[derive(Clone, Debug)]
pub struct Line {
    /// The key, in a linearizable bucket.
    pub key: Key,
    /// A write, an addition or a check. Or a read, if all lines are. The transaction sets the write id and the attempt.
    pub operation: Operation,
}

/// A client's transaction.
#[derive(Clone, Debug)]
pub struct TransactionRequest {
    /// Each key appears once.
    pub lines: Vec<Line>,
    /// The [write id](rondo_storage::versions::Metadata::write_id). One that the client has chosen covers all lines.
    pub id: NonZeroU64,
    /// What the client says about earlier attempts.
    pub attempt: Attempt,
    /// The time by which the client is answered.
    pub deadline: Now,
}

/// The results of a transaction, in the order of its lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionAnswer {
    /// All lines hold, and have taken effect. `None` for a check, and for a key that has forgotten the receipt of its write.
    Written(Vec<Option<WriteAnswer>>),
    /// Like `Written`, but an earlier attempt of the client has committed.
    Replayed(Vec<Option<WriteAnswer>>),
    /// What the keys held at one instant.
    Read {
        /// The registers.
        reads: Vec<ReadAnswer>,
        /// That instant in µs since 1970. It decides which values had expired.
        now_us: u64,
    },
}

/// Why a transaction has failed.
#[derive(Clone, Debug, PartialEq)]
pub struct TransactionFailure {
    /// The line that has caused it, counted from 0.
    pub line: Option<usize>,
    /// What was wrong.
    pub cause: Cause,
    /// Whether the transaction may have taken effect. An outcome inside the cause is only that of one step.
    pub outcome: Outcome,
}

/// The cause of a [`TransactionFailure`].
#[derive(Clone, Debug, PartialEq)]
pub enum Cause {
    /// The line was refused, or the replicas of its key have failed.
    Key(Failure),
    /// There are no lines.
    NoLines,
    /// There are more than [`LINES_MAX`].
    TooManyLines,
    /// The values are larger than [`VALUE_BYTES_MAX`].
    TooLarge,
    /// The values of the keys are larger than [`READ_BYTES_MAX`].
    ReadsTooLarge,
    /// An earlier line has the same key.
    DuplicateKey,
    /// Some lines are reads, and others are not.
    MixedReads,
    /// The bucket is not linearizable.
    Eventual,
    /// The upgrade of the cluster is not finished.
    TooEarly,
    /// The deadline has passed while the transaction waited for others.
    Contended,
    /// The node's memory budget had no room for the values in time.
    OverBudget,
}

impl TransactionFailure {
    /// The failure of a transaction that has changed nothing.
    pub fn not_applied(line: Option<usize>, cause: Cause) -> Self {
        Self { line, cause, outcome: Outcome::NotApplied }
    }
}

impl Line {
    /// Whether it only reads its key.
    pub fn reads(&self) -> bool {
        !self.operation.writes()
    }
}

impl Kind {
    /// Tells for each line whether it lays an intent in the first attempt.
    fn locks(self, cluster_version: ClusterVersion) -> impl Fn(&Line) -> bool {
        move |line| match (self, &line.operation) {
            (Self::Reads | Self::Checks, _) => false,
            // Earlier releases let reads pass every undecided intent (N12).
            (Self::Writes, Operation::Check(_)) => cluster_version < ClusterVersion::OPTIMISTIC_CHECKS,
            (Self::Writes, _) => true,
        }
    }
}

impl TransactionRequest {
    /// Refuses a request that exceeds a limit, or whose lines do not go together.
    #[allow(clippy::result_large_err, reason = "a transaction fails only once")]
    pub fn check(&self) -> Result<(), TransactionFailure> {
        let first = self.lines.first().ok_or(TransactionFailure::not_applied(None, Cause::NoLines))?;
        let (mut keys, mut bytes) = (BTreeSet::new(), 0);
        for (place, line) in self.lines.iter().enumerate() {
            bytes += line.operation.change().map_or(0, Change::value_bytes);
            let cause = match () {
                () if place >= LINES_MAX => Cause::TooManyLines,
                () if bytes > VALUE_BYTES_MAX => Cause::TooLarge,
                () if !keys.insert(&line.key) => Cause::DuplicateKey,
                () if line.reads() != first.reads() => Cause::MixedReads,
                () => continue,
            };
            return Err(TransactionFailure::not_applied(Some(place), cause));
        }
        Ok(())
    }

    /// The keys that the first attempt locks.
    pub fn locked_keys(&self, cluster_version: ClusterVersion) -> Vec<Key> {
        let locks = self.kind().locks(cluster_version);
        self.lines.iter().filter(|line| locks(line)).map(|line| line.key.clone()).collect()
    }

    /// Whether it has a line that changes its key.
    pub fn writes(&self) -> bool {
        self.kind() == Kind::Writes
    }

    pub(super) fn kind(&self) -> Kind {
        if self.lines.iter().all(Line::reads) {
            return Kind::Reads;
        }
        let only_checks = self.lines.iter().all(|line| matches!(line.operation, Operation::Check(_)));
        if only_checks { Kind::Checks } else { Kind::Writes }
    }

    /// Returns the write id, and the lines in the order in which every transaction takes its keys.
    pub(super) fn into_entries(self, cluster_version: ClusterVersion) -> (u64, Vec<Entry>) {
        // What writes nothing leaves no receipt, and may be repeated at any time. So no receipt may stop it either.
        let (id, attempt) = match self.kind() {
            Kind::Writes => (self.id.get(), self.attempt.clone()),
            Kind::Reads | Kind::Checks => ((self.id.get() >> 1).max(1), Attempt::default()),
        };
        let locks = self.kind().locks(cluster_version);
        let entry = |(place, line): (usize, Line)| {
            let (locks, Line { key, operation }) = (locks(&line), line);
            let mut operation = if operation.writes() { operation } else { Operation::check(None) };
            let change = operation.change_mut().expect("invariant: a line is a write, an addition or a check");
            change.metadata.write_id = id;
            change.attempt = Attempt { guards_ttl: change.attempt.guards_ttl, ..attempt.clone() };

            // If a power cut took an intent from a majority, half of the transaction would remain.
            change.durability = Durability::Fsync;

            Entry {
                line: place,
                key,
                operation,
                locks,
                held: None,
                is_in_doubt: false,
                observation: None,
                written: None,
            }
        };
        let mut entries = Vec::from_iter(self.lines.into_iter().enumerate().map(entry));
        entries.sort_by_key(|entry| entry.key.name());
        (id, entries)
    }
}

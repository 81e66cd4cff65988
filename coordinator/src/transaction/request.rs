//! A client's request for a transaction, its limits, and the possible responses.
//!
//! A request is a list of *lines*, each of which is one operation on one key. A *check* is a line that only has a
//! condition. For example, a transfer has the writes "add -10 to `ann`" and "add 10 to `bob`", and the check "`rates`
//! still has this ETag". A request is of one of three kinds (`TransactionKind`):
//!
//! | kind | lines | keys locked at first |
//! |---|---|---|
//! | `Reads` | only reads | none |
//! | `Checks` | only checks | none |
//! | `Writes` | writes, and perhaps checks | those of the writes: `ann` and `bob` |
//!
//! A write locks its key with an *intent*, which also holds the key's new version. Reads and checks are optimistic:
//! their keys are read twice, to see that they have not changed. If the keys keep changing, the coordinator starts over
//! and locks them too.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use rondo_ring::ClusterVersion;
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Attempt, Change, Operation};

use super::{Entry, TransactionKind};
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
    /// A write, an addition to a counter, or a check. A line can be a read only if all lines are reads. The transaction
    /// sets the write id and the attempt.
    pub operation: Operation,
}

/// A client's transaction.
#[derive(Clone, Debug)]
pub struct TransactionRequest {
    /// Each key appears once.
    pub lines: Vec<Line>,
    /// The [write id](rondo_storage::versions::Metadata::write_id). It is the same for all lines, and comes from the
    /// client's idempotency key if there is one.
    pub id: NonZeroU64,
    /// What the client says about its earlier attempts, if it is retrying the whole request.
    pub attempt: Attempt,
    /// The time by which the client is answered.
    pub deadline: Now,
}

/// The results of a transaction, in the order of its lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionAnswer {
    /// All conditions were met, and the writes have taken effect. A result is `None` for a check, and for a key that
    /// has discarded the receipt of its write.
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
    /// The line that has caused the failure, counted from 0.
    pub line: Option<usize>,
    /// What was wrong.
    pub cause: Cause,
    /// Whether the transaction may have taken effect. An outcome inside the cause concerns only one call.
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
    /// Whether the line is a read. A check is not: `Operation::writes` counts it as a write.
    pub fn reads(&self) -> bool {
        !self.operation.writes()
    }
}

impl TransactionKind {
    /// Whether this line locks its key with an intent from the beginning, before the coordinator has had to start over.
    fn locks_at_first(self, line: &Line, cluster_version: ClusterVersion) -> bool {
        match (self, &line.operation) {
            (Self::Reads | Self::Checks, _) => false,
            // Checks lock their keys while a member may run a release before 0.5.0, which would allow this (N12):
            //
            // 1. The transfer validates its check of `rates`, and counts as happening then. It commits later.
            // 2. In between, a client changes `rates`. That puts the client after the transfer.
            // 3. The client reads `ann`, which has the intent. An old release returns the old value, which puts the
            //    client before the transfer. Later releases wait for the decision.
            (Self::Writes, Operation::Check(_)) => cluster_version < ClusterVersion::OPTIMISTIC_CHECKS,
            (Self::Writes, _) => true,
        }
    }
}

impl TransactionRequest {
    /// Refuses a request that exceeds a limit, or whose lines do not go together.
    #[allow(clippy::result_large_err, reason = "a transaction fails only once")]
    pub fn check(&self) -> Result<(), TransactionFailure> {
        let Some(first) = self.lines.first() else {
            return Err(TransactionFailure::not_applied(None, Cause::NoLines));
        };

        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        for (number, line) in self.lines.iter().enumerate() {
            let refuse = |cause| Err(TransactionFailure::not_applied(Some(number), cause));
            if number >= LINES_MAX {
                return refuse(Cause::TooManyLines);
            }

            bytes += line.operation.change().map_or(0, Change::value_bytes);
            if bytes > VALUE_BYTES_MAX {
                return refuse(Cause::TooLarge);
            }

            let is_new_key = keys.insert(&line.key);
            if !is_new_key {
                return refuse(Cause::DuplicateKey);
            }

            if line.reads() != first.reads() {
                return refuse(Cause::MixedReads);
            }
        }
        Ok(())
    }

    /// The keys that are locked from the beginning.
    pub fn locked_keys(&self, cluster_version: ClusterVersion) -> Vec<Key> {
        let kind = self.kind();
        let locking = self.lines.iter().filter(|line| kind.locks_at_first(line, cluster_version));
        locking.map(|line| line.key.clone()).collect()
    }

    /// Whether the request has a line that changes its key. Unlike for `Operation::writes`, a check does not count.
    pub fn writes(&self) -> bool {
        self.kind() == TransactionKind::Writes
    }

    pub(super) fn kind(&self) -> TransactionKind {
        if self.lines.iter().all(Line::reads) {
            return TransactionKind::Reads;
        }

        let only_checks = self.lines.iter().all(|line| matches!(line.operation, Operation::Check(_)));
        if only_checks { TransactionKind::Checks } else { TransactionKind::Writes }
    }

    /// Returns the write id, and for each line an entry, which tracks the line's progress. The entries are in the order
    /// in which every transaction locks its keys.
    pub(super) fn into_entries(self, cluster_version: ClusterVersion) -> (u64, Vec<Entry>) {
        let kind = self.kind();
        let mut write_id = self.id.get();
        let mut attempt = self.attempt;

        // A transaction that writes nothing can safely run twice, so it must not be treated as a retry. The top bit of
        // a write id marks one that comes from an idempotency key, and the shift clears that bit. The id must also not
        // become 0.
        if kind != TransactionKind::Writes {
            write_id = (write_id >> 1).max(1);
            attempt = Attempt::default();
        }

        let mut entries = Vec::with_capacity(self.lines.len());
        for (number, line) in self.lines.into_iter().enumerate() {
            let locks = kind.locks_at_first(&line, cluster_version);
            entries.push(Entry {
                line: number,
                key: line.key,
                operation: entry_operation(line.operation, write_id, &attempt),
                locks,
                intent: None,
                is_in_doubt: false,
                observation: None,
                written: None,
            });
        }

        entries.sort_by_key(|entry| entry.key.name());
        (write_id, entries)
    }
}

/// Turns the operation of a line into the one that is sent to the key's leader.
fn entry_operation(operation: Operation, write_id: u64, attempt: &Attempt) -> Operation {
    // If a read has to lock its key, it does so as a check without a condition.
    let mut operation = if operation.writes() { operation } else { Operation::check(None) };

    let change = operation.change_mut().expect("invariant: a line is a write, an addition or a check");
    change.metadata.write_id = write_id;
    // What the client says about retries is the same for all lines. Only `guards_ttl` is the line's own: it refuses the
    // write if the present value has a TTL.
    change.attempt = Attempt { guards_ttl: change.attempt.guards_ttl, ..attempt.clone() };

    // Intents are always synced. If a power cut erased one from a majority, only a part of the transaction would take
    // effect.
    change.durability = Durability::Fsync;

    operation
}

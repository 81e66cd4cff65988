//! Writes, checks and reads backups in a directory or an S3 bucket. The command line and the nodes both use this crate.
//! It prints nothing, and reaches the cluster only through a [`Source`]. docs/internals/formats.md describes the files.
//!
//! A [`Target`] holds many backups, each in a directory with its [`BackupName`]. A backup copies *rows*: keys with all
//! their versions, as the nodes store them. It can *build on* an earlier backup, its *base*, and then stores only the
//! rows that the base lacks. A backup, its base, that one's base and so on form a *chain*. A backup's *manifest* lists
//! its files with their checksums.
//!
//! A backup has partitions of its own: equal ranges of tokens, as many as its data needs. Each covers one or more of
//! the cluster's partitions, and has a file with the new rows and an *index* that lists all rows. A partition in which
//! nothing has changed has no files: it *shares* the index of an earlier backup.
//!
//! # Where to start
//!
//! - Making a backup: `src/copy.rs` runs the steps, `src/copy/workers.rs` fetches the rows, and `src/writer.rs` writes
//!   the files. A node's own backup differs from the command line's only in its [`Source`].
//! - Restoring: `src/catalogue.rs` finds a backup's chain, and `src/reader.rs` reads its objects.
//! - Checking and pruning: `src/verifier.rs` does both, and `src/catalogue/retention.rs` decides which backups stay.
//! - Formats: `src/manifest.rs`, `src/plan.rs`, `src/index.rs` and `src/rows.rs`.
//!
//! # Invariants
//!
//! - **B1** A backup counts only if it has a manifest. The manifest is written last, and removed first.
//! - **B2** Each byte of a backup is covered by a checksum.
//! - **B3** The index of a partition lists exactly the rows that the partition had. A backup that builds on another one
//!   takes from it only the rows that its own index lists. So a deleted key does not come back.
//! - **B4** A backup is removed only after those that are kept in its place were read and found intact.
//! - **B5** A backup shares an index only if the rows that were copied for that index have the same digest as the
//!   cluster's present rows.
//! - **B6** A backup that was made without a region or a lost bucket says what it lacks, and never replaces a backup
//!   that lacks less.
//! - **B7** A backup from after a recovery never replaces one from before it, unless the operator says so. In a
//!   *recovery* (`rondo recover`), the cluster gives up on lost nodes and their data.
//! - **B8** A backup of a cluster that has seen transactions says whether it may have half of one.
//! - **B9** In such a cluster, the keys of linearizable buckets are copied from a snapshot. Transactions pause only
//!   while it is taken.

mod base;
mod catalogue;
mod copy;
mod encryption;
mod error;
mod file;
#[doc(hidden)]
pub mod fuzzing;
mod index;
mod ledger;
mod manifest;
mod name;
mod plan;
mod reader;
mod rows;
mod s3;
mod snapshot;
mod source;
mod survey;
mod target;
mod throttle;
mod transactions;
mod verifier;
mod writer;

pub use catalogue::{State, StoredBackups};
pub use copy::{CopyOptions, Since, copy};
pub use encryption::{Identities, Recipients};
pub use error::Error;
pub use file::{Checksum, FileInfo};
pub use manifest::{BackupBucket, Manifest};
pub use name::BackupName;
pub use plan::Plan;
pub use reader::{BackupReader, Damage, Objects};
pub use source::Source;
pub use target::Target;
pub use verifier::{Depth, Pruned, Verifier};
pub use writer::{BackupWriter, PartitionWriter};

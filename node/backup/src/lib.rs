//! Backups on disk or in an S3 bucket (docs/decisions/0037-backups.md, docs/internals/formats.md). The command line and the
//! nodes write and read them. This crate neither asks a cluster nor prints anything.
//!
//! A [`Target`] holds many backups, each in a folder with its [`BackupName`]. For each partition, a backup has the rows
//! that no earlier one has, and an index of all rows. A [`Catalogue`] knows the backups of a target, [`copy`]
//! makes one from a [`Source`], a [`Verifier`] checks it, and a [`BackupReader`] reads it.
//!
//! A backup has partitions of its own: equal ranges of tokens, as many as its data needs. Each covers one or more of the
//! cluster's. One in which nothing has changed has no files, and shares the index of an earlier backup.
//!
//! - **B1** A backup counts only if it has a manifest. The manifest is written last, and removed first.
//! - **B2** Each byte of a backup is covered by a checksum.
//! - **B3** The index of a partition lists exactly the rows that the partition had. A backup that builds on another one
//!   takes from it only the rows that its own index lists. So a deleted key does not come back.
//! - **B4** A backup is removed only after those that are kept in its place were read and found intact.
//! - **B5** A backup shares an index only if the digest of the rows that were copied for it is the cluster's present one.
//! - **B6** A backup that was made without a region or a lost bucket says what it lacks, and takes the place of no backup that lacks less.
//! - **B7** A backup from after a recovery takes the place of none from before it, unless the operator says so.
//! - **B8** A backup of a cluster that has seen transactions says whether it may have half of one.
//! - **B9** In such a cluster, the keys of linearizable buckets are copied from a snapshot. Transactions pause only while it is taken.
//!
//! # Code map
//! `src/copy.rs` asks a node for a survey of the partitions, then fetches the rows of those that have changed.
//! `src/writer.rs` writes the files. A node's own backup differs only in how it gets a page.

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
mod pace;
mod plan;
mod reader;
mod rows;
mod s3;
mod snapshot;
mod source;
mod survey;
mod target;
mod transactions;
mod verifier;
mod writer;

pub use catalogue::{Catalogue, State};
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

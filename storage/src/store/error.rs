//! The errors of this crate: [`StoreError`] for a call to an open store, and [`DirectoryError`] for a data directory
//! that cannot be used.
//!
//! Many store errors are not failures, but tell the caller what to do next, such as to repeat the call on a thread that
//! may block (`NeedsDisk`).
//!
//! The variants from `Outvoted` to `Undecided` concern *registers*, the keys of linearizable buckets. One replica, the
//! *leader*, runs all requests on a register for a numbered term, its *round*. Before that, a majority of the replicas
//! must *promise* the round, which means that they refuse the writes of earlier rounds.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::engine::EngineError;
use crate::versions::document::DocumentError;
use crate::versions::{CausalContext, Citations, ETag, Round};

/// The reason why the store refused a call. Nothing was written unless the message says otherwise.
#[derive(Clone, Debug, thiserror::Error, PartialEq)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum StoreError {
    /// `context` and `citations` go into the client's next context, so that its next write replaces the siblings. The
    /// citations name the requests that wrote them, so that late retries of those requests are replaced too.
    #[error(
        "{count} siblings would remain, which is more than {max} or too much data; write with the context to resolve \
         them"
    )]
    TooManySiblings { count: usize, max: u16, context: CausalContext, citations: Citations },
    #[error("the write's condition does not hold")]
    ConditionFailed { etag: Option<ETag>, context: CausalContext, citations: Citations },
    #[error(transparent)]
    Document(#[from] DocumentError),
    /// This replica lacks versions that the call needs. For a write, the coordinator fetches them and tries again.
    #[error(
        "the write needs the other replicas' versions of the key, up to at least this context; nothing was written"
    )]
    Behind(CausalContext),
    #[error("the write id was already used for another value")]
    IdempotencyKeyReused,
    #[error("the disk is nearly full: writes are refused, but reads are still served")]
    LowDisk,
    #[error("there is no room for more hints: this one was not stored")]
    HintsFull,
    #[error("the key is damaged on this node: another replica must coordinate")]
    Damaged,
    #[error(
        "this node may be missing writes to the key, so it cannot evaluate a condition: another replica must coordinate"
    )]
    Distrusted,
    #[error(
        "this node has not compared its clock with another node's, so it cannot evaluate a TTL: another replica must \
         lead"
    )]
    UnknownTime,
    /// The caller asked for a call that does not block. The caller then repeats the call on a thread that may block.
    #[error("the call would have to wait for the disk, which it must not; nothing was done")]
    NeedsDisk,
    /// The key's partition is moving or has moved. The coordinator must choose the replicas again, by another topology.
    #[error("the operation was planned with a topology too old or too new for its partition; nothing was done")]
    Moved,
    /// The request does not fit the bucket's properties on this node, as happens while the bucket's mode changes. The
    /// *generation* counts those changes, and a *fenced* bucket pauses its requests during one.
    #[error("the bucket is fenced, or has another mode or generation here; nothing was written")]
    OtherGeneration,
    /// This replica has promised a later round than that of the sender, which is thus an outdated leader.
    #[error("this node has promised the later round {}; nothing was written", .0.0)]
    Outvoted(Round),
    /// This replica must first promise the sender's round. The call can then be repeated.
    #[error("this node has not promised the leader's round yet; nothing was written")]
    NotPromised,
    /// The lease of another leader may still last for this long, so this node cannot promise a new round yet.
    #[error("another node may lead for {} ms more; nothing was promised", .0.as_millis())]
    Leased(Duration),
    #[error("this node is not the key's current leader; it has promised round {}; nothing was written", .0.0)]
    NotLeader(Round),
    /// The leader's copy of the register may be outdated, because an earlier leader may have written to the other
    /// replicas only. The caller reads the key from a majority, and repeats the call with the result. `digest` is the
    /// checksum of the leader's copy, if it has one, for comparison with theirs.
    #[error("this node has not touched the key in its current round; ask a majority first")]
    FirstTouch { round: Round, digest: Option<u64> },
    /// A repair has brought a new version of a register. Only the leader can tell whether that version is valid.
    #[error("it is unknown whether a majority has this version of the register; read the key instead")]
    Undecided,
    /// The request may be a retry, but the key has dropped the record by which it would recognise the first attempt.
    #[error("an earlier attempt of the request may have been applied, and its outcome is no longer known")]
    OutcomeForgotten,
    /// A *line* is one operation of a batch. This one has arrived too late, and would be applied out of order.
    #[error("a later line of the same batch has taken effect; nothing was written")]
    Overtaken,
    /// Rare: the incoming object is so old that every replica had seen its writes, so a newer write may have replaced
    /// it long ago. This node is still copying the partition, and may not have that newer write yet.
    #[error("the object may have been replaced; this node cannot tell until it has copied the partition")]
    Late,
    #[error("the caller gave up while it waited for this node's disk; nothing was written")]
    GivenUp,
    #[error("the object cannot be decoded: {0}")]
    Envelope(#[from] crate::versions::EnvelopeError),
    /// `Store::begin` has not been called yet.
    #[error("the node is not serving yet, because its start has not been verified; nothing was written")]
    NotBegun,
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl StoreError {
    /// Converts the error with which the engine has refused to queue a batch.
    pub(super) fn of_refused_batch(error: EngineError) -> Self {
        match error {
            EngineError::DiskFull => Self::LowDisk,
            other => Self::Engine(other),
        }
    }
}

/// The reason why a data directory cannot be used. Nothing in it was changed unless the message says otherwise.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DirectoryError {
    #[error("the data directory {0} is in use by another process")]
    InUse(PathBuf),
    #[error(
        "the data directory {0} contains other files but no Rondo FORMAT file: use an empty directory or one created \
         by Rondo"
    )]
    NotOurs(PathBuf),
    #[error("{0} contains no member data: give the member's data directory, or a left-… directory inside it")]
    NoData(PathBuf),
    #[error("the data directory {path} has format {found}; this release reads up to format {supported}")]
    Newer { path: PathBuf, found: u32, supported: u32 },
    #[error("the data directory {path} belongs to the cluster {here:032x}, not to {asked:032x}")]
    Foreign { path: PathBuf, here: u128, asked: u128 },
    #[error("{path} is damaged: {reason}")]
    Damaged { path: PathBuf, reason: String },
    #[error("cannot {action} {path}: {source}{}", ownership_note(path, source))]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error(
        "{path} already has {count} damaged engines that were moved aside: inspect them, move them away, then start again"
    )]
    QuarantineFull { path: PathBuf, count: usize },
    #[error(
        "the data in {path} must be migrated, which needs {} MiB of free space, but the disk has {} MiB: make room and start again; the data is unchanged",
        needed.div_ceil(1 << 20),
        free >> 20
    )]
    NoRoomToMigrate { path: PathBuf, needed: u64, free: u64 },
    #[error(
        "the migrated data in {0} was not read back as it was written: check the disk and start again; the old data is unchanged"
    )]
    MigrationDiffers(PathBuf),
    #[error("the system could not provide random numbers: {0}")]
    Random(String),
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl DirectoryError {
    /// For `map_err`: adds the action that failed and its file.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.into(), source }
    }
}

/// If a permission was denied, names the user of this process and the owner of the file, or of its nearest existing
/// parent. It helps an operator who mounted another user's volume and can see only the log, not the container.
/// For other errors, the note is empty.
fn ownership_note(path: &Path, source: &io::Error) -> String {
    let nearest_existing = path.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?)));
    let Some((path, metadata)) = nearest_existing else { return String::new() };
    if source.kind() != io::ErrorKind::PermissionDenied {
        return String::new();
    }

    format!(
        "; this process is user {} and group {}, and {} belongs to user {} and group {} with mode {:04o}",
        rustix::process::geteuid(),
        rustix::process::getegid(),
        path.display(),
        metadata.uid(),
        metadata.gid(),
        metadata.mode() & 0o7777
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_denied_permission_says_whose_it_is() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o700)).unwrap();
        let file = directory.path().join("LOCK");
        let denied = DirectoryError::io("open", &file)(io::ErrorKind::PermissionDenied.into()).to_string();
        let uid = rustix::process::geteuid();
        let process = format!("; this process is user {uid} and group ");
        assert!(denied.contains(&process), "{denied}");
        let whose = format!("and {} belongs to user {uid} and group ", directory.path().display());
        assert!(denied.contains(&whose) && denied.ends_with("with mode 0700"), "{denied}");
        let full = DirectoryError::io("open", &file)(io::ErrorKind::StorageFull.into()).to_string();
        assert!(!full.contains("belongs to"), "{full}");
    }
}

//! The audit log. It records who asked this node to change the cluster, a bucket or an access token, or to delete many
//! keys, from which address, and with which result.
//!
//! The log consists of three files of JSON lines in the data directory, one for each [`AuditFileKind`]. They are
//! separate so that other entries cannot push out what administrators did. A file that reaches its size limit is
//! rotated, and only one older file is kept.
//!
//! Each file has a thread that appends the entries, so that no request waits for the disk. If entries arrive too fast,
//! some are left out, and the next line says how many.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use rondo_api::rfc3339;
use rondo_coordinator::Now;
use rondo_storage::store::WallClock;
use serde::Serialize;

use crate::base::rate_limit::RateLimits;
use crate::time::SystemClock;

/// The names of one file of the log.
#[derive(Clone, Copy)]
struct FileNames {
    current: &'static str,
    /// The name that the file gets when it is full.
    previous: &'static str,
}

const ADMIN_FILES: FileNames = FileNames { current: "audit.jsonl", previous: "audit.1.jsonl" };
const REFUSED_FILES: FileNames = FileNames { current: "audit-refused.jsonl", previous: "audit-refused.1.jsonl" };
const DELETE_FILES: FileNames = FileNames { current: "audit-deletes.jsonl", previous: "audit-deletes.1.jsonl" };

/// A file of this size becomes the previous one.
const BYTES_MAX: u64 = 32 << 20;
/// The most entries that wait for the disk. Further ones are only counted.
const WAITING_MAX: usize = 4_096;
/// The most refused requests that are recorded in a second. Further ones are only counted.
const REFUSED_PER_SECOND: u64 = 1;

/// A request for an administrative action, and its outcome.
#[derive(Clone, Debug, Serialize)]
pub struct AuditEntry<'a> {
    /// Address of the client.
    pub client: &'a str,
    /// Name of the access token. `None` if the request had no token, or an invalid one.
    pub token: Option<&'a str>,
    /// Method and path of the request.
    pub action: &'a str,
    /// Body of the request, as far as it was read.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub body: &'a str,
    /// The range of a delete of many keys, in words.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub range: &'a str,
    /// The number of keys that such a delete has removed. `None` until it has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<u64>,
    /// Status of the response. `None` if the client did not wait for it.
    pub status: Option<u16>,
    /// ID of the request.
    pub request_id: &'a str,
    /// The file for the entry.
    #[serde(skip)]
    pub file: AuditFileKind,
}

/// The files of the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditFileKind {
    /// What administrators have asked for.
    Admins,
    /// Requests whose clients lack the scope that they need.
    Strangers,
    /// Deletes of many keys, which need only the scope `write`.
    Deletes,
}

/// The audit log of this node.
pub(crate) struct AuditLog {
    admins: AuditFile,
    refused: AuditFile,
    deletes: AuditFile,
}

impl AuditLog {
    /// Starts the threads that append to the files in a data directory.
    pub(crate) fn open(directory: &Path, node_name: &str) -> io::Result<Self> {
        let refused_limit = RateLimits::of_requests(REFUSED_PER_SECOND);
        let refused = AuditFile::open(directory, REFUSED_FILES, node_name, refused_limit)?;
        let deletes = AuditFile::open(directory, DELETE_FILES, node_name, RateLimits::default())?;
        let admins = AuditFile::open(directory, ADMIN_FILES, node_name, RateLimits::default())?;
        Ok(Self { admins, refused, deletes })
    }

    /// Adds an entry. Never waits for the disk.
    pub(crate) fn note(&self, entry: &AuditEntry<'_>, now: Now) {
        match entry.file {
            AuditFileKind::Admins => self.admins.note(entry, now),
            AuditFileKind::Strangers => self.refused.note(entry, now),
            AuditFileKind::Deletes => self.deletes.note(entry, now),
        }
    }
}

/// Encodes the entries for one file, and passes them to its [`Writer`].
struct AuditFile {
    node: String,
    lines: SyncSender<Vec<u8>>,
    /// The number of entries that were left out since the last line.
    omitted: AtomicU64,
    rate: RateLimits,
}

impl AuditFile {
    /// Starts the thread that writes the file.
    fn open(directory: &Path, names: FileNames, node_name: &str, rate: RateLimits) -> io::Result<Self> {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        let writer = Writer { directory: directory.into(), names, file: None };
        std::thread::Builder::new().name("audit".into()).spawn(move || writer.run(&receiver))?;

        Ok(Self::new(node_name, sender, rate))
    }

    fn new(node_name: &str, lines: SyncSender<Vec<u8>>, rate: RateLimits) -> Self {
        Self { node: node_name.into(), lines, omitted: AtomicU64::new(0), rate }
    }

    fn note(&self, entry: &AuditEntry<'_>, now: Now) {
        if self.rate.admit(now).is_err() {
            self.omitted.fetch_add(1, Ordering::Relaxed);
            return;
        }

        let at = rfc3339(SystemClock.now_us());
        let omitted = self.omitted.swap(0, Ordering::Relaxed);
        let line = Line { at, node: &self.node, entry, omitted };

        if self.lines.try_send(line.encode()).is_err() {
            // The queue is full. Count this entry as omitted, and put back the count that its line would have reported.
            self.omitted.fetch_add(omitted + 1, Ordering::Relaxed);
            tracing::warn!(action = entry.action, token = entry.token, "the disk is too slow for the audit log");
        }
    }
}

/// One line of a file.
#[derive(Serialize)]
struct Line<'a> {
    at: String,
    node: &'a str,
    #[serde(flatten)]
    entry: &'a AuditEntry<'a>,
    /// The number of entries that were left out before this one.
    #[serde(skip_serializing_if = "is_zero")]
    omitted: u64,
}

impl Line<'_> {
    /// The line as JSON, with all control characters escaped, and with its line end.
    fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("invariant: an entry can be encoded as JSON");
        let mut bytes = rondo_text::printable_lines(&json).into_owned().into_bytes();
        bytes.push(b'\n');
        bytes
    }
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Writes one file, on a thread of its own.
struct Writer {
    directory: PathBuf,
    names: FileNames,
    /// `None` before the first write, and after an error.
    file: Option<OpenFile>,
}

struct OpenFile {
    handle: File,
    bytes: u64,
}

impl Writer {
    fn run(mut self, lines: &Receiver<Vec<u8>>) {
        while let Ok(mut text) = lines.recv() {
            // All the lines that are waiting share one write and one sync.
            for line in lines.try_iter() {
                text.extend_from_slice(&line);
            }

            if let Err(error) = self.write(&text) {
                self.file = None;
                tracing::error!(%error, "cannot write the audit log; {} bytes were lost", text.len());
            }
        }
    }

    fn write(&mut self, text: &[u8]) -> io::Result<()> {
        let path = self.directory.join(self.names.current);

        let is_full = self.file.as_ref().is_some_and(|file| file.bytes >= BYTES_MAX);
        if is_full {
            fs::rename(&path, self.directory.join(self.names.previous))?;
            self.file = None;
        }

        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(OpenFile::open(&path)?),
        };

        file.handle.write_all(text)?;
        file.handle.sync_data()?;
        file.bytes += text.len() as u64;
        Ok(())
    }
}

impl OpenFile {
    /// Opens a file for appending. If it has to be created, only its owner may read and write it.
    fn open(path: &Path) -> io::Result<Self> {
        let handle = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        let bytes = handle.metadata()?.len();
        Ok(Self { handle, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn entries_are_lines_and_a_full_file_becomes_the_previous_one() {
        let directory = tempfile::tempdir().unwrap();
        let entry = |status| AuditEntry {
            client: "10.0.0.7",
            token: Some("ops"),
            action: "POST /v1/admin/leave",
            body: "{\"node\":\"n2\"}",
            status: Some(status),
            request_id: "1",
            range: "",
            deleted: None,
            file: AuditFileKind::Admins,
        };
        let mut writer = Writer { directory: directory.path().into(), names: ADMIN_FILES, file: None };
        let (lines, received) = sync_channel(4);
        let log = AuditFile::new("n1", lines, RateLimits::of_requests(1));
        let now = Duration::from_secs(9);
        (0..4).for_each(|_| log.note(&entry(401), now));
        received.recv().unwrap();
        log.note(&entry(202), 2 * now);
        writer.write(&received.recv().unwrap()).unwrap();
        let text = fs::read_to_string(directory.path().join(ADMIN_FILES.current)).unwrap();
        let line: serde_json::Value = serde_json::from_str(text.trim_end()).unwrap();
        assert_eq!((&line["node"], &line["token"], &line["omitted"]), (&"n1".into(), &"ops".into(), &3.into()));
        assert_eq!((&line["status"], &line["body"]), (&202.into(), &"{\"node\":\"n2\"}".into()));

        writer.file.as_mut().unwrap().bytes = BYTES_MAX;
        log.note(&entry(409), 3 * now);
        writer.write(&received.recv().unwrap()).unwrap();
        assert_eq!(fs::read_to_string(directory.path().join(ADMIN_FILES.previous)).unwrap(), text);
        let text = fs::read_to_string(directory.path().join(ADMIN_FILES.current)).unwrap();
        assert!(text.contains("409") && !text.contains("omitted"), "{text}");
    }
}

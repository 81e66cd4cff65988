//! The audit log: who asked this node to change the cluster, a bucket or an access token, or to delete many keys, from where,
//! and what came of it. A thread appends the entries to a file of JSON lines, so that no request waits for the disk.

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

/// The name of a file, and of the one before it.
type Names = (&'static str, &'static str);
const OF_ADMINS: Names = ("audit.jsonl", "audit.1.jsonl");
/// Others have files of their own, so that they cannot push out what administrators did.
const OF_STRANGERS: Names = ("audit-refused.jsonl", "audit-refused.1.jsonl");
const OF_DELETES: Names = ("audit-deletes.jsonl", "audit-deletes.1.jsonl");
/// A file of this size becomes the previous one.
const BYTES_MAX: u64 = 32 << 20;
/// Maximum number of entries that wait for the disk. Further ones are only counted.
const WAITING_MAX: usize = 4_096;
/// Requests of strangers that are noted in a second. Further ones are only counted.
const STRANGERS_PER_SECOND: u64 = 1;

/// A request for an administrative action, and its outcome.
#[derive(Clone, Debug, Serialize)]
pub struct AuditEntry<'a> {
    /// Address of the client.
    pub client: &'a str,
    /// Name of the access token. `None` if it had none, or an invalid one.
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
    /// Id of the request.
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
    of_admins: AuditFile,
    of_strangers: AuditFile,
    of_deletes: AuditFile,
}

impl AuditLog {
    /// Starts the threads that continue the files in a data directory.
    pub(crate) fn open(directory: &Path, node_name: &str) -> io::Result<Self> {
        let open = |names, rate| {
            let (lines, received) = sync_channel(WAITING_MAX);
            let writer = Writer { directory: directory.into(), names, file: None };
            std::thread::Builder::new().name("audit".into()).spawn(move || writer.run(&received))?;
            io::Result::Ok(AuditFile::new(node_name, lines, rate))
        };
        let of_strangers = open(OF_STRANGERS, RateLimits::of_requests(STRANGERS_PER_SECOND))?;
        let of_deletes = open(OF_DELETES, RateLimits::default())?;
        Ok(Self { of_admins: open(OF_ADMINS, RateLimits::default())?, of_strangers, of_deletes })
    }

    /// Adds an entry. Never waits for the disk.
    pub(crate) fn note(&self, entry: &AuditEntry<'_>, now: Now) {
        match entry.file {
            AuditFileKind::Admins => self.of_admins.note(entry, now),
            AuditFileKind::Strangers => self.of_strangers.note(entry, now),
            AuditFileKind::Deletes => self.of_deletes.note(entry, now),
        }
    }
}

/// Takes the entries for one file.
struct AuditFile {
    node: String,
    lines: SyncSender<Vec<u8>>,
    /// Entries since the last one that were only counted.
    omitted: AtomicU64,
    rate: RateLimits,
}

impl AuditFile {
    fn new(node_name: &str, lines: SyncSender<Vec<u8>>, rate: RateLimits) -> Self {
        Self { node: node_name.into(), lines, omitted: AtomicU64::new(0), rate }
    }

    fn note(&self, entry: &AuditEntry<'_>, now: Now) {
        if self.rate.admit(now).is_err() {
            self.omitted.fetch_add(1, Ordering::Relaxed);
            return;
        }
        #[derive(Serialize)]
        struct Line<'a> {
            at: String,
            node: &'a str,
            #[serde(flatten)]
            entry: &'a AuditEntry<'a>,
            /// Entries before this one that were left out.
            #[serde(skip_serializing_if = "is_zero")]
            omitted: u64,
        }
        let (at, omitted) = (rfc3339(SystemClock.now_us()), self.omitted.swap(0, Ordering::Relaxed));
        let line = Line { at, node: &self.node, entry, omitted };
        let text = serde_json::to_string(&line).expect("invariant: an entry can be encoded as JSON");
        let mut text = rondo_text::printable_lines(&text).into_owned().into_bytes();
        text.push(b'\n');
        if self.lines.try_send(text).is_err() {
            self.omitted.fetch_add(omitted + 1, Ordering::Relaxed);
            tracing::warn!(action = entry.action, token = entry.token, "the disk is too slow for the audit log");
        }
    }
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Writes the file, on a thread of its own.
struct Writer {
    directory: PathBuf,
    names: Names,
    /// The open file and its size. `None` at the start and after an error.
    file: Option<(File, u64)>,
}

impl Writer {
    fn run(mut self, lines: &Receiver<Vec<u8>>) {
        while let Ok(mut text) = lines.recv() {
            lines.try_iter().for_each(|line| text.extend_from_slice(&line));
            if let Err(error) = self.write(&text) {
                self.file = None;
                tracing::error!(%error, "cannot write the audit log; {} bytes were lost", text.len());
            }
        }
    }

    fn write(&mut self, text: &[u8]) -> io::Result<()> {
        let (path, previous) = (self.directory.join(self.names.0), self.directory.join(self.names.1));
        if self.file.as_ref().is_some_and(|(_, bytes)| *bytes >= BYTES_MAX) {
            fs::rename(&path, previous)?;
            self.file = None;
        }
        if self.file.is_none() {
            let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&path)?;
            let bytes = file.metadata()?.len();
            self.file = Some((file, bytes));
        }
        let Some((file, bytes)) = &mut self.file else { return Ok(()) };
        file.write_all(text)?;
        file.sync_data()?;
        *bytes += text.len() as u64;
        Ok(())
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
        let mut writer = Writer { directory: directory.path().into(), names: OF_ADMINS, file: None };
        let (lines, received) = sync_channel(4);
        let log = AuditFile::new("n1", lines, RateLimits::of_requests(1));
        let now = Duration::from_secs(9);
        (0..4).for_each(|_| log.note(&entry(401), now));
        received.recv().unwrap();
        log.note(&entry(202), 2 * now);
        writer.write(&received.recv().unwrap()).unwrap();
        let text = fs::read_to_string(directory.path().join(OF_ADMINS.0)).unwrap();
        let line: serde_json::Value = serde_json::from_str(text.trim_end()).unwrap();
        assert_eq!((&line["node"], &line["token"], &line["omitted"]), (&"n1".into(), &"ops".into(), &3.into()));
        assert_eq!((&line["status"], &line["body"]), (&202.into(), &"{\"node\":\"n2\"}".into()));

        writer.file.as_mut().unwrap().1 = BYTES_MAX;
        log.note(&entry(409), 3 * now);
        writer.write(&received.recv().unwrap()).unwrap();
        assert_eq!(fs::read_to_string(directory.path().join(OF_ADMINS.1)).unwrap(), text);
        let text = fs::read_to_string(directory.path().join(OF_ADMINS.0)).unwrap();
        assert!(text.contains("409") && !text.contains("omitted"), "{text}");
    }
}

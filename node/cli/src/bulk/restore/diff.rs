//! `rondo restore --dry-run --diff`: prints a key that differs between the backup and the cluster, with both values.
//!
//! ```text
//! keep orders/18 (changed, written 2027-03-04T14:25:02.2Z)
//!   backup:  {"total":12}
//!   cluster: {"total":15}
//! ```

use rondo_api::{push, rfc3339};
use rondo_lines::{JsonSpelling, push_version};
use rondo_storage::versions::Sibling;
use rondo_text::printable;

use super::current::{CurrentKey, LastWrite};
use super::policy::Decision;
use super::selection::SavedKey;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print};

/// Maximum number of a value's characters in the text output. The JSON output has the whole value.
const SHOWN_CHARS_MAX: usize = 200;

/// A key, and what the restore would do with it.
struct Difference<'a> {
    bucket: &'a str,
    key: &'a str,
    action: Action,
    /// The key's versions in the backup.
    saved: &'a [Sibling],
    /// The key's state in the cluster.
    current: &'a CurrentKey,
}

#[derive(Clone, Copy)]
enum Action {
    Add,
    Replace,
    Keep { reason: &'static str },
}

/// Prints a key of the backup, unless the cluster already has its value.
pub(super) fn print_saved(
    output: Output,
    bucket: &str,
    saved: &SavedKey,
    current: &CurrentKey,
    decision: Decision,
) -> Result<(), Failure> {
    let action = match decision {
        Decision::Known => return Ok(()),
        Decision::Add => Action::Add,
        Decision::Replace => Action::Replace,
        Decision::Diverged => Action::Keep { reason: "changed" },
        // The cluster has neither a value nor a tombstone, so the key may have been deleted on purpose long ago.
        Decision::Withheld => Action::Keep { reason: "no-trace" },
        // The saved value was written after `--undo-from`, so it may be one of the writes to undo.
        Decision::TooLate => Action::Keep { reason: "backup-too-late" },
    };

    Difference { bucket, key: saved.key.key(), action, saved: &saved.versions, current }.print(output)
}

/// Prints a key that only the cluster has.
pub(super) fn print_unsaved(output: Output, bucket: &str, key: &str, current: &CurrentKey) -> Result<(), Failure> {
    let action = Action::Keep { reason: "not-in-backup" };
    Difference { bucket, key, action, saved: &[], current }.print(output)
}

impl Action {
    fn name(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Replace => "replace",
            Self::Keep { .. } => "keep",
        }
    }

    fn reason(self) -> Option<&'static str> {
        match self {
            Self::Add | Self::Replace => None,
            Self::Keep { reason } => Some(reason),
        }
    }
}

impl Difference<'_> {
    fn print(&self, output: Output) -> Result<(), Failure> {
        match output {
            Output::Table => print(&self.text()),
            Output::Json => print(&String::from_utf8_lossy(&self.json())),
        }
    }

    /// When the key was last written or deleted in the cluster, if that is known.
    fn last_write_time(&self) -> Option<String> {
        match self.current.last_write {
            LastWrite::At(at_us) => Some(rfc3339(at_us)),
            LastWrite::Unknown | LastWrite::NotReported => None,
        }
    }

    fn text(&self) -> String {
        let heading = self.heading();
        let saved = values_text(self.saved);
        let current = values_text(&self.current.versions);

        // The difference may be in a part that the text does not show.
        let hint = if saved == current { "\n  --output json shows the metadata and the whole values" } else { "" };

        format!("{heading}\n  backup:  {saved}\n  cluster: {current}{hint}")
    }

    fn heading(&self) -> String {
        let mut remarks = Vec::new();
        if let Some(reason) = self.action.reason() {
            remarks.push(reason.to_owned());
        }
        if let Some(at) = self.last_write_time() {
            let verb = if self.current.versions.is_empty() { "deleted" } else { "written" };
            remarks.push(format!("{verb} {at}"));
        }

        let remarks = if remarks.is_empty() { String::new() } else { format!(" ({})", remarks.join(", ")) };
        format!("{} {}/{}{remarks}", self.action.name(), self.bucket, printable(self.key))
    }

    /// One line of JSON. It is assembled from bytes, because parsing the values would round their numbers.
    fn json(&self) -> Vec<u8> {
        let written = self.last_write_time();
        let text_fields = [
            ("bucket", Some(self.bucket)),
            ("key", Some(self.key)),
            ("action", Some(self.action.name())),
            ("reason", self.action.reason()),
            ("written", written.as_deref()),
            ("etag", self.current.etag.as_deref()),
        ];

        let mut out = vec![b'{'];
        for (name, text) in text_fields {
            push(&mut out, name, &text);
            out.push(b',');
        }

        out.extend_from_slice(b"\"backup\":");
        push_versions(&mut out, self.saved);

        out.extend_from_slice(b",\"cluster\":");
        push_versions(&mut out, &self.current.versions);

        out.push(b'}');
        out
    }
}

/// Appends a JSON array of versions.
fn push_versions(out: &mut Vec<u8>, versions: &[Sibling]) {
    out.push(b'[');

    for (index, version) in versions.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }

        out.push(b'{');
        push_version(out, version, JsonSpelling::Readable);
        out.push(b'}');
    }

    out.push(b']');
}

fn values_text(versions: &[Sibling]) -> String {
    if versions.is_empty() {
        return "(no value)".into();
    }

    let values: Vec<_> = versions.iter().map(value_text).collect();
    values.join("\n      and: ")
}

fn value_text(version: &Sibling) -> String {
    let shown = preview(version.value.as_deref().unwrap_or_default());

    match version.metadata.expires_us {
        0 => shown,
        expires_us => format!("{shown} (expires {})", rfc3339(expires_us)),
    }
}

/// The beginning of a value, in a form that is safe to print on a terminal.
fn preview(bytes: &[u8]) -> String {
    let Ok(text) = str::from_utf8(bytes) else { return format!("({} bytes, not text)", bytes.len()) };

    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}… ({} bytes)", printable(&text[..end]), bytes.len()),
        None => printable(text).into_owned(),
    }
}

//! `--diff`: prints a key that differs between the backup and the cluster, with both values.

use rondo_api::{push, rfc3339};
use rondo_lines::{Spelling, push_version};
use rondo_storage::versions::Sibling;
use rondo_text::printable;

use super::policy::Fate;
use super::present::{LastWrite, Present};
use super::selection::Entry;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print};

/// Characters of a value that the text shows. JSON has all of it.
const SHOWN_CHARS_MAX: usize = 200;

/// A key, and what the restore would do with it.
struct Difference<'a> {
    bucket: &'a str,
    key: &'a str,
    action: &'static str,
    /// Why the key is kept as it is.
    reason: Option<&'static str>,
    saved: &'a [Sibling],
    present: &'a Present,
}

/// Prints a key of the backup, unless the cluster has the same.
pub(super) fn print_saved(
    output: Output,
    bucket: &str,
    saved: &Entry,
    present: &Present,
    fate: Fate,
) -> Result<(), Failure> {
    let (action, reason) = match fate {
        Fate::Known => return Ok(()),
        Fate::Added => ("add", None),
        Fate::Replaces => ("replace", None),
        Fate::Diverged => ("keep", Some("changed")),
        Fate::Withheld => ("keep", Some("no-trace")),
        Fate::TooLate => ("keep", Some("backup-too-late")),
    };
    Difference { bucket, key: saved.key.key(), action, reason, saved: &saved.versions, present }.print(output)
}

/// Prints a key that only the cluster has.
pub(super) fn print_unsaved(output: Output, bucket: &str, key: &str, present: &Present) -> Result<(), Failure> {
    Difference { bucket, key, action: "keep", reason: Some("not-in-backup"), saved: &[], present }.print(output)
}

impl Difference<'_> {
    fn print(&self, output: Output) -> Result<(), Failure> {
        match output {
            Output::Table => print(&self.text()),
            Output::Json => print(&String::from_utf8_lossy(&self.json())),
        }
    }

    fn written(&self) -> Option<String> {
        if let LastWrite::At(at_us) = self.present.last_write { Some(rfc3339(at_us)) } else { None }
    }

    fn text(&self) -> String {
        let verb = if self.present.versions.is_empty() { "deleted" } else { "written" };
        let remarks = self.reason.map(String::from).into_iter().chain(self.written().map(|at| format!("{verb} {at}")));
        let remarks = Vec::from_iter(remarks).join(", ");
        let remarks = if remarks.is_empty() { remarks } else { format!(" ({remarks})") };
        let name = format!("{} {}/{}{remarks}", self.action, self.bucket, printable(self.key));
        let (saved, present) = (values(self.saved), values(&self.present.versions));
        let hint = if saved == present { "\n  --output json shows the metadata and the whole values" } else { "" };
        format!("{name}\n  backup:  {saved}\n  cluster: {present}{hint}")
    }

    /// One line. The values are copied, because parsing them would round their numbers.
    fn json(&self) -> Vec<u8> {
        let (mut out, written) = (vec![b'{'], self.written());
        for (name, text) in [
            ("bucket", Some(self.bucket)),
            ("key", Some(self.key)),
            ("action", Some(self.action)),
            ("reason", self.reason),
            ("written", written.as_deref()),
            ("etag", self.present.etag.as_deref()),
        ] {
            push(&mut out, name, &text);
            out.push(b',');
        }
        out.extend_from_slice(b"\"backup\":");
        push_versions(&mut out, self.saved);
        out.extend_from_slice(b",\"cluster\":");
        push_versions(&mut out, &self.present.versions);
        out.push(b'}');
        out
    }
}

fn push_versions(out: &mut Vec<u8>, versions: &[Sibling]) {
    out.push(b'[');
    for (index, version) in versions.iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"{" } else { b",{" });
        push_version(out, version, Spelling::Readable);
        out.push(b'}');
    }
    out.push(b']');
}

fn values(versions: &[Sibling]) -> String {
    if versions.is_empty() {
        "(no value)".into()
    } else {
        Vec::from_iter(versions.iter().map(value)).join("\n      and: ")
    }
}

fn value(Sibling { value, metadata, .. }: &Sibling) -> String {
    let bytes = value.as_deref().unwrap_or_default();
    let shown = match str::from_utf8(bytes).map(|text| (text, text.char_indices().nth(SHOWN_CHARS_MAX))) {
        Ok((text, None)) => printable(text).into_owned(),
        Ok((text, Some((end, _)))) => format!("{}… ({} bytes)", printable(&text[..end]), bytes.len()),
        Err(_) => format!("({} bytes, not text)", bytes.len()),
    };
    if metadata.expires_us == 0 { shown } else { format!("{shown} (expires {})", rfc3339(metadata.expires_us)) }
}

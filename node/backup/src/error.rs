//! What can be wrong with a backup or its target.

use std::error::Error as _;
use std::io;

/// An error with the file or folder that it is about.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The target cannot be used. Nothing was read or written.
    #[error("{target}: {why}")]
    Target {
        /// The target, as it was given.
        target: String,
        /// What is wrong with it.
        why: String,
    },
    /// The backup to build on does not exist, or is incomplete.
    #[error("there is no complete backup {0}")]
    NoSuchBackup(crate::BackupName),
    /// A backup is encrypted, and none of its private keys was given.
    #[error("the backup is encrypted, and needs the private key of {0}")]
    Encrypted(crate::Recipients),
    /// A node has sent something that is no page.
    #[error(
        "a node sent pages in the format of another release; use `rondo backup` from the same release as the nodes"
    )]
    UnknownPage,
    /// The disk of the target is full.
    #[error("{file} cannot be written: the disk is full")]
    Full {
        /// The file.
        file: String,
    },
    /// A file does not exist.
    #[error("{file} is missing")]
    Missing {
        /// The file.
        file: String,
    },
    /// A file does not have what was written.
    #[error("{file} is damaged: {what}")]
    Damaged {
        /// The file.
        file: String,
        /// How it differs.
        what: String,
    },
    /// A later release has written the file.
    #[error("{file} has format {found}, but this release reads format {known}: use the release that made the backup")]
    Newer {
        /// The file.
        file: String,
        /// Its format.
        found: u32,
        /// The latest format of this release.
        known: u32,
    },
    /// The system or the S3 server returned another error.
    #[error("{file}: {}", told(source))]
    Storage {
        /// The file.
        file: String,
        /// The error.
        source: object_store::Error,
    },
}

impl Error {
    /// Whether a file is damaged or missing. Other errors say nothing about the backup.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Missing { .. })
    }

    pub(crate) fn damaged(file: impl Into<String>, what: impl Into<String>) -> Self {
        Self::Damaged { file: file.into(), what: what.into() }
    }

    pub(crate) fn storage(file: String, source: object_store::Error) -> Self {
        match source {
            object_store::Error::NotFound { .. } => Self::Missing { file },
            source if is_full(&source) => Self::Full { file },
            source => Self::Storage { file, source },
        }
    }
}

/// The message of an error, with its first cause unless it has that already.
pub(crate) fn told(error: &object_store::Error) -> String {
    let mut first: &dyn std::error::Error = error;
    while let Some(cause) = first.source() {
        first = cause;
    }
    let (message, first) = (without_response(&error.to_string()), without_response(&first.to_string()));
    if message.contains(&first) { message } else { format!("{message} ({first})") }
}

/// Replaces the response of an S3 server at the end of a message by its code and its message. The rest of it can repeat
/// credentials.
fn without_response(message: &str) -> String {
    let behind = |text: &str| message.find(text).map(|at| at + text.len());
    // The status stands before the response: `403 Forbidden: `.
    let status = behind("status code: ").and_then(|at| Some(at + message[at..].find(": ")?));
    let Some(end) = status.or_else(|| behind("error response: ")) else { return message.to_owned() };
    let (kept, response) = message.split_at(end);
    let field = |name: &str| Some(response.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let told = ["Code", "Message"].into_iter().filter_map(field);
    [kept.trim_end_matches([':', ' '])].into_iter().chain(told).collect::<Vec<_>>().join(": ")
}

fn is_full(error: &object_store::Error) -> bool {
    let is_full = |kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let mut cause = error.source();
    while let Some(error) = cause {
        if error.downcast_ref::<io::Error>().is_some_and(|error| is_full(error.kind())) {
            return true;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_told_from_other_errors() {
        let error = |kind| {
            let source = Box::new(io::Error::from(kind));
            Error::storage("f".into(), object_store::Error::Generic { store: "s", source })
        };
        assert!(matches!(error(io::ErrorKind::StorageFull), Error::Full { .. }));
        assert!(matches!(error(io::ErrorKind::PermissionDenied), Error::Storage { .. }));
    }

    #[test]
    fn the_response_of_a_server_is_not_repeated() {
        let response =
            "<?xml?>\n<Error><Code>InvalidToken</Code><Message>Not valid.</Message><Token-0>secret</Token-0>";
        for (begin, kept) in [
            (
                "in 1s - Server returned non-2xx status code: 403 Forbidden: ",
                "code: 403 Forbidden: InvalidToken: Not valid.",
            ),
            ("Server returned error response: ", "error response: InvalidToken: Not valid."),
        ] {
            let shown = without_response(&format!("{begin}{response}"));
            assert!(shown.ends_with(kept) && !shown.contains("secret"), "{shown}");
        }
        let plain = "Server returned non-2xx status code: 502 Bad Gateway";
        assert_eq!(without_response(&format!("{plain}: secret")), plain);
        assert_eq!(without_response("no answer: x"), "no answer: x");
    }

    #[test]
    fn the_message_has_the_first_cause_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("no answer")]
        struct Outer(#[source] io::Error);

        let shown = |source: Box<dyn std::error::Error + Send + Sync>| {
            Error::storage("f".into(), object_store::Error::Generic { store: "s", source }).to_string()
        };
        assert!(shown(Box::new(Outer(io::Error::other("bad certificate")))).ends_with("no answer (bad certificate)"));
        assert_eq!(shown(Box::new(io::Error::other("refused"))).matches("refused").count(), 1);
    }
}

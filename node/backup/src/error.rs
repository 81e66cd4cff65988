//! The errors of this crate, and the translation of the `object_store` library's errors into them.

use std::error::Error as _;
use std::io;

/// What is wrong with a backup, or with the *target*: the directory or S3 prefix that holds it.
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

    /// A node's response, such as a page of rows, cannot be decoded.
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

    /// A file differs from what was written.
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

    /// The operating system or the S3 server returned another error.
    #[error("{file}: {}", describe(source))]
    Storage {
        /// The file.
        file: String,
        /// The error.
        source: object_store::Error,
    },
}

impl Error {
    /// Whether a file is damaged or missing. Other errors say nothing about the state of the backup.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Missing { .. })
    }

    pub(crate) fn damaged(file: impl Into<String>, what: impl Into<String>) -> Self {
        Self::Damaged { file: file.into(), what: what.into() }
    }

    pub(crate) fn storage(file: String, source: object_store::Error) -> Self {
        match source {
            object_store::Error::NotFound { .. } => Self::Missing { file },
            source if is_disk_full(&source) => Self::Full { file },
            source => Self::Storage { file, source },
        }
    }
}

/// Returns the message of an error, followed by its root cause unless the message already contains that.
pub(crate) fn describe(error: &object_store::Error) -> String {
    let mut root: &dyn std::error::Error = error;
    while let Some(cause) = root.source() {
        root = cause;
    }

    let message = without_response(&error.to_string());
    let root_cause = without_response(&root.to_string());
    if message.contains(&root_cause) { message } else { format!("{message} ({root_cause})") }
}

/// If a message ends with the response of an S3 server, keeps only the `Code` and `Message` elements of the response.
/// Its other elements can echo credentials.
fn without_response(message: &str) -> String {
    let Some(start) = response_start(message) else { return message.to_owned() };
    let (introduction, response) = message.split_at(start);

    let mut parts = vec![introduction.trim_end_matches([':', ' '])];
    parts.extend(xml_element(response, "Code"));
    parts.extend(xml_element(response, "Message"));
    parts.join(": ")
}

/// Returns the position in a message of the library at which it starts to quote a server's response.
fn response_start(message: &str) -> Option<usize> {
    let position_after = |text: &str| message.find(text).map(|at| at + text.len());

    // The status precedes the response, as in `status code: 403 Forbidden: <?xml`.
    if let Some(status_start) = position_after("status code: ")
        && let Some(status_len) = message[status_start..].find(": ")
    {
        return Some(status_start + status_len);
    }

    position_after("error response: ")
}

/// Returns the text of the first element with this name.
fn xml_element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, after_tag) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = after_tag.split_once('<')?;
    Some(text)
}

fn is_disk_full(error: &object_store::Error) -> bool {
    let mut next = error.source();
    while let Some(cause) = next {
        if let Some(io_error) = cause.downcast_ref::<io::Error>()
            && matches!(io_error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        {
            return true;
        }
        next = cause.source();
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

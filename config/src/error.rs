//! The errors that loading the configuration can return. Their messages are shown to the operator as they are.

use std::fmt;
use std::path::PathBuf;

use crate::layers::Origin;

/// An error in the configuration. If there is one, no setting takes effect.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file does not exist or cannot be read.
    #[error("{}: the configuration file cannot be read: {reason}", path.display())]
    Unreadable {
        /// The path as given.
        path: PathBuf,
        /// Why the file cannot be read.
        reason: String,
    },
    /// The file is not valid TOML.
    #[error("{}: not valid TOML: {reason}", path.display())]
    Syntax {
        /// The path as given.
        path: PathBuf,
        /// The parser's message with the position, over several lines.
        reason: String,
    },
    /// No setting has this key. Such a key is never ignored (invariant F1 in `lib.rs`).
    #[error("{origin}: there is no setting {key:?}{}", suggestion_text(.suggestion))]
    Unknown {
        /// Where the key was found.
        origin: Origin,
        /// The key as written. For a variable, the key that its name stands for.
        key: String,
        /// An existing key with a similar name.
        suggestion: Option<String>,
    },
    /// The value is not valid for the setting, or conflicts with another setting.
    #[error("{origin}: {key} = {value}: {allowed}")]
    Invalid {
        /// Where the value was set.
        origin: Origin,
        /// Path of the setting, such as `storage.cache_bytes`.
        key: String,
        /// The value as JSON.
        value: String,
        /// What is wrong, and what is allowed.
        allowed: String,
    },
}

/// The end of the message about an unknown key.
fn suggestion_text(suggestion: &Option<String>) -> String {
    match suggestion {
        Some(key) => format!("; did you mean {key:?}?"),
        None => "; `rondo config show` lists them all".into(),
    }
}

/// All errors in the configuration, which are reported together, one per line.
#[derive(Debug)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl std::error::Error for ConfigErrors {}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

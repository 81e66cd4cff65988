//! The name of a backup and of its directory: the time at which it began.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// When a backup began, in UTC and to the second, such as `2026-12-22T17-05-00Z`. Names sort from oldest to newest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BackupName(String);

/// The positions at which a name has a hyphen, and RFC 3339 has a colon.
const COLON_POSITIONS: [usize; 2] = [13, 16];

impl BackupName {
    /// The name of a backup that begins at this time.
    pub fn of(started: Timestamp) -> Self {
        let whole_second = Timestamp::from_second(started.as_second()).unwrap_or(started);
        Self(whole_second.to_string().replace(':', "-"))
    }

    /// When the backup began.
    pub fn started(&self) -> Timestamp {
        parse_time(&self.0).expect("invariant: a name is a time")
    }
}

/// Returns the time in a name, or `None` if the text is not a name.
fn parse_time(name: &str) -> Option<Timestamp> {
    let restore_colon = |(at, c): (usize, char)| if COLON_POSITIONS.contains(&at) && c == '-' { ':' } else { c };
    let rfc3339: String = name.char_indices().map(restore_colon).collect();
    let time: Timestamp = rfc3339.parse().ok()?;

    // The parser accepts many spellings of a time. Only one is a name, because names are compared as text.
    let is_canonical = BackupName::of(time).0 == name;
    is_canonical.then_some(time)
}

impl FromStr for BackupName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if parse_time(text).is_none() {
            return Err(format!("{text:?} is not a backup name, such as 2026-12-22T17-05-00Z"));
        }
        Ok(Self(text.into()))
    }
}

impl TryFrom<String> for BackupName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<BackupName> for String {
    fn from(name: BackupName) -> Self {
        name.0
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_time_in_one_form_only() {
        let time: Timestamp = "2026-12-22T17:05:00.7Z".parse().unwrap();
        let name = BackupName::of(time);
        assert_eq!(name.to_string(), "2026-12-22T17-05-00Z");
        assert_eq!(name.to_string().parse(), Ok(name.clone()));
        assert_eq!(name.started().as_second(), time.as_second());
        for other in ["", "latest", "2026-12-22", "2026-12-22T17:05:00Z", "2026-12-22T17-05-00", "2026-13-22T17-05-00Z"]
        {
            assert!(other.parse::<BackupName>().is_err(), "{other}");
        }
    }
}

//! The name of a backup: when it began.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// When a backup began, in UTC and to the second, such as `2026-12-22T17-05-00Z`. The order of names is that of time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BackupName(String);

/// Positions of the hyphens that are colons in a time.
const COLONS: [usize; 2] = [13, 16];

impl BackupName {
    /// The name of a backup that begins at this time.
    pub fn of(started: Timestamp) -> Self {
        let second = Timestamp::from_second(started.as_second()).unwrap_or(started);
        Self(second.to_string().replace(':', "-"))
    }

    /// When the backup began.
    pub fn started(&self) -> Timestamp {
        time_of(&self.0).expect("invariant: a name is a time")
    }
}

fn time_of(name: &str) -> Option<Timestamp> {
    let with_colons = |(at, c): (usize, char)| if COLONS.contains(&at) && c == '-' { ':' } else { c };
    let time: Timestamp = name.char_indices().map(with_colons).collect::<String>().parse().ok()?;
    (BackupName::of(time).0 == name).then_some(time)
}

impl FromStr for BackupName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refused = || format!("{text:?} is not a backup name, such as 2026-12-22T17-05-00Z");
        time_of(text).map(|_| Self(text.into())).ok_or_else(refused)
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

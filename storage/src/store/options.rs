//! The store's settings: limits for disk space, the cache and hints. The node reads them from the `disk` section of its
//! configuration, and passes them to [`Store::open`](super::Store::open).

/// The settings of the store.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreOptions {
    /// Bytes of the file system that writes leave free. Writes are refused below this limit, and accepted again above
    /// 5/4 of it. Default: 1/20 of the file system, at most 1 GiB. 0: writes are refused only when the disk is full.
    pub reserve_bytes: Option<u64>,
    /// Bytes above the reserve that moves, repairs and hints leave free for the writes of clients. Default: 1/20 of the
    /// node's data and the free space together. 0: they stop only when clients are refused too.
    pub copy_margin_bytes: Option<u64>,
    /// Memory in bytes for recently written or read values, in addition to the engine's block cache. 0: no such cache.
    pub recent_bytes: u64,
    /// Maximum size of the hints kept for other nodes, in bytes. Default: 1/20 of the file system, at most 1 GiB. 0: no
    /// hints are kept.
    pub hint_bytes: Option<u64>,
    /// Age in seconds, 60 to 2,592,000, after which a hint is handed to another replica of the key and left to
    /// anti-entropy.
    pub hint_age_s: u32,
}

impl StoreOptions {
    /// Returns an error with the name of an invalid setting and its allowed range.
    pub fn validate(&self) -> Result<(), String> {
        match self.hint_age_s {
            60..=2_592_000 => Ok(()),
            age => Err(format!("hint_age_s = {age}: must be from 60 to 2592000")),
        }
    }
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            reserve_bytes: None,
            copy_margin_bytes: None,
            recent_bytes: 16 << 20,
            hint_bytes: None,
            hint_age_s: 86_400,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_allowed_and_a_bad_age_is_named() {
        StoreOptions::default().validate().unwrap();
        let bad = StoreOptions { hint_age_s: 59, ..StoreOptions::default() };
        assert_eq!(bad.validate().unwrap_err(), "hint_age_s = 59: must be from 60 to 2592000");
    }
}

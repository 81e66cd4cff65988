//! The `--ttl` flag of `rondo restore` and `rondo load`. It replaces the expiry that values have in a backup or a file.

use std::str::FromStr;

use jiff::Timestamp;
use rondo_storage::versions::Ttl;

/// The TTL that every value gets. With `None`, values do not expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NewTtl(Option<Ttl>);

impl NewTtl {
    /// Returns the expiry time of a value that is written now, in µs since 1970. 0 means never.
    ///
    /// It uses this machine's clock, because siblings can only be sent with an expiry time, not with a TTL.
    pub(crate) fn expires_us(self) -> u64 {
        let Some(ttl) = self.0 else { return 0 };

        let now_us = Timestamp::now().as_microsecond().try_into().unwrap_or_default();
        ttl.after(now_us)
    }
}

impl FromStr for NewTtl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if rondo_text::is_word(text, "none") {
            return Ok(Self(None));
        }

        let ttl = text.parse().map_err(|why| format!("a TTL is {why}, or none"))?;
        Ok(Self(Some(ttl)))
    }
}

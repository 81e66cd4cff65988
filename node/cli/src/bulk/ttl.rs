//! `--ttl` of `rondo restore` and `rondo load`, which replaces the expiry that values have in a backup or a file.

use std::str::FromStr;

use jiff::Timestamp;
use rondo_storage::versions::Ttl;

/// The TTL that every value gets. `None`: it does not expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NewTtl(Option<Ttl>);

impl NewTtl {
    /// When a value expires that is written now, in µs since 1970. 0 means never.
    ///
    /// This machine's clock decides, because the versions of a key with siblings can only be sent with a time of expiry.
    pub(crate) fn expires_us(self) -> u64 {
        self.0.map_or(0, |ttl| ttl.after(Timestamp::now().as_microsecond().try_into().unwrap_or_default()))
    }
}

impl FromStr for NewTtl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if rondo_text::is_word(text, "none") {
            return Ok(Self(None));
        }
        text.parse().map(|ttl| Self(Some(ttl))).map_err(|why| format!("a TTL is {why}, or none"))
    }
}

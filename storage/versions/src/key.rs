//! Defines `Key`, the validated name of an object: its bucket and key, with their token on the ring.

use std::fmt;

use bytes::Bytes;
pub use rondo_ring::KeyGroup;
use rondo_ring::Token;

/// The size of the token with which a row key begins.
const TOKEN_BYTES: usize = 8;
/// How many characters of an invalid bucket name its error shows.
const SHOWN_CHARS_MAX: usize = 64;

/// The checked bucket and key of an object. Clones share one allocation. The [`row`](Key::row) is the key of the
/// object's row on disk and its name between peers: token (8 bytes, big-endian) ‖ bucket ‖ 0 ‖ key.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key {
    row: Bytes,
    bucket_len: u8,
}

/// The reason why a bucket or key is invalid. Nothing was read or written.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum KeyError {
    #[error(
        "bucket {0:?}: 1 to 255 bytes of A-Z a-z 0-9 . _ - are allowed, but not \".\" or \"..\"; it may end in ~grouped"
    )]
    Bucket(String),
    #[error("the key is empty: 1 to 1,024 bytes are allowed")]
    Empty,
    #[error("the key has {0} bytes: 1 to 1,024 are allowed")]
    TooLong(usize),
    #[error("the key is not valid UTF-8")]
    NotUtf8,
    #[error("not a row key: {0}")]
    Row(&'static str),
}

impl Key {
    /// The maximum length of a bucket name in bytes.
    pub const BUCKET_BYTES_MAX: usize = 255;
    /// The maximum length of a key in bytes.
    pub const KEY_BYTES_MAX: usize = 1_024;

    /// Checks both names and computes the token.
    pub fn new(bucket: &str, key: &str) -> Result<Self, KeyError> {
        check_bucket(bucket)?;
        check_key(key.as_bytes())?;

        let token = Token::of(bucket.as_bytes(), key.as_bytes());
        let mut row = Vec::with_capacity(TOKEN_BYTES + bucket.len() + 1 + key.len());
        row.extend_from_slice(&token.0.to_be_bytes());
        row.extend_from_slice(bucket.as_bytes());
        row.push(0);
        row.extend_from_slice(key.as_bytes());
        Ok(Self { row: Bytes::from(row), bucket_len: bucket.len() as u8 })
    }

    /// Parses a row key. It comes from a disk or a peer, so everything is checked, including the token.
    pub fn from_row(row: Bytes) -> Result<Self, KeyError> {
        let names = row.get(TOKEN_BYTES..).ok_or(KeyError::Row("shorter than a token"))?;
        let separator =
            names.iter().position(|&byte| byte == 0).ok_or(KeyError::Row("no zero byte after the bucket"))?;

        let bucket = &names[..separator];
        let bucket = std::str::from_utf8(bucket).map_err(|_| KeyError::Row("the bucket is not valid UTF-8"))?;
        check_bucket(bucket)?;

        let key = &names[separator + 1..];
        check_key(key)?;
        std::str::from_utf8(key).map_err(|_| KeyError::NotUtf8)?;

        let token = Token::of(bucket.as_bytes(), key);
        if row[..TOKEN_BYTES] != token.0.to_be_bytes() {
            return Err(KeyError::Row("the token does not match the bucket and key"));
        }

        let bucket_len = separator as u8;
        Ok(Self { row, bucket_len })
    }

    /// The row key: token ‖ bucket ‖ 0 ‖ key.
    #[inline]
    pub fn row(&self) -> &Bytes {
        &self.row
    }

    /// The key of the object's row in the names index, which has the keys in byte order for listings: bucket ‖ 0 ‖ key.
    pub fn name(&self) -> Bytes {
        self.row.slice(TOKEN_BYTES..)
    }

    /// The name of the bucket.
    #[inline]
    pub fn bucket(&self) -> &str {
        let end = TOKEN_BYTES + usize::from(self.bucket_len);
        std::str::from_utf8(&self.row[TOKEN_BYTES..end]).expect("a checked bucket is ASCII")
    }

    /// The key inside the bucket.
    pub fn key(&self) -> &str {
        let start = TOKEN_BYTES + usize::from(self.bucket_len) + 1;
        std::str::from_utf8(&self.row[start..]).expect("a checked key is UTF-8")
    }

    /// The group of the key. `None` if the bucket has no groups.
    pub fn group(&self) -> Option<KeyGroup<'_>> {
        KeyGroup::of_key(self.bucket(), self.key())
    }

    /// The position of the key on the ring.
    #[inline]
    pub fn token(&self) -> Token {
        let bytes = self.row[..TOKEN_BYTES].try_into().expect("a row key starts with the token's 8 bytes");
        Token(u64::from_be_bytes(bytes))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bucket(), self.key())
    }
}

/// Returns an error if the bucket name is invalid.
pub fn check_bucket(bucket: &str) -> Result<(), KeyError> {
    let has_valid_length = (1..=Key::BUCKET_BYTES_MAX).contains(&bucket.len());

    // The suffix of a grouped bucket is exempt from the rules for characters.
    let stem = bucket.strip_suffix(KeyGroup::SUFFIX).unwrap_or(bucket);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');

    if has_valid_length && stem.bytes().all(is_allowed) && !matches!(stem, "" | "." | "..") {
        return Ok(());
    }
    Err(KeyError::Bucket(bucket.chars().take(SHOWN_CHARS_MAX).collect()))
}

fn check_key(key: &[u8]) -> Result<(), KeyError> {
    match key.len() {
        0 => Err(KeyError::Empty),
        len if len > Key::KEY_BYTES_MAX => Err(KeyError::TooLong(len)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_key_comes_apart_as_it_was_put_together() {
        let key = Key::new("fruit", "a/b\u{e9}").unwrap();
        let parsed = Key::from_row(key.row().clone()).unwrap();
        assert_eq!((parsed.bucket(), parsed.key(), parsed.token()), ("fruit", "a/b\u{e9}", key.token()));
        assert_eq!(parsed, key);
    }

    #[test]
    fn bad_names_are_refused_by_name() {
        assert!(matches!(Key::new("a/b", "k"), Err(KeyError::Bucket(_))));
        assert!(matches!(Key::new("..", "k"), Err(KeyError::Bucket(_))));
        assert!(matches!(Key::new(&"b".repeat(256), "k"), Err(KeyError::Bucket(_))));
        for bucket in ["~grouped", "b~", "b~group", "b~grouped~grouped", "b~grouped.late", "b~Grouped"] {
            assert!(matches!(Key::new(bucket, "k"), Err(KeyError::Bucket(_))), "{bucket}");
        }
        assert!(Key::new("b~grouped", "k").is_ok());
        assert_eq!(Key::new("b", ""), Err(KeyError::Empty));
        assert_eq!(Key::new("b", &"k".repeat(1_025)), Err(KeyError::TooLong(1_025)));
        assert!(Key::new(&"b".repeat(255), &"k".repeat(1_024)).is_ok());
    }

    #[test]
    fn a_row_with_anothers_token_is_refused() {
        let mut row = Key::new("b", "k").unwrap().row().to_vec();
        row[0] ^= 1;
        assert!(matches!(Key::from_row(row.into()), Err(KeyError::Row(_))));
    }
}

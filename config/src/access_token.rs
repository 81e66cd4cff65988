//! The text of access tokens, with which clients prove who they are.
//!
//! A token is either random, derived from the cluster secret, or chosen by an operator. Nodes store only its hash, and
//! compare that with the hash of the token in a request.

use std::fmt::{self, Write};

/// Every token begins like this, so that programs that search for leaked secrets recognise it.
const PREFIX: &str = "rondo_";
/// Number of random bytes in a token.
const RANDOM_BYTES: usize = 20;

/// The text of an access token. Nodes keep only its hash.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessToken(String);

impl AccessToken {
    /// Makes a token from random bytes.
    pub fn new(random: &[u8; RANDOM_BYTES]) -> Self {
        let mut text = PREFIX.to_string();
        for byte in random {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "{byte:02x}");
        }
        Self(text)
    }

    /// Derives a token from the cluster secret. The token allows everything, because the secret does too. An operator
    /// uses it to create the first token, or a new one when all others are lost.
    pub fn of_secret(secret: &[u8]) -> Self {
        let derived = blake3::derive_key("rondo 2026-12 access token 1", secret);
        Self::new(derived.first_chunk().expect("invariant: a derived key has 32 bytes"))
    }

    /// A token that an operator chose.
    pub fn given(text: &str) -> Self {
        Self(text.into())
    }

    /// Returns the hash that nodes keep. A fast hash is enough, because a token's 160 random bits cannot be guessed.
    pub fn hash(text: &str) -> [u8; 32] {
        *blake3::hash(text.as_bytes()).as_bytes()
    }

    /// Returns the text for the client.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessToken(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_recognisable_and_debug_hides_it() {
        let token = AccessToken::new(&[0xab; RANDOM_BYTES]);
        assert_eq!(token.as_str(), format!("rondo_{}", "ab".repeat(20)));
        assert!(!format!("{token:?}").contains("ab"));
        assert_ne!(AccessToken::hash(token.as_str()), AccessToken::hash("rondo_"));
    }
}

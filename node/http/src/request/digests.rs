//! Checks the body of a write against the digests that the client has sent with it.
//!
//! The headers are `Content-Digest` and `Repr-Digest` (RFC 9530), `Digest` (RFC 3230) and `Content-MD5` (RFC 1864),
//! which Terraform sends. A node never decompresses a body, so all of them are digests of the same bytes.
//!
//! The router [reads](Digests::read) the headers. The request's body then [adds](Digests::add) each piece as it
//! arrives, and [compares](Digests::finish) the results at its end.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::{HeaderMap, HeaderName};
use md5::{Digest as _, Md5};
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512};

use crate::problem::Problem;
use crate::request::params::title;

/// Maximum number of digests that are computed for one body.
const DIGESTS_MAX: usize = 8;

/// Whether this header or trailer has digests.
pub(crate) fn is_digest(name: &HeaderName) -> bool {
    matches!(name.as_str(), "content-digest" | "repr-digest" | "digest" | "content-md5")
}

/// The digests that a body must have.
#[derive(Default)]
pub(crate) struct Digests(Vec<ExpectedDigest>);

/// One digest that the client has sent, and the hasher that computes it again from the body.
struct ExpectedDigest {
    header: HeaderName,
    digest: Vec<u8>,
    hasher: Hasher,
}

enum Hasher {
    Md5(Md5),
    Sha(Context),
}

impl Digests {
    /// Reads all digests in the headers. Each header is a list such as `sha-256=:…:, md5=:…:`.
    pub(crate) fn read(headers: &HeaderMap) -> Result<Self, Problem> {
        let mut expected = Vec::new();
        let mut unknown_algorithm = None;

        for (header, value) in headers.iter().filter(|(name, _)| is_digest(name)) {
            let text = String::from_utf8_lossy(value.as_bytes());
            let refused = || invalid_header(header, &text);

            for member in text.split(',') {
                let (algorithm, encoded) = algorithm_and_digest(header, member).ok_or_else(refused)?;
                let Some(hasher) = Hasher::named(algorithm) else {
                    unknown_algorithm.get_or_insert_with(refused);
                    continue;
                };

                let digest = decode_digest(encoded).ok_or_else(refused)?;
                if expected.len() >= DIGESTS_MAX {
                    return Err(refused());
                }
                expected.push(ExpectedDigest { header: header.clone(), digest, hasher });
            }
        }

        // Unknown algorithms are skipped only if there is a known one too. Otherwise the client would rely on a check
        // that is not made.
        match unknown_algorithm {
            Some(problem) if expected.is_empty() => Err(problem),
            _ => Ok(Self(expected)),
        }
    }

    /// Whether nothing is left to compare.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the next piece of the body.
    pub(crate) fn add(&mut self, piece: &[u8]) {
        for expected in &mut self.0 {
            match &mut expected.hasher {
                Hasher::Md5(hasher) => hasher.update(piece),
                Hasher::Sha(hasher) => hasher.update(piece),
            }
        }
    }

    /// Compares the digests at the end of the body. The error is the name of a header that does not match.
    pub(crate) fn finish(&mut self) -> Result<(), String> {
        for ExpectedDigest { header, digest, hasher } in self.0.drain(..) {
            let is_same = match hasher {
                Hasher::Md5(hasher) => hasher.finalize()[..] == digest[..],
                Hasher::Sha(hasher) => hasher.finish().as_ref() == digest,
            };
            if !is_same {
                return Err(title(&header));
            }
        }
        Ok(())
    }
}

impl Hasher {
    fn named(algorithm: &str) -> Option<Self> {
        match algorithm.trim().to_ascii_lowercase().as_str() {
            "sha-256" => Some(Self::Sha(Context::new(&SHA256))),
            "sha-512" => Some(Self::Sha(Context::new(&SHA512))),
            "sha" => Some(Self::Sha(Context::new(&SHA1_FOR_LEGACY_USE_ONLY))),
            "md5" => Some(Self::Md5(Md5::new())),
            _ => None,
        }
    }
}

/// Splits one member of a header's list. `Content-MD5` has only the digest.
fn algorithm_and_digest<'a>(header: &HeaderName, member: &'a str) -> Option<(&'a str, &'a str)> {
    if header == "content-md5" { Some(("md5", member)) } else { member.split_once('=') }
}

/// Decodes base64. RFC 9530 puts it between colons, and allows parameters after it.
fn decode_digest(text: &str) -> Option<Vec<u8>> {
    let without_parameters = text.split(';').next()?.trim();
    let unpadded = without_parameters.trim_matches(':').trim_end_matches('=');
    STANDARD_NO_PAD.decode(unpadded).ok()
}

fn invalid_header(header: &HeaderName, text: &str) -> Problem {
    let allowed = format!("up to {DIGESTS_MAX} base64 digests, using sha-256, sha-512, sha or md5");
    Problem::parameter(&title(header), text, allowed)
}

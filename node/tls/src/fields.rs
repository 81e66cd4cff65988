//! Parses the fields of an X.509 certificate that rustls does not expose (RFC 5280, section 4.1).
//!
//! The fields serve to report expiry dates, to explain errors, and to sign with an existing authority. They play no
//! part in verifying a peer.

use std::path::Path;

use yasna::models::ObjectIdentifier;
use yasna::{ASN1ErrorKind, ASN1Result, Tag, parse_der};

use crate::TlsError;

/// The tag of a certificate's version, which is its first field. In DER, a *context tag* is a number that identifies
/// an optional field.
const VERSION_TAG: u64 = 0;

/// The context tag of a certificate's extensions, which are its last field.
const EXTENSIONS_TAG: u64 = 3;

/// Some fields of a certificate. The byte vectors are still encoded in DER.
pub(crate) struct CertificateFields {
    /// Whether the certificate is X.509 version 1, which has no extensions.
    pub(crate) is_version_1: bool,

    /// The name of the authority that has signed it.
    pub(crate) issuer: Vec<u8>,

    /// Its own name.
    pub(crate) subject: Vec<u8>,

    /// The algorithm and the bits of the public key (`SubjectPublicKeyInfo`).
    pub(crate) public_key: Vec<u8>,

    /// The end of its validity, in seconds since 1970.
    pub(crate) expires_s: i64,

    extensions: Vec<Vec<u8>>,
}

impl CertificateFields {
    /// Parses certificates. `file` is where they were read from, for the error message.
    pub(crate) fn parse_all(file: &Path, certificates: &[impl AsRef<[u8]>]) -> Result<Vec<Self>, TlsError> {
        let parsed: ASN1Result<_> = certificates.iter().map(|der| Self::parse(der.as_ref())).collect();
        parsed.map_err(|_| TlsError::new(file, "a certificate is damaged, or not in X.509 format"))
    }

    fn parse(der: &[u8]) -> ASN1Result<Self> {
        let invalid = || yasna::ASN1Error::new(ASN1ErrorKind::Invalid);

        // The first element of a certificate is the signed part (`TBSCertificate`), which has all the fields.
        let certificate = sequence_elements(der)?;
        let signed_part = certificate.first().ok_or_else(invalid)?;
        let fields = sequence_elements(signed_part)?;

        // Version 1 is the default, which DER leaves out.
        let first_field = fields.first().ok_or_else(invalid)?;
        let is_version_1 = tagged_content(first_field, VERSION_TAG).is_err();
        let after_version = if is_version_1 { &fields[..] } else { &fields[1..] };

        let [_serial, _algorithm, issuer, validity, subject, public_key, optional_fields @ ..] = after_version else {
            return Err(invalid());
        };
        let not_after = sequence_elements(validity)?.pop().ok_or_else(invalid)?;

        Ok(Self {
            is_version_1,
            issuer: issuer.clone(),
            subject: subject.clone(),
            public_key: public_key.clone(),
            expires_s: parse_time(&not_after)?,
            extensions: parse_extensions(optional_fields).unwrap_or_default(),
        })
    }

    /// The value of the extension with this object identifier.
    pub(crate) fn extension(&self, id: &[u64]) -> Option<Vec<u8>> {
        let id = yasna::encode_der(&ObjectIdentifier::from_slice(id));

        // An extension is a sequence of its identifier, an optional flag, and its value.
        let mut extensions = self.extensions.iter().filter_map(|extension| sequence_elements(extension).ok());
        let parts = extensions.find(|parts| parts.first() == Some(&id))?;
        parse_der(parts.last()?, |value| value.read_bytes()).ok()
    }
}

/// Splits a DER sequence into its elements.
pub(crate) fn sequence_elements(der: &[u8]) -> ASN1Result<Vec<Vec<u8>>> {
    parse_der(der, |reader| reader.collect_sequence_of(|element| element.read_der()))
}

/// The content of a value with this context tag. Fails if the value has another tag.
fn tagged_content(der: &[u8], tag: u64) -> ASN1Result<Vec<u8>> {
    parse_der(der, |reader| reader.read_tagged(Tag::context(tag), |inner| inner.read_der()))
}

/// Parses a time in either of the two formats that X.509 allows, and returns it in seconds since 1970.
fn parse_time(der: &[u8]) -> ASN1Result<i64> {
    if let Ok(time) = parse_der(der, |reader| reader.read_utctime()) {
        return Ok(time.datetime().unix_timestamp());
    }

    let time = parse_der(der, |reader| reader.read_generalized_time())?;
    Ok(time.datetime().unix_timestamp())
}

/// The extensions among the optional fields at the end of a certificate. `None` if there are none.
fn parse_extensions(optional_fields: &[Vec<u8>]) -> Option<Vec<Vec<u8>>> {
    let extensions = tagged_content(optional_fields.last()?, EXTENSIONS_TAG).ok()?;
    sequence_elements(&extensions).ok()
}

/// When a chain expires, in seconds since 1970: the earliest expiry of its leaf and of the issuers in the chain.
///
/// The chain may contain both an expired and a renewed certificate of the same issuer. Only the later expiry counts.
pub(crate) fn chain_expiry(chain: &[CertificateFields]) -> i64 {
    let Some(leaf) = chain.first() else { return i64::MAX };

    let mut expires_s = leaf.expires_s;
    for certificate in chain {
        if let Some(issuer_expires_s) = latest_issuer_expiry(std::slice::from_ref(certificate), chain) {
            expires_s = expires_s.min(issuer_expires_s);
        }
    }
    expires_s
}

/// The latest expiry of those `authorities` that one of the `certificates` names as its issuer. `None` if there is no
/// such authority.
pub(crate) fn latest_issuer_expiry(
    certificates: &[CertificateFields],
    authorities: &[CertificateFields],
) -> Option<i64> {
    authorities
        .iter()
        .filter(|authority| certificates.iter().any(|certificate| certificate.issuer == authority.subject))
        .map(|authority| authority.expires_s)
        .max()
}

//! The fields of a certificate that rustls does not show (RFC 5280, section 4.1). No trust is based on them.

use std::path::Path;

use yasna::models::ObjectIdentifier;
use yasna::{ASN1ErrorKind, ASN1Result, Tag, parse_der};

use crate::TlsError;

/// A certificate, split into parts in DER.
pub(crate) struct Fields {
    pub(crate) is_version_1: bool,
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    /// The algorithm and the bits of the public key.
    pub(crate) key: Vec<u8>,
    /// The end of its validity, in seconds since 1970.
    pub(crate) expires_s: i64,
    extensions: Vec<Vec<u8>>,
}

/// The elements of a sequence.
pub(crate) fn elements(der: &[u8]) -> ASN1Result<Vec<Vec<u8>>> {
    parse_der(der, |reader| reader.collect_sequence_of(|element| element.read_der()))
}

fn tagged(der: &[u8], tag: u64) -> ASN1Result<Vec<u8>> {
    parse_der(der, |reader| reader.read_tagged(Tag::context(tag), |inner| inner.read_der()))
}

impl Fields {
    /// Splits certificates that were read from this file.
    pub(crate) fn of(file: &Path, certificates: &[impl AsRef<[u8]>]) -> Result<Vec<Self>, TlsError> {
        let all: ASN1Result<_> = certificates.iter().map(|der| Self::parse(der.as_ref())).collect();
        all.map_err(|_| TlsError::new(file, "a certificate is damaged, or not in X.509 format"))
    }

    fn parse(der: &[u8]) -> ASN1Result<Self> {
        let invalid = || yasna::ASN1Error::new(ASN1ErrorKind::Invalid);
        let signed = elements(elements(der)?.first().ok_or_else(invalid)?)?;
        let is_version_1 = tagged(signed.first().ok_or_else(invalid)?, 0).is_err();
        let [_, _, issuer, validity, subject, key, rest @ ..] = &signed[usize::from(!is_version_1)..] else {
            return Err(invalid());
        };
        let end = elements(validity)?.pop().ok_or_else(invalid)?;
        let end = parse_der(&end, |time| Ok(*time.read_utctime()?.datetime()))
            .or_else(|_| parse_der(&end, |time| Ok(*time.read_generalized_time()?.datetime())))?;
        let extensions = rest.last().and_then(|last| elements(&tagged(last, 3).ok()?).ok()).unwrap_or_default();
        let (issuer, subject, key) = (issuer.clone(), subject.clone(), key.clone());
        Ok(Self { is_version_1, issuer, subject, key, expires_s: end.unix_timestamp(), extensions })
    }

    /// The value of an extension.
    pub(crate) fn extension(&self, id: &[u64]) -> Option<Vec<u8>> {
        let id = yasna::encode_der(&ObjectIdentifier::from_slice(id));
        let parts =
            self.extensions.iter().filter_map(|one| elements(one).ok()).find(|parts| parts.first() == Some(&id))?;
        parse_der(parts.last()?, |value| value.read_bytes()).ok()
    }
}

/// When a chain ends. It may have an expired authority beside a renewed one of the same name.
pub(crate) fn end_of(chain: &[Fields]) -> i64 {
    let issuers = chain.iter().filter_map(|one| end_of_issuers(std::slice::from_ref(one), chain));
    issuers.fold(chain.first().map_or(i64::MAX, |own| own.expires_s), i64::min)
}

/// When the last of these authorities ends that has the name of an issuer in the chain.
pub(crate) fn end_of_issuers(chain: &[Fields], authorities: &[Fields]) -> Option<i64> {
    let issuers = authorities.iter().filter(|authority| chain.iter().any(|one| one.issuer == authority.subject));
    issuers.map(|authority| authority.expires_s).max()
}

//! Loads an existing certificate authority (CA), so that `rondo cert` can sign certificates with it.
//!
//! The CA may come from `rondo cert` or from another program. rcgen, the library that signs, needs only its name, its
//! key identifier and its private key. This file takes the first two from the CA's certificate (`CertificateFields`),
//! and has rcgen build a self-signed *stand-in* certificate from all three.

use std::path::Path;

use rcgen::{
    CertificateParams, CertifiedIssuer, DistinguishedName, DnType, DnValue, KeyIdMethod, KeyPair, PublicKeyData,
};
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, UnixTime};
use yasna::{parse_der, tags};

use crate::fields::{CertificateFields, sequence_elements};
use crate::{TlsError, pem};

/// The object identifier of the extension `subjectKeyIdentifier`.
const KEY_IDENTIFIER: [u64; 4] = [2, 5, 29, 14];

/// The object identifier of the extension `basicConstraints`.
const BASIC_CONSTRAINTS: [u64; 4] = [2, 5, 29, 19];

/// Reads an authority and its key. The returned certificate is the stand-in, and not the original.
///
/// The file may contain several authorities. Of those that match the key, the one that expires last is used.
pub fn read_authority(file: &Path, key_file: &Path) -> Result<CertifiedIssuer<'static, KeyPair>, TlsError> {
    let certificates = CertificateFields::parse_all(file, &pem::read_certificates(file)?)?;
    let key = pem::read_key(key_file)?;

    let matching = certificates.iter().filter_map(|fields| Some((fields, matching_key_pair(fields, &key)?)));
    let Some((authority, key_pair)) = matching.max_by_key(|(fields, _)| fields.expires_s) else {
        return Err(TlsError::new(file, format!("does not match the key in {}", key_file.display())));
    };

    if !is_authority(authority) {
        return Err(TlsError::new(file, "this certificate cannot sign others: it lacks basicConstraints=CA:TRUE"));
    }
    if authority.expires_s < UnixTime::now().as_secs() as i64 {
        return Err(TlsError::new(file, "the CA has expired; create a new one in another directory"));
    }

    let unsupported_name =
        || TlsError::new(file, "Rondo cannot reproduce the name of this CA; sign with the program that created it");

    let mut params = CertificateParams::default();
    params.distinguished_name = parse_name(&authority.subject).ok_or_else(unsupported_name)?;
    if let Some(id) = key_identifier(authority) {
        params.key_identifier_method = KeyIdMethod::PreSpecified(id);
    }
    let issuer = CertifiedIssuer::self_signed(params, key_pair).map_err(|error| TlsError::new(key_file, error))?;

    // Verifiers compare names byte by byte. The stand-in's name can differ from the original, because rcgen keeps only
    // one attribute of each type.
    let stand_in = CertificateFields::parse_all(file, &[issuer.der()])?;
    if stand_in[0].subject != authority.subject {
        return Err(unsupported_name());
    }
    Ok(issuer)
}

/// Whether the certificate may sign others.
fn is_authority(fields: &CertificateFields) -> bool {
    // An X.509 version 1 certificate has no extensions that could mark it as a CA, so it is accepted without them.
    if fields.is_version_1 {
        return true;
    }

    // The first element of `basicConstraints` is the flag `cA`, which is true for a CA.
    let Some(extension) = fields.extension(&BASIC_CONSTRAINTS) else { return false };
    let Ok(constraints) = sequence_elements(&extension) else { return false };
    constraints.first() == Some(&yasna::encode_der(&true))
}

fn key_identifier(fields: &CertificateFields) -> Option<Vec<u8>> {
    let extension = fields.extension(&KEY_IDENTIFIER)?;
    parse_der(&extension, |id| id.read_bytes()).ok()
}

/// Converts the private key for rcgen. Returns `None` unless it belongs to this certificate.
fn matching_key_pair(fields: &CertificateFields, key: &PrivateKeyDer<'_>) -> Option<KeyPair> {
    let algorithm = sequence_elements(&fields.public_key).ok()?.into_iter().next()?;

    // rcgen reads only PKCS #8. The older formats (PKCS #1, SEC1) lack its algorithm field, so use the certificate's.
    let pkcs8 = match key {
        PrivateKeyDer::Pkcs8(_) => key.secret_der().to_vec(),
        _ => wrap_in_pkcs8(&algorithm, key.secret_der()),
    };

    let key_pair = KeyPair::try_from(pkcs8).ok()?;
    if key_pair.subject_public_key_info() != fields.public_key {
        return None;
    }
    Some(key_pair)
}

/// Wraps a key of an older format in PKCS #8: a sequence of version 0, the algorithm and the key (RFC 5208, section 5).
fn wrap_in_pkcs8(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|parts| {
            parts.next().write_u8(0);
            parts.next().write_der(algorithm);
            parts.next().write_bytes(key);
        });
    })
}

/// Converts an X.509 name for rcgen. A name is a sequence of sets, each of which normally has one attribute.
fn parse_name(der: &[u8]) -> Option<DistinguishedName> {
    let mut name = DistinguishedName::new();
    for set in sequence_elements(der).ok()? {
        let mut attributes = parse_der(&set, |set| set.collect_set_of(|attribute| attribute.read_der())).ok()?;
        let (kind, value) = parse_attribute(&attributes.pop()?)?;
        name.push(kind, value);
    }
    Some(name)
}

/// Converts one attribute of a name, such as `CN=Rondo`.
fn parse_attribute(der: &[u8]) -> Option<(DnType, DnValue)> {
    let parsed = parse_der(der, |attribute| {
        attribute.read_sequence(|parts| {
            let kind = parts.next().read_oid()?;
            let value = parts.next().read_tagged_der()?;
            Ok((kind, value))
        })
    });
    let (kind, value) = parsed.ok()?;

    // The type of the string is kept, because it is part of the name's bytes.
    let text = std::str::from_utf8(value.value()).ok()?;
    let value = match value.tag() {
        tags::TAG_PRINTABLESTRING => DnValue::PrintableString(text.try_into().ok()?),
        tags::TAG_IA5STRING => DnValue::Ia5String(text.try_into().ok()?),
        _ => DnValue::Utf8String(text.into()),
    };
    Some((DnType::from_oid(kind.components()), value))
}

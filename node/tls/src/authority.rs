//! An existing certificate authority, of `rondo cert` or of another program, as an issuer for rcgen.

use std::path::Path;

use rcgen::{
    CertificateParams, CertifiedIssuer, DistinguishedName, DnType, DnValue, KeyIdMethod, KeyPair, PublicKeyData,
};
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, UnixTime};
use yasna::{parse_der, tags};

use crate::fields::{Fields, elements};
use crate::{TlsError, pem};

const KEY_IDENTIFIER: [u64; 4] = [2, 5, 29, 14];
const BASIC_CONSTRAINTS: [u64; 4] = [2, 5, 29, 19];

/// Reads an authority and its key. The returned certificate has only the name and the key identifier of the original,
/// which is all that signing needs. The file may have further authorities.
pub fn read_authority(file: &Path, key_file: &Path) -> Result<CertifiedIssuer<'static, KeyPair>, TlsError> {
    let (all, key) = (Fields::of(file, &pem::chain(file)?)?, pem::key(key_file)?);
    let refused = |why: &str| TlsError::new(file, why);
    let fitting = all.iter().filter_map(|fields| Some((fields, key_of(fields, &key)?)));
    let (fields, key) = fitting
        .max_by_key(|(fields, _)| fields.expires_s)
        .ok_or_else(|| refused(&format!("does not match the key in {}", key_file.display())))?;
    if !is_authority(fields) {
        return Err(refused("this certificate cannot sign others: it lacks basicConstraints=CA:TRUE"));
    }
    if fields.expires_s < UnixTime::now().as_secs() as i64 {
        return Err(refused("the CA has expired; create a new one in another directory"));
    }
    let unusual = || refused("Rondo cannot reproduce the name of this CA; sign with the program that created it");
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&fields.subject).ok_or_else(unusual)?;
    if let Some(id) = fields.extension(&KEY_IDENTIFIER).and_then(|id| parse_der(&id, |id| id.read_bytes()).ok()) {
        params.key_identifier_method = KeyIdMethod::PreSpecified(id);
    }
    let issuer = CertifiedIssuer::self_signed(params, key).map_err(|error| TlsError::new(key_file, error))?;
    // Names are compared byte by byte, and rcgen keeps only one attribute of each type.
    if Fields::of(file, &[issuer.der()])?[0].subject == fields.subject { Ok(issuer) } else { Err(unusual()) }
}

fn is_authority(fields: &Fields) -> bool {
    let constraints = fields.extension(&BASIC_CONSTRAINTS).and_then(|value| elements(&value).ok());
    fields.is_version_1 || constraints.is_some_and(|parts| parts.first() == Some(&yasna::encode_der(&true)))
}

/// The key, if it is that of the certificate. rcgen reads only PKCS #8, so older formats are wrapped (RFC 5208, section 5).
fn key_of(fields: &Fields, key: &PrivateKeyDer<'_>) -> Option<KeyPair> {
    let algorithm = elements(&fields.key).ok()?.into_iter().next()?;
    let pkcs8 = match key {
        PrivateKeyDer::Pkcs8(_) => key.secret_der().to_vec(),
        _ => yasna::construct_der(|writer| {
            writer.write_sequence(|parts| {
                parts.next().write_u8(0);
                parts.next().write_der(&algorithm);
                parts.next().write_bytes(key.secret_der());
            });
        }),
    };
    KeyPair::try_from(pkcs8).ok().filter(|key| key.subject_public_key_info() == fields.key)
}

fn name(der: &[u8]) -> Option<DistinguishedName> {
    let mut name = DistinguishedName::new();
    for set in elements(der).ok()? {
        let attribute = parse_der(&set, |set| set.collect_set_of(|one| one.read_der())).ok()?.pop()?;
        let (kind, value) = parse_der(&attribute, |attribute| {
            attribute.read_sequence(|parts| Ok((parts.next().read_oid()?, parts.next().read_tagged_der()?)))
        })
        .ok()?;
        let text = std::str::from_utf8(value.value()).ok()?;
        let value = match value.tag() {
            tags::TAG_PRINTABLESTRING => DnValue::PrintableString(text.try_into().ok()?),
            tags::TAG_IA5STRING => DnValue::Ia5String(text.try_into().ok()?),
            _ => DnValue::Utf8String(text.into()),
        };
        name.push(DnType::from_oid(kind.components()), value);
    }
    Some(name)
}

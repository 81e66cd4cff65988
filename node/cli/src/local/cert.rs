//! `rondo cert`: creates a private certificate authority (CA), and TLS certificates for nodes that it signs.
//!
//! The Helm chart issues its certificate with the same [`Authority`], in `secret/certificate.rs`.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use clap::Args;
use jiff::{Span, Zoned};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use rondo_text::counted;

use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// How long the CA's own certificate is valid.
pub(super) const AUTHORITY_DAYS: u16 = 3_650;

const DIRECTORY_MODE: u32 = 0o700;
const KEY_MODE: u32 = 0o600;
const CERTIFICATE_MODE: u32 = 0o644;

/// `rondo cert`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CertArgs {
    /// One argument per node: its host names and IP addresses, separated by commas. The files are named after the first
    /// name
    #[arg(required = true, value_name = "NAME,…")]
    pub(crate) names: Vec<String>,

    /// Output directory. If it already contains a CA, that CA signs the new certificates
    #[arg(long, value_name = "DIR", default_value = "certs")]
    pub(crate) dir: PathBuf,

    /// Days until the certificates expire
    #[arg(long, default_value_t = 825, value_parser = clap::value_parser!(u16).range(1..=3_650))]
    pub(crate) days: u16,
}

/// The key and the certificate of a CA.
pub(super) struct Authority {
    pub(super) issuer: CertifiedIssuer<'static, KeyPair>,
}

/// A new certificate and its private key, both in PEM format.
pub(super) struct IssuedCertificate {
    pub(super) certificate: String,
    pub(super) key: String,
}

pub(crate) fn run(args: &CertArgs) -> Result<(), Failure> {
    let mut nodes = Vec::new();
    for argument in &args.names {
        nodes.push(parse_names(argument)?);
    }

    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&args.dir).map_err(io_failure(&args.dir))?;
    let authority = Authority::open_or_create(&args.dir)?;

    for names in &nodes {
        write_node_files(&authority, names, args)?;
    }
    Ok(())
}

/// Splits the argument of one node into host names and IP addresses. The first must be usable as a file name.
fn parse_names(argument: &str) -> Result<Vec<String>, Failure> {
    // An IPv6 address may be written in brackets.
    let names: Vec<String> =
        argument.split(',').map(|name| rondo_text::trim(name).trim_matches(['[', ']']).into()).collect();

    let first = &names[0];
    if first.is_empty() || first.contains('/') {
        return Err(Failure::Usage(format!("{first:?} is neither a host name nor an IP address")));
    }
    if matches!(first.to_lowercase().as_str(), "ca" | "ca-key") {
        return Err(Failure::Usage(format!("{first}.pem is reserved for the CA: put another name first")));
    }
    Ok(names)
}

/// Issues the certificate of one node, and writes it and its key.
fn write_node_files(authority: &Authority, names: &[String], args: &CertArgs) -> Result<(), Failure> {
    let issued = authority.sign(names, args.days)?;

    let first = &names[0];
    let certificate_file = args.dir.join(format!("{first}.pem"));
    let key_file = args.dir.join(format!("{first}-key.pem"));
    replace_file(&key_file, &issued.key, KEY_MODE)?;
    replace_file(&certificate_file, &issued.certificate, CERTIFICATE_MODE)?;

    print(&format!(
        "{file} and {key}: for {all}, valid for {}",
        counted(args.days, "day", "days"),
        file = certificate_file.display(),
        key = key_file.display(),
        all = names.join(", "),
    ))
}

impl Authority {
    /// Reads the CA in a directory, and first creates the files that it lacks. An existing file is never replaced.
    fn open_or_create(directory: &Path) -> Result<Self, Failure> {
        let certificate_file = directory.join("ca.pem");
        let key_file = directory.join("ca-key.pem");
        let shown = certificate_file.display();
        let key_shown = key_file.display();

        // A dangling symbolic link counts as a file, because its target may be on a disk that is not mounted.
        let has_certificate = certificate_file.symlink_metadata().is_ok();
        let has_key = key_file.symlink_metadata().is_ok();
        if has_certificate && !has_key {
            let advice = "restore the key, or create a new CA in another --dir";
            return Err(Failure::Failed(format!(
                "the CA certificate {shown} is missing its key {key_shown}: {advice}"
            )));
        }

        if !has_key {
            let key = generate_key().map_err(rcgen_failure(&key_file))?;
            replace_file(&key_file, &key.serialize_pem(), KEY_MODE)?;
        }

        if !has_certificate {
            let pem = rondo_text::read_pem(&key_file).map_err(io_failure(&key_file))?;
            let key = KeyPair::from_pem(&pem).map_err(rcgen_failure(&key_file))?;
            let authority = Self::self_signed(key)?;
            replace_file(&certificate_file, &authority.issuer.pem(), CERTIFICATE_MODE)?;

            print(&format!(
                "{shown}: the CA certificate. Give it to clients with --ca-file or RONDO_CA_FILE, and to nodes with \
                 --tls-ca-file\n\
                 {key_shown}: the CA key. Do not copy it to the nodes"
            ))?;
        }

        let issuer = rondo_tls::read_authority(&certificate_file, &key_file)
            .map_err(|error| Failure::Failed(error.to_string()))?;
        Ok(Self { issuer })
    }

    /// Creates a CA with this key and a new certificate.
    pub(super) fn self_signed(key: KeyPair) -> Result<Self, Failure> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "Rondo private authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_validity(&mut params, AUTHORITY_DAYS);

        let issuer = CertifiedIssuer::self_signed(params, key).map_err(rcgen_failure(Path::new("the CA")))?;
        Ok(Self { issuer })
    }

    /// Issues a certificate for these host names and IP addresses, with a new key.
    pub(super) fn sign(&self, names: &[String], days: u16) -> Result<IssuedCertificate, Failure> {
        let failed = rcgen_failure(Path::new(&names[0]));

        let mut params = CertificateParams::new(names).map_err(&failed)?;
        params.distinguished_name.push(DnType::CommonName, names[0].as_str());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, days);

        // A node is also a client, of the other nodes.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

        let key = generate_key().map_err(&failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(&failed)?;
        Ok(IssuedCertificate { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

/// Generates a P-256 key. With the library's default, P-384, a TLS handshake costs both sides several times the CPU
/// time.
pub(crate) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn set_validity(params: &mut CertificateParams, days: u16) {
    let days_from_now = |days: i32| {
        let date = Zoned::now().saturating_add(Span::new().days(days)).date();
        rcgen::date_time_ymd(date.year().into(), date.month() as u8, date.day() as u8)
    };

    // The validity starts yesterday, so that a machine whose clock is behind accepts the certificate.
    params.not_before = days_from_now(-1);
    params.not_after = days_from_now(days.into());
}

/// Replaces a file atomically, so that a node never reads half of it.
fn replace_file(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    rondo_platform::file::replace_with_mode(path, text.as_bytes(), mode).map_err(io_failure(path))
}

/// Returns a function for `map_err` that puts the path before the error.
fn io_failure(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::Failed(format!("{}: {error}", path.display()))
}

/// Returns a function for `map_err` that names the file or certificate before an error of the certificate library.
fn rcgen_failure(subject: &Path) -> impl Fn(rcgen::Error) -> Failure {
    move |error| Failure::Failed(format!("{}: {error}", subject.display()))
}

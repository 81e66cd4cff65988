//! `rondo cert`: a private certificate authority, and certificates that it signs.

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

/// How long the authority is valid, in days.
pub(super) const AUTHORITY_DAYS: u16 = 3_650;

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

/// The key and the certificate of the authority.
pub(super) struct Authority {
    pub(super) issuer: CertifiedIssuer<'static, KeyPair>,
}

pub(crate) fn run(args: &CertArgs) -> Result<(), Failure> {
    let nodes = args.names.iter().map(|names| names_of(names)).collect::<Result<Vec<_>, _>>()?;
    let dir = &args.dir;
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed(dir))?;
    let authority = Authority::in_folder(dir)?;
    for names in nodes {
        let first = &names[0];
        let (certificate, key) = authority.sign(&names, args.days)?;
        let (file, key_file) = (dir.join(format!("{first}.pem")), dir.join(format!("{first}-key.pem")));
        write(&key_file, &key, 0o600).map_err(failed(&key_file))?;
        write(&file, &certificate, 0o644).map_err(failed(&file))?;
        let (file, key, all) = (file.display(), key_file.display(), names.join(", "));
        print(&format!("{file} and {key}: for {all}, valid for {}", counted(args.days, "day", "days")))?;
    }
    Ok(())
}

fn names_of(node: &str) -> Result<Vec<String>, Failure> {
    let names: Vec<String> =
        node.split(',').map(|name| rondo_text::trim(name).trim_matches(['[', ']']).into()).collect();
    let first = &names[0];
    if first.is_empty() || first.contains('/') {
        return Err(Failure::Usage(format!("{first:?} is neither a host name nor an IP address")));
    }
    if ["ca", "ca-key"].contains(&&*first.to_lowercase()) {
        return Err(Failure::Usage(format!("{first}.pem is reserved for the CA: put another name first")));
    }
    Ok(names)
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::Failed(format!("{}: {error}", path.display()))
}

impl Authority {
    /// Reads the authority of a folder, or makes one. No file of an existing one is replaced.
    fn in_folder(dir: &Path) -> Result<Self, Failure> {
        let (file, key_file) = (dir.join("ca.pem"), dir.join("ca-key.pem"));
        let (shown, key_shown) = (file.display(), key_file.display());
        // A link counts too, although its target may be on a disk that is not mounted.
        let [has_certificate, has_key] = [&file, &key_file].map(|path| path.symlink_metadata().is_ok());
        if has_certificate && !has_key {
            let advice = "restore the key, or create a new CA in another --dir";
            return Err(Failure::Failed(format!(
                "the CA certificate {shown} is missing its key {key_shown}: {advice}"
            )));
        }
        if !has_key {
            let key = generate_key().map_err(refused(&key_file))?;
            write(&key_file, &key.serialize_pem(), 0o600).map_err(failed(&key_file))?;
        }
        if !has_certificate {
            let key = rondo_text::read_pem(&key_file).map_err(failed(&key_file))?;
            let new = Self::of(KeyPair::from_pem(&key).map_err(refused(&key_file))?)?;
            write(&file, &new.issuer.pem(), 0o644).map_err(failed(&file))?;
            print(&format!(
                "{shown}: the CA certificate. Give it to clients with --ca-file or RONDO_CA_FILE, and to nodes with \
                 --tls-ca-file\n\
                 {key_shown}: the CA key. Do not copy it to the nodes"
            ))?;
        }
        let read = rondo_tls::read_authority(&file, &key_file).map_err(|error| Failure::Failed(error.to_string()));
        read.map(|issuer| Self { issuer })
    }

    /// Makes the certificate of an authority with this key.
    pub(super) fn of(key: KeyPair) -> Result<Self, Failure> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "Rondo private authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_validity(&mut params, AUTHORITY_DAYS);
        let issuer = CertifiedIssuer::self_signed(params, key).map_err(refused(Path::new("the CA")))?;
        Ok(Self { issuer })
    }

    /// Returns a certificate for these names, and its key.
    pub(super) fn sign(&self, names: &[String], days: u16) -> Result<(String, String), Failure> {
        let refused = refused(Path::new(&names[0]));
        let mut params = CertificateParams::new(names).map_err(&refused)?;
        params.distinguished_name.push(DnType::CommonName, names[0].as_str());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // A node also connects to other nodes.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, days);
        let key = generate_key().map_err(&refused)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(&refused)?;
        Ok((certificate.pem(), key.serialize_pem()))
    }
}

/// Makes a key on P-256. With the library's default, P-384, a TLS handshake costs both sides several times the CPU time.
pub(crate) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Valid since yesterday, because clocks differ.
fn set_validity(params: &mut CertificateParams, days: u16) {
    let date = |days: i32| {
        let date = Zoned::now().saturating_add(Span::new().days(days)).date();
        rcgen::date_time_ymd(date.year().into(), date.month() as u8, date.day() as u8)
    };
    (params.not_before, params.not_after) = (date(-1), date(days.into()));
}

fn refused(of: &Path) -> impl Fn(rcgen::Error) -> Failure + use<> {
    let of = of.display().to_string();
    move |error| Failure::Failed(format!("{of}: {error}"))
}

/// Replaces a file at once, so that a node never reads half of it.
fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    rondo_platform::file::replace_with_mode(path, text.as_bytes(), mode)
}

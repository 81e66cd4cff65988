//! Opens an S3 bucket with the `AWS_…` variables. They are checked first: the client takes any text, and panics at the first
//! request if it does not fit into an address or a header.

use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};
use reqwest::Url;

use crate::error::told;

/// How often a request to S3 is repeated.
const RETRIES_MAX: usize = 8;
/// How long the server may send nothing. A download has no other time limit.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The server is silent during an upload. Four parts of 8 MiB share the link, so this is enough for 1 Mbit/s.
const UPLOAD_MAX: Duration = Duration::from_secs(300);
/// Longest `BUCKET/PREFIX` or address, in bytes. No key in S3 is longer.
const NAME_BYTES_MAX: usize = 1_024;

/// Opens `BUCKET/PREFIX`. Does not connect yet. The second client is for uploads.
#[allow(deprecated, reason = "the provider `ring` lacks post-quantum algorithms, but has far less C code to compile")]
pub(crate) fn open(place: &str) -> Result<[Arc<dyn ObjectStore>; 2], String> {
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    // Ceph has `tenant:bucket`.
    if !bucket.split(':').all(is_name) {
        return Err("expected a bucket name: s3://BUCKET/PREFIX, with letters, digits and . _ - in BUCKET".into());
    }
    if place.len() > NAME_BYTES_MAX {
        return Err(format!("the bucket and prefix are longer than {NAME_BYTES_MAX} bytes"));
    }
    let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
    // An error means that there is one already.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    refuse_profile()?;
    let options = authorities()?.into_iter().fold(ClientOptions::new(), ClientOptions::with_root_certificate);
    let client = |patience: Duration| -> Result<Arc<dyn ObjectStore>, String> {
        let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: 2 * patience, ..RetryConfig::default() };
        let builder = from_environment(options.clone().with_timeout_disabled().with_read_timeout(patience))?;
        // The address in `AWS_ENDPOINT_URL` says whether the connection is encrypted.
        let store = build(builder.with_bucket_name(bucket).with_allow_http(true).with_retry(retry));
        Ok(Arc::new(PrefixStore::new(store.map_err(|error| told(&error))?, prefix.clone())))
    };
    Ok([client(SILENCE_MAX)?, client(UPLOAD_MAX)?])
}

/// The client insists on root certificates of the system, which a server without TLS does not need.
fn build(builder: AmazonS3Builder) -> object_store::Result<impl ObjectStore> {
    let endpoint = [Setting::S3Endpoint, Setting::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    match builder.clone().build() {
        Err(_) if endpoint.is_some_and(|address| address.starts_with("http://")) => {
            builder.with_config(Setting::Client(ClientConfigKey::NoSystemCertificates), "true").build()
        }
        built => built,
    }
}

/// The value of a variable, unless it is empty.
fn variable(name: &str) -> Option<String> {
    Some(rondo_text::trim(&std::env::var_os(name)?.to_string_lossy()).to_owned()).filter(|value| !value.is_empty())
}

/// The client reads no profiles, and would act with the role of the machine. Keys in variables precede a profile anyway.
fn refuse_profile() -> Result<(), String> {
    match ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].into_iter().find(|name| variable(name).is_some()) {
        Some(name) if variable("AWS_ACCESS_KEY_ID").is_none() => Err(format!(
            "{name} is not supported: unset it, or set the variables printed by `aws configure export-credentials \
             --format env`"
        )),
        _ => Ok(()),
    }
}

/// The authorities that are trusted beside those of the system.
fn authorities() -> Result<Vec<Certificate>, String> {
    let Some(file) = variable("AWS_CA_BUNDLE") else { return Ok(Vec::new()) };
    let text = rondo_text::read_pem(file.as_ref()).map_err(|error| format!("AWS_CA_BUNDLE: {file}: {error}"))?;
    let found = Certificate::from_pem_bundle(text.as_bytes()).ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| format!("AWS_CA_BUNDLE: {file}: expected certificates in PEM format"))
}

/// An error names the variable, but not its value, which may be a secret.
fn from_environment(options: ClientOptions) -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new().with_client_options(options);
    // A bucket with Object Lock refuses an upload without a checksum.
    if !variable("AWS_REQUEST_CHECKSUM_CALCULATION").is_some_and(|when| rondo_text::is_word(&when, "when_required")) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with("AWS_")) else { continue };
        let Ok(setting) = name.to_ascii_lowercase().parse() else { continue };
        // A secret that was made from a file often ends with a line break.
        let value = rondo_text::trim(value.to_str().ok_or_else(|| format!("{name} is not UTF-8"))?);
        check(setting, value).map_err(|needed| format!("{name} is invalid: expected {needed}"))?;
        builder = builder.with_config(setting, value);
    }
    Ok(builder)
}

/// The error says what the setting needs.
fn check(setting: Setting, value: &str) -> Result<(), &'static str> {
    let (is_valid, needed) = match setting {
        Setting::Endpoint
        | Setting::S3Endpoint
        | Setting::StsEndpoint
        | Setting::MetadataEndpoint
        | Setting::ContainerCredentialsFullUri => (is_address(value), "an address with http:// or https://"),
        Setting::Region | Setting::DefaultRegion => (value.is_empty() || is_name(value), "a region such as eu-west-1"),
        Setting::AccessKeyId | Setting::Token | Setting::ContainerCredentialsRelativeUri => {
            (!value.contains(char::is_control), "one line without control characters")
        }
        _ => return Ok(()),
    };
    if is_valid { Ok(()) } else { Err(needed) }
}

/// The client reads each address with both parsers.
fn is_address(text: &str) -> bool {
    let has_scheme = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    text.len() <= NAME_BYTES_MAX && text.parse().is_ok_and(has_scheme) && Url::parse(text).is_ok()
}

fn is_name(text: &str) -> bool {
    (1..=255).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

//! Builds the clients for an S3 bucket from the `AWS_…` environment variables.
//!
//! The variables are validated here. The `object_store` library accepts any text, and panics at the first request if
//! the text does not fit into a URL or a header.

use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};
use reqwest::Url;

use crate::error::describe;

/// Maximum number of retries of a request.
const RETRIES_MAX: usize = 8;

/// How long the server may send nothing. A download has no other timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the server may send nothing during an upload. It responds only once it has a whole part. Up to four parts
/// of 8 MiB are sent at the same time, which takes 270 s at 1 Mbit/s.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// Longest `BUCKET/PREFIX` or URL, in bytes. No key in S3 is longer.
const NAME_BYTES_MAX: usize = 1_024;

/// Longest name of a bucket, a tenant or a region, in bytes.
const IDENTIFIER_BYTES_MAX: usize = 255;

/// Two clients for the same bucket and prefix, which differ only in their timeouts.
pub(crate) struct Clients {
    /// The client for everything but uploads.
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) uploads: Arc<dyn ObjectStore>,
}

/// Builds the clients for `BUCKET/PREFIX`. They do not connect yet.
#[allow(deprecated, reason = "the provider `ring` lacks post-quantum algorithms, but has far less C code to compile")]
pub(crate) fn open(location: &str) -> Result<Clients, String> {
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));

    // Ceph names a bucket `tenant:bucket`.
    if !bucket.split(':').all(is_identifier) {
        return Err("expected a bucket name: s3://BUCKET/PREFIX, with letters, digits and . _ - in BUCKET".into());
    }
    if location.len() > NAME_BYTES_MAX {
        return Err(format!("the bucket and prefix are longer than {NAME_BYTES_MAX} bytes"));
    }
    let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;

    // This fails only if the process already has a provider.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();

    refuse_profile()?;

    let mut options = ClientOptions::new();
    for certificate in extra_root_certificates()? {
        options = options.with_root_certificate(certificate);
    }

    let store = client(bucket, &prefix, &options, READ_TIMEOUT)?;
    let uploads = client(bucket, &prefix, &options, UPLOAD_TIMEOUT)?;
    Ok(Clients { store, uploads })
}

fn client(
    bucket: &str,
    prefix: &Path,
    options: &ClientOptions,
    timeout: Duration,
) -> Result<Arc<dyn ObjectStore>, String> {
    let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: 2 * timeout, ..RetryConfig::default() };
    let options = options.clone().with_timeout_disabled().with_read_timeout(timeout);

    // HTTP is allowed, so that the scheme in `AWS_ENDPOINT_URL` alone decides whether the connection is encrypted.
    let builder = builder_from_environment(options)?.with_bucket_name(bucket).with_allow_http(true).with_retry(retry);

    let store = build(builder).map_err(|error| describe(&error))?;
    Ok(Arc::new(PrefixStore::new(store, prefix.clone())))
}

fn build(builder: AmazonS3Builder) -> object_store::Result<impl ObjectStore> {
    let endpoint = [Setting::S3Endpoint, Setting::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    let is_plain_http = endpoint.is_some_and(|url| url.starts_with("http://"));

    // The library fails on a system without root certificates, although a server without TLS does not need them.
    let built = builder.clone().build();
    if built.is_err() && is_plain_http {
        return builder.with_config(Setting::Client(ClientConfigKey::NoSystemCertificates), "true").build();
    }
    built
}

/// The trimmed value of an environment variable, unless it is empty.
fn variable(name: &str) -> Option<String> {
    let raw = std::env::var_os(name)?;
    let value = rondo_text::trim(&raw.to_string_lossy()).to_owned();
    if value.is_empty() { None } else { Some(value) }
}

/// Fails if the user expects an AWS profile to apply. The library reads no profiles, and would silently use the
/// machine's role instead.
fn refuse_profile() -> Result<(), String> {
    let profile_variable = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].into_iter().find(|name| variable(name).is_some());
    let Some(name) = profile_variable else { return Ok(()) };

    // Keys in the environment take precedence over a profile anyway.
    if variable("AWS_ACCESS_KEY_ID").is_some() {
        return Ok(());
    }

    Err(format!(
        "{name} is not supported: unset it, or set the variables printed by `aws configure export-credentials \
             --format env`"
    ))
}

/// The certificate authorities that are trusted in addition to the system's.
fn extra_root_certificates() -> Result<Vec<Certificate>, String> {
    let Some(file) = variable("AWS_CA_BUNDLE") else { return Ok(Vec::new()) };
    let text = rondo_text::read_pem(file.as_ref()).map_err(|error| format!("AWS_CA_BUNDLE: {file}: {error}"))?;

    match Certificate::from_pem_bundle(text.as_bytes()) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(format!("AWS_CA_BUNDLE: {file}: expected certificates in PEM format")),
    }
}

/// Applies each `AWS_…` variable that the library knows. An error names the variable, but not its value, which may be a
/// secret.
fn builder_from_environment(options: ClientOptions) -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new().with_client_options(options);

    // Uploads have a checksum by default, because a bucket with Object Lock requires one.
    let checksum_setting = variable("AWS_REQUEST_CHECKSUM_CALCULATION");
    let omits_checksums = checksum_setting.is_some_and(|when| rondo_text::is_word(&when, "when_required"));
    if !omits_checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with("AWS_")) else { continue };
        let Ok(setting) = name.to_ascii_lowercase().parse() else { continue };
        let value = value.to_str().ok_or_else(|| format!("{name} is not UTF-8"))?;

        // A secret that was made from a file often ends with a line break.
        let value = rondo_text::trim(value);

        validate(setting, value).map_err(|needed| format!("{name} is invalid: expected {needed}"))?;
        builder = builder.with_config(setting, value);
    }
    Ok(builder)
}

/// Checks a value that will be part of a URL or a header. The error describes a valid value.
fn validate(setting: Setting, value: &str) -> Result<(), &'static str> {
    match setting {
        Setting::Endpoint
        | Setting::S3Endpoint
        | Setting::StsEndpoint
        | Setting::MetadataEndpoint
        | Setting::ContainerCredentialsFullUri
            if !is_http_url(value) =>
        {
            Err("an address with http:// or https://")
        }

        Setting::Region | Setting::DefaultRegion if !value.is_empty() && !is_identifier(value) => {
            Err("a region such as eu-west-1")
        }

        Setting::AccessKeyId | Setting::Token | Setting::ContainerCredentialsRelativeUri
            if value.contains(char::is_control) =>
        {
            Err("one line without control characters")
        }

        _ => Ok(()),
    }
}

/// The library parses each address both as a `Uri` and as a `Url`, so both parsers must accept it.
fn is_http_url(text: &str) -> bool {
    let has_scheme = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    text.len() <= NAME_BYTES_MAX && text.parse().is_ok_and(has_scheme) && Url::parse(text).is_ok()
}

/// Whether a text can be the name of a bucket, a tenant or a region.
fn is_identifier(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=IDENTIFIER_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

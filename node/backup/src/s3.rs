//! Opens an S3 bucket with the `AWS_…` variables. They are checked first: the client takes any text, and panics at the first
//! request if it does not fit into an address or a header.

use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};
use reqwest::Url;

/// How often a request to S3 is repeated, and for how long.
const RETRIES_MAX: usize = 8;
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest `BUCKET/PREFIX` or address, in bytes. No key in S3 is longer.
const NAME_BYTES_MAX: usize = 1_024;

/// Opens `BUCKET/PREFIX`. Does not connect yet.
#[allow(deprecated, reason = "the provider `ring` lacks post-quantum algorithms, but has far less C code to compile")]
pub(crate) fn open(place: &str) -> Result<Arc<dyn ObjectStore>, String> {
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    // Ceph has `tenant:bucket`.
    if !bucket.split(':').all(is_name) {
        return Err(
            "the name of a bucket is needed: s3://BUCKET/PREFIX, with letters, digits and . _ - in BUCKET".into()
        );
    }
    if place.len() > NAME_BYTES_MAX {
        return Err(format!("bucket and prefix have more than {NAME_BYTES_MAX} bytes"));
    }
    let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
    // An error means that there is one already.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
    // The address in `AWS_ENDPOINT_URL` says whether the connection is encrypted.
    let builder = from_environment()?.with_bucket_name(bucket).with_allow_http(true).with_retry(retry);
    let store = builder.build().map_err(|error| error.to_string())?;
    Ok(Arc::new(PrefixStore::new(store, prefix)))
}

/// An error names the variable, but not its value, which may be a secret.
fn from_environment() -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new();
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with("AWS_")) else { continue };
        let Ok(setting) = name.to_ascii_lowercase().parse() else { continue };
        // A secret that was made from a file often ends with a line break.
        let value = rondo_text::trim(value.to_str().ok_or_else(|| format!("{name} is not UTF-8"))?);
        check(setting, value).map_err(|needed| format!("{name} is invalid: {needed} is needed"))?;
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

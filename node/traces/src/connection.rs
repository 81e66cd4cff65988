//! The connection to the collector. The library reads most `OTEL_*` variables, and this file reads the others.

use std::error::Error;
use std::time::Duration;

use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use reqwest::blocking::Client;
use reqwest::{Certificate, Identity};

const PATH: &str = "/v1/traces";
/// The default of OpenTelemetry.
const TIMEOUT_MS: u64 = 10_000;

/// An empty variable counts as not set.
pub(crate) fn variable(name: &str) -> Option<String> {
    Some(std::env::var(name).ok()?.trim().to_owned()).filter(|value| !value.is_empty())
}

fn option(name: &str) -> Option<String> {
    variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}")).or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

fn is(value: Option<String>, word: &str) -> bool {
    value.is_some_and(|value| value.eq_ignore_ascii_case(word))
}

/// `None` if no collector is named, or traces are turned off.
pub(crate) fn open(endpoint: Option<&str>) -> Result<Option<SpanExporter>, Box<dyn Error>> {
    if is(variable("OTEL_SDK_DISABLED"), "true") || is(variable("OTEL_TRACES_EXPORTER"), "none") {
        return Ok(None);
    }
    let builder = SpanExporter::builder().with_http().with_protocol(Protocol::HttpBinary);
    let builder = match endpoint {
        Some(base) => builder.with_endpoint([base.trim_end_matches('/').trim_end_matches(PATH), PATH].concat()),
        None if option("ENDPOINT").is_none() => return Ok(None),
        None if is(option("PROTOCOL"), "grpc") => {
            return Err("OTEL_EXPORTER_OTLP_PROTOCOL is grpc, but Rondo speaks http/protobuf (port 4318)".into());
        }
        None => builder,
    };
    Ok(Some(builder.with_http_client(client()?).build()?))
}

#[allow(deprecated, reason = "as in `rondo-tls`: `ring` has far less C code to compile")]
fn client() -> Result<Client, Box<dyn Error>> {
    // An error means that there is one already.
    drop(tokio_rustls::rustls::crypto::ring::default_provider().install_default());
    let read = |file: String| rondo_text::read_pem(file.as_ref()).map_err(|error| format!("{file}: {error}"));
    let timeout_ms = option("TIMEOUT").and_then(|text| text.parse().ok()).filter(|ms| *ms > 0);
    let mut client = Client::builder().timeout(Duration::from_millis(timeout_ms.unwrap_or(TIMEOUT_MS)));
    if let Some(file) = option("CERTIFICATE") {
        client = client.tls_certs_only(Certificate::from_pem_bundle(read(file)?.as_bytes())?);
    }
    if let Some((certificate, key)) = option("CLIENT_CERTIFICATE").zip(option("CLIENT_KEY")) {
        client = client.identity(Identity::from_pem([read(certificate)?, read(key)?].join("\n").as_bytes())?);
    }
    Ok(client.build()?)
}

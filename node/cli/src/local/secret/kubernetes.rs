//! `rondo secret kubernetes`: creates the secrets that a release of the Helm chart lacks.
//!
//! The chart runs this command in a job. Existing secrets are kept, except that the TLS certificate may be reissued.

use clap::Args;
use rondo_config::AccessToken;
use rondo_kubernetes::{ApiServer, Kind};
use serde_json::{Value, json};

use super::certificate::CertificateArgs;
use super::random_bytes;
use crate::local::helm_hook::api_server;
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// The secrets to make.
#[derive(Clone, Debug, Args)]
pub(crate) struct Secrets {
    /// Secret with the keys secret and admin-token
    #[arg(long, value_name = "SECRET", required_unless_present_any = ["tls", "token"])]
    cluster: Option<String>,

    /// Secret with a ten-year certificate, its key and the CA bundle. The CA key is stored in SECRET-ca
    #[arg(long, value_name = "SECRET", requires = "names")]
    tls: Option<String>,

    #[command(flatten)]
    certificate: CertificateArgs,

    /// Secret with the key token, for `rondo apply`. Can be repeated
    #[arg(long, value_name = "SECRET")]
    token: Vec<String>,
}

impl Secrets {
    pub(super) async fn create_missing(&self) -> Result<(), Failure> {
        let api = api_server()?;

        if let Some(name) = &self.cluster {
            let data = json!({"secret": random_token()?, "admin-token": random_token()?});
            create_if_missing(&api, name, data).await?;
        }

        if let Some(name) = &self.tls {
            let outcome = self.certificate.ensure(&api, name).await?;
            print(&format!("{name}: {outcome}"))?;
        }

        for name in &self.token {
            let data = json!({"token": random_token()?});
            create_if_missing(&api, name, data).await?;
        }
        Ok(())
    }
}

async fn create_if_missing(api: &ApiServer, name: &str, data: Value) -> Result<(), Failure> {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "Opaque", "stringData": data});
    let is_new = api.create(Kind::Secret, name, secret).await?;
    print(&format!("{name}: {}", if is_new { "created" } else { "kept" }))
}

/// Returns random text in the format of an access token. It also serves as a cluster secret.
fn random_token() -> Result<String, Failure> {
    let random = random_bytes()?;
    let token_bytes = random.first_chunk().expect("invariant: a token has less than 32 bytes");
    Ok(AccessToken::new(token_bytes).as_str().into())
}

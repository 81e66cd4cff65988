//! `rondo secret kubernetes`.

use clap::Args;
use rondo_config::AccessToken;
use rondo_kubernetes::{ApiServer, Kind};
use serde_json::{Value, json};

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
    certificate: super::certificate::Wanted,
    /// Secret with the key token, for `rondo apply`. Can be repeated
    #[arg(long, value_name = "SECRET")]
    token: Vec<String>,
}

impl Secrets {
    pub(super) async fn make(&self) -> Result<(), Failure> {
        let api = crate::local::helm_hook::api_server()?;
        if let Some(name) = &self.cluster {
            create(&api, name, json!({"secret": random_text()?, "admin-token": random_text()?})).await?;
        }
        if let Some(name) = &self.tls {
            print(&format!("{name}: {}", self.certificate.ensure(&api, name).await?))?;
        }
        for name in &self.token {
            create(&api, name, json!({"token": random_text()?})).await?;
        }
        Ok(())
    }
}

async fn create(api: &ApiServer, name: &str, data: Value) -> Result<(), Failure> {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "Opaque", "stringData": data});
    let is_new = api.create(Kind::Secret, name, secret).await?;
    print(&format!("{name}: {}", if is_new { "created" } else { "kept" }))
}

fn random_text() -> Result<String, Failure> {
    let random = super::random()?;
    Ok(AccessToken::new(random.first_chunk().expect("invariant: a token has less than 32 bytes")).as_str().into())
}

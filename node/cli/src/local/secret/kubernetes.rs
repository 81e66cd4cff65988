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
    /// Secret with a certificate for ten years, its key, and the certificate of a new authority
    #[arg(long, value_name = "SECRET", requires = "names")]
    tls: Option<String>,
    /// Host names for that certificate
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', requires = "tls")]
    names: Vec<String>,
    /// Secret with the key token, for `rondo apply`. Can be repeated
    #[arg(long, value_name = "SECRET")]
    token: Vec<String>,
}

impl Secrets {
    pub(super) async fn make(&self) -> Result<(), Failure> {
        let api = crate::local::helm_hook::api_server()?;
        if let Some(name) = &self.cluster {
            create(&api, name, "Opaque", json!({"secret": random_text()?, "admin-token": random_text()?})).await?;
        }
        if let Some(name) = &self.tls {
            let [authority, certificate, key] = crate::local::cert::with_own_authority(&self.names)?;
            create(
                &api,
                name,
                "kubernetes.io/tls",
                json!({"ca.crt": authority, "tls.crt": certificate, "tls.key": key}),
            )
            .await?;
        }
        for name in &self.token {
            create(&api, name, "Opaque", json!({"token": random_text()?})).await?;
        }
        Ok(())
    }
}

async fn create(api: &ApiServer, name: &str, kind: &str, data: Value) -> Result<(), Failure> {
    match api
        .create(Kind::Secret, name, json!({"apiVersion": "v1", "kind": "Secret", "type": kind, "stringData": data}))
        .await
    {
        Ok(is_new) => print(&format!("{name}: {}", if is_new { "created" } else { "kept" })),
        // Even a missing right may pass: `kubectl apply` can create the job before its role.
        Err(error) => Err(Failure::Unavailable(error.to_string())),
    }
}

fn random_text() -> Result<String, Failure> {
    let random = super::random()?;
    Ok(AccessToken::new(random.first_chunk().expect("invariant: a token has less than 32 bytes")).as_str().into())
}

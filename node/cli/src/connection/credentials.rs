//! Chooses the access token that commands send to a cluster.
//!
//! In order of precedence, it comes from `--token-file` or `--cluster-secret-file`, from `RONDO_TOKEN`, or from the
//! cluster secret in `RONDO_CLUSTER_SECRET_FILE`. The parsers of the two flags store their result for the whole
//! process, so commands need not pass it around.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{LazyLock, OnceLock};

use rondo_client::{Builder, Endpoint, TokenFile};
use rondo_config::{AccessToken, ClusterSecret, typed_path};

/// The credential from `--token-file` or `--cluster-secret-file`, whichever was parsed first.
static FROM_FLAG: OnceLock<Credential> = OnceLock::new();

static TOKEN_FROM_ENVIRONMENT: LazyLock<Option<String>> = LazyLock::new(|| {
    let token = non_blank_variable("RONDO_TOKEN")?;
    Some(rondo_text::trim(&token).into())
});

static TOKEN_FROM_LOCAL_SECRET: LazyLock<Option<String>> = LazyLock::new(|| {
    let file = non_blank_variable("RONDO_CLUSTER_SECRET_FILE")?;

    // An error is ignored, because the user may lack the permission to read the node's secret.
    let secret = ClusterSecret::read(typed_path(&file).as_ref()).ok()?;
    Some(AccessToken::of_secret(secret.as_bytes()).as_str().into())
});

enum Credential {
    /// A file with an access token. Each request uses the token that the file contains at that time.
    TokenFile(TokenFile),

    /// The token that is derived from the cluster secret. It allows everything, and cannot be revoked.
    SecretToken(AccessToken),
}

/// Parses `--token-file`, and makes all requests of this process use the token in that file.
pub(crate) fn token_file(file: &str) -> rondo_client::Result<PathBuf> {
    let token_file = TokenFile::open(typed_path(file))?;
    let _ = FROM_FLAG.set(Credential::TokenFile(token_file));

    Ok(file.into())
}

/// Parses `--cluster-secret-file`, and makes all requests of this process use the token derived from that secret.
pub(crate) fn secret_file(file: &str) -> Result<PathBuf, String> {
    let secret = ClusterSecret::read(file.as_ref()).map_err(|error| error.to_string())?;
    let token = AccessToken::of_secret(secret.as_bytes());
    let _ = FROM_FLAG.set(Credential::SecretToken(token));

    Ok(file.into())
}

/// Makes a client use the access token of this process.
pub(crate) fn authorize(builder: Builder) -> Builder {
    match FROM_FLAG.get() {
        Some(Credential::TokenFile(file)) => builder.shared_token_file(file.clone()),
        _ => builder.tokens(token),
    }
}

/// Returns the access token for a node, if there is one. Fails if the cluster secret's token would cross the network
/// unencrypted.
pub(crate) fn token(endpoint: &Endpoint) -> Result<Option<String>, String> {
    let is_local = is_this_machine(endpoint.host());

    match FROM_FLAG.get() {
        Some(Credential::TokenFile(file)) => Ok(Some(file.current())),
        Some(Credential::SecretToken(token)) if is_local || endpoint.is_tls() => Ok(Some(token.as_str().into())),
        Some(Credential::SecretToken(_)) => Err(format!(
            "{endpoint}: the cluster secret grants full access, so it is only sent over https:// or to \
                 this machine"
        )),
        None => {
            if let Some(token) = &*TOKEN_FROM_ENVIRONMENT {
                return Ok(Some(token.clone()));
            }

            // On a node's own machine, its cluster secret will do, so that an operator there needs no token.
            match &*TOKEN_FROM_LOCAL_SECRET {
                Some(token) if is_local => Ok(Some(token.clone())),
                _ => Ok(None),
            }
        }
    }
}

fn non_blank_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !rondo_text::trim(value).is_empty())
}

fn is_this_machine(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_stays_on_its_machine() {
        for (host, is_here) in [
            ("127.0.0.1", true),
            ("localhost", true),
            ("::1", true),
            ("10.0.0.1", false),
            ("127.0.0.1.example", false),
            ("rondo", false),
        ] {
            assert_eq!(is_this_machine(host), is_here, "{host}");
        }
    }
}

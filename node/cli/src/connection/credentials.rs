//! The access token with which the command line speaks to a cluster.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{LazyLock, OnceLock};

use rondo_client::{Builder, Endpoint, TokenFile};
use rondo_config::{AccessToken, ClusterSecret, typed_path};

/// What `--token-file` or `--cluster-secret-file` names. The first one counts.
static GIVEN: OnceLock<Given> = OnceLock::new();

enum Given {
    File(TokenFile),
    /// The token that the cluster secret stands for. It allows everything, and cannot be revoked.
    OfSecret(AccessToken),
}

/// Parses `--token-file`: from now on, all requests of this process have the access token that is in the file at the time.
pub(crate) fn token_file(file: &str) -> rondo_client::Result<PathBuf> {
    let _ = GIVEN.set(Given::File(TokenFile::open(typed_path(file))?));
    Ok(file.into())
}

/// Parses `--cluster-secret-file`: from now on, all requests have the token that the cluster secret stands for.
pub(crate) fn secret_file(file: &str) -> Result<PathBuf, String> {
    let secret = ClusterSecret::read(file.as_ref()).map_err(|error| error.to_string())?;
    let _ = GIVEN.set(Given::OfSecret(AccessToken::of_secret(secret.as_bytes())));
    Ok(file.into())
}

/// Gives a client the tokens of this process.
pub(crate) fn authorize(builder: Builder) -> Builder {
    match GIVEN.get() {
        Some(Given::File(file)) => builder.shared_token_file(file.clone()),
        _ => builder.tokens(token),
    }
}

/// The access token for a node, if there is one: the one of an argument or of `RONDO_TOKEN`. On the
/// node's own machine, its cluster secret will do, so that an operator there needs no token. Refuses to send the token of
/// the secret where others could read it.
pub(crate) fn token(endpoint: &Endpoint) -> Result<Option<String>, String> {
    static OF_VARIABLE: LazyLock<Option<String>> =
        LazyLock::new(|| variable("RONDO_TOKEN").map(|token| rondo_text::trim(&token).into()));
    static OF_SECRET: LazyLock<Option<String>> = LazyLock::new(|| {
        // The user of the command may have no right to read it.
        let secret = ClusterSecret::read(typed_path(&variable("RONDO_CLUSTER_SECRET_FILE")?).as_ref()).ok()?;
        Some(AccessToken::of_secret(secret.as_bytes()).as_str().into())
    });
    let is_here = is_this_machine(endpoint.host());
    match GIVEN.get() {
        Some(Given::File(file)) => Ok(Some(file.current())),
        Some(Given::OfSecret(token)) if is_here || endpoint.is_tls() => Ok(Some(token.as_str().into())),
        Some(Given::OfSecret(_)) => Err(format!(
            "{endpoint}: the cluster secret grants full access, so it is only sent over https:// or to \
                 this machine"
        )),
        None => Ok(OF_VARIABLE.clone().or_else(|| OF_SECRET.clone().filter(|_| is_here))),
    }
}

fn variable(name: &str) -> Option<String> {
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

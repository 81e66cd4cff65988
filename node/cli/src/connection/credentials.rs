//! The access token with which the command line speaks to a cluster.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::OnceLock;

use rondo_client::{Endpoint, read_token};
use rondo_config::{AccessToken, ClusterSecret, typed_path};

/// The token of `--token-file` or `--cluster-secret-file`.
static TOKEN: OnceLock<Token> = OnceLock::new();

struct Token {
    text: String,
    /// Whether it stands for the cluster secret, so that it allows everything and cannot be revoked.
    is_of_secret: bool,
}

impl Token {
    fn new(text: &str, is_of_secret: bool) -> Self {
        Self { text: text.into(), is_of_secret }
    }

    fn of_secret(secret: &ClusterSecret) -> Self {
        Self::new(AccessToken::of_secret(secret.as_bytes()).as_str(), true)
    }
}

/// Parses `--token-file`: from now on, all requests of this process have the access token in the file.
pub(crate) fn token_file(file: &str) -> rondo_client::Result<PathBuf> {
    // The arguments name one file.
    let _ = TOKEN.set(Token::new(&read_token(typed_path(file).as_ref())?, false));
    Ok(file.into())
}

/// Parses `--cluster-secret-file`: from now on, all requests have the token that the cluster secret stands for.
pub(crate) fn secret_file(file: &str) -> Result<PathBuf, String> {
    let secret = ClusterSecret::read(file.as_ref()).map_err(|error| error.to_string())?;
    let _ = TOKEN.set(Token::of_secret(&secret));
    Ok(file.into())
}

/// The access token for a node, if there is one: the one of an argument or of `RONDO_TOKEN`. On the
/// node's own machine, its cluster secret will do, so that an operator there needs no token. Refuses to send the token of
/// the secret where others could read it.
pub(crate) fn token(endpoint: &Endpoint) -> Result<Option<String>, String> {
    static GIVEN: OnceLock<Option<Token>> = OnceLock::new();
    static OF_SECRET: OnceLock<Option<Token>> = OnceLock::new();
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !rondo_text::trim(value).is_empty());
    let is_here = is_this_machine(endpoint.host());
    let given = GIVEN.get_or_init(|| variable("RONDO_TOKEN").map(|token| Token::new(rondo_text::trim(&token), false)));
    let Some(token) = TOKEN.get().or(given.as_ref()) else {
        // The user of the command may have no right to read it.
        let secret = || ClusterSecret::read(typed_path(&variable("RONDO_CLUSTER_SECRET_FILE")?).as_ref()).ok();
        let of_secret = OF_SECRET.get_or_init(|| Some(Token::of_secret(&secret()?))).as_ref().filter(|_| is_here);
        return Ok(of_secret.map(|token| token.text.clone()));
    };
    if token.is_of_secret && !is_here && !endpoint.is_tls() {
        return Err(format!("{endpoint}: the cluster secret opens everything, so it needs https:// or this machine"));
    }
    Ok(Some(token.text.clone()))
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

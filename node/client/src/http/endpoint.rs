//! Parses and formats the address of a node.

use std::str::FromStr;

use http::uri::{Authority, PathAndQuery};

use crate::Error;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// The address at which a node serves clients, or that of a proxy in front of it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    /// `host:port`, in lower case.
    authority: String,

    is_tls: bool,

    /// The path under which a proxy serves the API, without a slash at its end. Empty for a node.
    prefix: String,
}

impl FromStr for Endpoint {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let text = rondo_text::trim(text);
        let (is_tls, rest) = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            Some(_) => return Err(malformed()),
            None => (false, text),
        };

        let path_start = rest.find('/').unwrap_or(rest.len());
        let (authority, path) = rest.split_at(path_start);
        if !path.is_empty() && !is_plain_path(path) {
            return Err(malformed());
        }

        let authority = normalize_authority(authority, is_tls).ok_or_else(malformed)?;
        Ok(Self { authority, is_tls, prefix: path.trim_end_matches('/').into() })
    }
}

/// Whether this is a valid path without a query or a fragment.
fn is_plain_path(path: &str) -> bool {
    path.parse::<PathAndQuery>().is_ok_and(|parsed| parsed.path() == path)
}

/// Turns `host` or `host:port` into `host:port` in lower case. Returns `None` for any other text.
fn normalize_authority(text: &str, is_tls: bool) -> Option<String> {
    let parsed: Authority = text.parse().ok()?;

    let has_user_name = text.contains('@');
    if parsed.host().is_empty() || has_user_name {
        return None;
    }

    let authority = text.to_ascii_lowercase();
    if parsed.port().is_some() {
        return Some(authority);
    }

    // Something follows the host, but it is not a valid port.
    if parsed.host() != text {
        return None;
    }

    let port = if is_tls { HTTPS_PORT } else { HTTP_PORT };
    Some(format!("{authority}:{port}"))
}

fn malformed() -> Error {
    Error::invalid("expected http://HOST:PORT or https://HOST:PORT, optionally followed by a /PATH behind a proxy")
}

impl Endpoint {
    /// Returns true for `https://`.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns `host:port`.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns the request target for a path of the API: the endpoint's own path, if it has one, followed by `path`.
    pub fn target(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    /// Returns the endpoint of another node at `host:port`, with the same scheme as this one. Returns `None` if the
    /// address is invalid.
    pub fn beside(&self, authority: &str) -> Option<Self> {
        let scheme = self.scheme();
        format!("{scheme}://{authority}").parse().ok()
    }

    /// Returns the host, for which the node's certificate must be valid. An IPv6 address has no brackets.
    pub fn host(&self) -> &str {
        let host = match self.authority.rsplit_once(':') {
            Some((host, _port)) => host,
            None => &self.authority,
        };

        host.trim_start_matches('[').trim_end_matches(']')
    }

    /// Whether the API is served under a path, as only a proxy does.
    pub(crate) fn has_path(&self) -> bool {
        !self.prefix.is_empty()
    }

    fn scheme(&self) -> &'static str {
        if self.is_tls { "https" } else { "http" }
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}://{}{}", self.scheme(), self.authority, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_http_urls_or_host_and_port() {
        let parsed = |text: &str| text.parse::<Endpoint>().map(|e| e.to_string());
        assert_eq!(parsed("http://127.0.0.1:7700/").unwrap(), "http://127.0.0.1:7700");
        assert_eq!(parsed("https://shop/db/rondo/").unwrap(), "https://shop:443/db/rondo");
        assert_eq!(parsed(" HTTP://LocalHost:7700/Db\r").unwrap(), "http://localhost:7700/Db");
        assert_eq!(parsed("n1:7700").unwrap(), "http://n1:7700");
        assert_eq!(parsed("http://[::1]:7700").unwrap(), "http://[::1]:7700");
        assert_eq!(parsed("http://n1").unwrap(), "http://n1:80");
        assert_eq!(parsed("https://n1").unwrap(), "https://n1:443");
        assert_eq!("https://[::1]:7700".parse::<Endpoint>().unwrap().host(), "::1");
        assert!(parsed("ftp://n1:7700").unwrap_err().message().contains("https://"));
        for bad in [
            "",
            "http://",
            "http://a/b?c",
            "http://a/b#c",
            "http://a/b c",
            "a b",
            "u@h:1",
            "http://:7700",
            "h:x",
            "h:65536",
        ] {
            assert!(parsed(bad).is_err(), "{bad:?}");
        }
    }
}

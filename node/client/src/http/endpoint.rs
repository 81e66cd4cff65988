//! The address of a node.

use std::str::FromStr;

use crate::Error;

/// Address of a node's client listener, or of a proxy before it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    /// `host:port`.
    authority: String,
    is_tls: bool,
    /// The path under which a proxy serves the API, without a slash at its end. Empty for a node.
    prefix: String,
}

impl FromStr for Endpoint {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        const EXPECTED: &str =
            "expected http://HOST:PORT or https://HOST:PORT, optionally followed by a /PATH behind a proxy";
        let text = rondo_text::trim(text);
        let (is_tls, rest) = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            Some(_) => return Err(Error::invalid(EXPECTED)),
            None => (false, text),
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if !path.is_empty() && !path.parse::<http::uri::PathAndQuery>().is_ok_and(|parsed| parsed.path() == path) {
            return Err(Error::invalid(EXPECTED));
        }
        let parsed: http::uri::Authority = authority.parse().map_err(|_| Error::invalid(EXPECTED))?;
        if parsed.host().is_empty() || authority.contains('@') || parsed.port().is_none() && parsed.host() != authority
        {
            return Err(Error::invalid(EXPECTED));
        }
        let port = if is_tls { 443 } else { 80 };
        let authority = authority.to_ascii_lowercase();
        let authority = if parsed.port().is_some() { authority } else { format!("{authority}:{port}") };
        Ok(Self { authority, is_tls, prefix: path.trim_end_matches('/').into() })
    }
}

impl Endpoint {
    /// True for `https://`.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns `host:port`.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// The target of a request for this path of the API.
    pub fn target(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    /// Another node of the same cluster, which is reached in the same way.
    pub fn beside(&self, authority: &str) -> Option<Self> {
        let scheme = if self.is_tls { "https" } else { "http" };
        format!("{scheme}://{authority}").parse().ok()
    }

    /// The host, for which a certificate must be valid.
    pub fn host(&self) -> &str {
        let host = self.authority.rsplit_once(':').map_or(&*self.authority, |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}://{}{}", if self.is_tls { "https" } else { "http" }, self.authority, self.prefix)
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

//! Enforces the setting `allowed_hosts`, which protects against DNS rebinding:
//!
//! 1. A user opens an attacker's web page in a browser that can reach a node.
//! 2. The attacker makes the page's host name resolve to the address of the node.
//! 3. The browser now takes the node for the page's own origin, and lets the page send it any request.
//!
//! Only the name in `Host` gives such a request away. Nothing else tells it from the request of another program, so the
//! router checks all requests.

use std::net::Ipv4Addr;

use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;

use crate::problem::{Kind, Problem, excerpt};

/// Refuses a request for a name that is not allowed. An empty list allows all.
pub(crate) fn check(allowed: &[String], parts: &Parts) -> Result<(), Problem> {
    if allowed.is_empty() {
        return Ok(());
    }

    // HTTP/2 has the name in the URI.
    if let Some(authority) = parts.uri.authority() {
        check_authority(allowed, authority.as_str().as_bytes())?;
    }
    if let Some(host) = parts.headers.get(HOST) {
        check_authority(allowed, host.as_bytes())?;
    }
    Ok(())
}

/// Checks a host name with an optional port.
fn check_authority(allowed: &[String], sent: &[u8]) -> Result<(), Problem> {
    if sent.is_empty() || Authority::try_from(sent).is_ok_and(|authority| is_allowed(allowed, authority.host())) {
        return Ok(());
    }

    let host = excerpt(&String::from_utf8_lossy(sent));
    let detail = format!("{host:?} is not in this node's allowed_hosts setting (RONDO_ALLOWED_HOSTS)");
    Err(Problem::new(Kind::UnknownHost, detail).naming("Host", &host))
}

fn is_allowed(allowed: &[String], host: &str) -> bool {
    // No public name server answers for an IP address or for a name without a dot, so these cannot be rebound.
    let is_ip_address = host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok();
    if is_ip_address || !host.contains('.') {
        return true;
    }

    let host = normalised(host);
    allowed.iter().any(|pattern| matches_pattern(&host, &normalised(pattern)))
}

/// A pattern is a whole name, or `*` and the end of a name.
fn matches_pattern(host: &str, pattern: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => host == pattern,
    }
}

fn normalised(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_of_http_2_counts_like_a_host() {
        let (request, ()) = http::Request::get("https://b.example:7700/").body(()).unwrap().into_parts();
        let is_served = |name: &str| check(&[name.into()], &request).is_ok();
        assert_eq!(["a.example", "B.example.", "*.example", "*"].map(is_served), [false, true, true, true]);
        assert!(check(&[], &request).is_ok());
    }
}

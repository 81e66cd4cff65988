//! The setting `allowed_hosts`, against DNS rebinding.
//!
//! A web page can let its own name resolve to the address of a node. The browser then takes the node for the page's origin,
//! and only `Host` shows the difference. Nothing tells such a request from that of another program, so all are checked.

use std::net::Ipv4Addr;

use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;

use crate::problem::{Kind, Problem};

/// Refuses a request for a name that is not allowed. An empty list allows all.
pub(crate) fn check(allowed: &[String], parts: &Parts) -> Result<(), Problem> {
    if allowed.is_empty() {
        return Ok(());
    }
    // HTTP/2 has the name in the target.
    let target = parts.uri.authority().map(|authority| authority.as_str().as_bytes());
    let mut sent = target.into_iter().chain(parts.headers.get(HOST).map(|host| host.as_bytes()));
    let is_known = |sent: &[u8]| Authority::try_from(sent).is_ok_and(|authority| is_allowed(allowed, authority.host()));
    let Some(unknown) = sent.find(|sent| !sent.is_empty() && !is_known(sent)) else { return Ok(()) };
    let host: String = String::from_utf8_lossy(unknown).chars().take(100).collect();
    let detail = format!("{host:?} is not in this node's allowed_hosts setting (RONDO_ALLOWED_HOSTS)");
    Err(Problem::new(Kind::UnknownHost, detail).naming("Host", &host))
}

/// No public name server answers for an address, or for a name without a dot.
fn is_allowed(allowed: &[String], host: &str) -> bool {
    if !host.contains('.') || host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok() {
        return true;
    }
    let plain = |name: &str| name.trim_end_matches('.').to_ascii_lowercase();
    let host = plain(host);
    allowed
        .iter()
        .map(|name| plain(name))
        .any(|name| name.strip_prefix('*').map_or(host == name, |end| host.ends_with(end)))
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

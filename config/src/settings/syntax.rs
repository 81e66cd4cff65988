//! The syntax of the settings whose values are texts: names, log levels, URLs and addresses.
//!
//! Each function says whether a text is well formed. None of them resolves a name or opens a connection.

use std::net::IpAddr;

const NAME_BYTES_MAX: usize = 64;
const HOST_BYTES_MAX: usize = 255;

/// Whether a text can be the name of a node, a zone or a region.
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Whether a text is `NAME:LABEL`, as in the setting `restored`.
pub(super) fn is_name_and_label(text: &str) -> bool {
    text.split_once(':').is_some_and(|(name, label)| is_name(name) && is_name(label))
}

/// Whether a text is a log level, such as `info`, or a level for a part of the program, such as `rondo_peers=debug`.
///
/// A misspelt level must be refused here. The logger would take it for the name of a part, and log nothing.
pub(super) fn is_log_directive(text: &str) -> bool {
    let (part, level) = text.split_once('=').unwrap_or(("all", text));

    let levels = ["off", "error", "warn", "info", "debug", "trace"];
    let is_known_level = levels.iter().any(|known| known.eq_ignore_ascii_case(level));

    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':' | b'-');
    let is_valid_part = !part.is_empty() && part.bytes().all(is_allowed);

    is_known_level && is_valid_part
}

/// Whether a text is an origin as browsers send it: a scheme, a host and perhaps a port, with nothing after them.
pub(super) fn is_origin(text: &str) -> bool {
    let Some(host) = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")) else { return false };
    !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic() && !b"/?#@".contains(&byte))
}

/// Whether a text can be the address of a trace collector: an origin and perhaps a path, without a query or fragment.
pub(super) fn is_collector_url(text: &str) -> bool {
    // The path begins at the third slash, because the first two follow the scheme.
    let path_start = text.match_indices('/').nth(2).map_or(text.len(), |(at, _)| at);
    let (origin, path) = text.split_at(path_start);

    is_origin(origin) && path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte))
}

/// Whether a text can be in `allowed_hosts`: `*`, an IP address, or a domain name that may begin with `*.`.
pub(super) fn is_host_pattern(text: &str) -> bool {
    let is_address = text.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if text == "*" || is_address {
        return true;
    }

    let domain = text.strip_prefix("*.").unwrap_or(text);
    domain.trim_end_matches('.').split('.').all(is_name)
}

/// Whether a text is `host:port`, with a port from 1 to 65,535.
pub(super) fn is_host_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    is_host(host) && is_port(port)
}

fn is_host(text: &str) -> bool {
    if text.is_empty() || text.len() > HOST_BYTES_MAX {
        return false;
    }

    // Only an IPv6 address may have colons, and it must be in brackets.
    let is_bracketed = text.starts_with('[') && text.ends_with(']');
    if text.contains(':') && !is_bracketed {
        return false;
    }

    !text.chars().any(|c| c.is_whitespace() || matches!(c, '/' | '@'))
}

fn is_port(text: &str) -> bool {
    // `parse` alone would also accept a leading plus sign.
    let has_only_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    has_only_digits && text.parse::<u16>().is_ok_and(|port| port > 0)
}

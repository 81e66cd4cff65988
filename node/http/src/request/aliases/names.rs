//! Recognises header names that are not Rondo's own, but look like one of its options, such as `Write-Quorum`.
//!
//! The parent module then translates the header, or warns the client that it has no effect.

use http::{HeaderName, Method};

/// What a client has probably meant by a header. The text in a variant is the *option*: the name of Rondo's header
/// without `rondo-`, such as `w` or `ttl`.
///
/// The variants are in order of precedence: if two headers stand for the same option, the earlier variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HeaderMeaning<'a> {
    /// `X-Rondo-…`.
    Prefixed(&'a str),
    /// A read or write quorum.
    Quorum(&'a str),
    /// A consistency level: R on a read, and W on a write.
    Level(&'a str),
    /// A name that only resembles an option, such as `Max-Age`. Never obeyed, because the unit or format of its value
    /// is unknown, or because it may be meant for a proxy.
    Similar(&'a str),
    /// A standard header with an `X-` before it. Never obeyed, because earlier releases ignored it, and existing
    /// programs' writes could begin to fail.
    Standard(&'a str),
    /// `x-amz-meta-…`. Never obeyed.
    S3Metadata(&'a str),
    /// S3's header for a copy. Never obeyed: the PUT stores its own body, which is usually empty.
    CopySource,
}

impl<'a> HeaderMeaning<'a> {
    /// Returns `None` for Rondo's own headers, and for those that resemble no option.
    ///
    /// Proxies and tracers add headers such as `X-Cloud-Trace-Context`. None of them may match, because a strict bucket
    /// would then refuse every request.
    pub(super) fn of(name: &'a HeaderName, method: &Method) -> Option<Self> {
        let name = name.as_str();
        if name.starts_with("rondo-") || name == "x-rondo-path" {
            return None;
        }

        if matches!(*method, Method::PUT | Method::POST) {
            match name.strip_prefix("x-amz-") {
                Some("copy-source") => return Some(Self::CopySource),
                Some(option) if option.starts_with("meta-") => return Some(Self::S3Metadata(option)),
                _ => {}
            }
        }

        let after_prefix = name.strip_prefix("x-rondo-");
        let normalised = rondo_text::word(after_prefix.unwrap_or(name));
        let bare = normalised.strip_prefix("x-").unwrap_or(&normalised);

        // After `X-Rondo-`, these names mean the options themselves. `X-Rondo-Quorum` is thus strict or sloppy, whereas
        // a plain `Quorum` is taken for a consistency level below.
        if let Some(option) = after_prefix
            && matches!(bare, "r" | "w" | "quorum")
        {
            return Some(Self::Prefixed(option));
        }

        let level_option = if method.is_safe() { "r" } else { "w" };
        if let Some(meaning) = Self::of_quorum_name(bare, level_option) {
            return Some(meaning);
        }
        if let Some(option) = after_prefix {
            return Some(Self::Prefixed(option));
        }

        match bare {
            // Without `x-`, this is the standard header itself.
            "if-match" | "if-none-match" | "idempotency-key" => name.strip_prefix("x-").map(Self::Standard),
            // Web applications send `Expires: 0` to get past caches.
            "expires" if name == "expires" => None,
            _ => resembled_option(bare, level_option).map(Self::Similar),
        }
    }

    /// Recognises common names for R and W. `level_option` is the one of the two that applies to the request's method.
    fn of_quorum_name(name: &str, level_option: &'static str) -> Option<Self> {
        match name {
            "r" | "read-quorum" | "quorum-r" | "quorum-read" => Some(Self::Quorum("r")),
            "read-consistency" | "read-consistency-level" | "read-concern" => Some(Self::Quorum("r")),
            "w" | "write-quorum" | "quorum-w" | "quorum-write" => Some(Self::Quorum("w")),
            "write-consistency" | "write-consistency-level" | "write-concern" => Some(Self::Quorum("w")),
            "consistency" | "consistency-level" | "quorum" => Some(Self::Level(level_option)),
            _ => None,
        }
    }

    pub(super) fn option(self) -> &'a str {
        match self {
            Self::Prefixed(option)
            | Self::Quorum(option)
            | Self::Level(option)
            | Self::Similar(option)
            | Self::S3Metadata(option)
            | Self::Standard(option) => option,
            Self::CopySource => "copy-source",
        }
    }
}

/// The option that a name without its `x-` resembles.
fn resembled_option(name: &str, level_option: &'static str) -> Option<&'static str> {
    match name.trim_start_matches("riak-").trim_start_matches("rondo-") {
        "time-to-live" | "max-age" | "delete-after" | "delete-at" => Some("ttl"),
        expiry if expiry.starts_with("expir") => Some("ttl"),
        "context" | "causal-context" | "causality-token" | "vector-clock" | "version-vector" => Some("context"),
        "r" | "pr" | "consistent-read" => Some("r"),
        "w" | "pw" | "dw" | "n" | "acks" | "replicas" | "replication-factor" => Some("w"),
        other => other.split('-').find_map(|word| match word {
            "ttl" => Some("ttl"),
            "vclock" => Some("context"),
            "quorum" | "consistency" => Some(level_option),
            _ => None,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guesses_are_recognized_and_the_headers_of_proxies_are_not() {
        for (meaning, names) in [
            (Some(HeaderMeaning::Prefixed("quorum")), "X-Rondo-Quorum"),
            (Some(HeaderMeaning::Prefixed("meta-a_b")), "X-Rondo-Meta-A_B"),
            (Some(HeaderMeaning::Quorum("r")), "R X-R Read-Quorum X-Read-Consistency"),
            (Some(HeaderMeaning::Quorum("w")), "X-W X-Write-Quorum write_quorum X-Rondo-Write-Quorum"),
            (Some(HeaderMeaning::Level("w")), "Consistency X-Consistency-Level X-Quorum X-Rondo-Consistency"),
            (Some(HeaderMeaning::Similar("ttl")), "TTL X-TTL X-TTL-Seconds X-Expires Expires-In X-Delete-After"),
            (Some(HeaderMeaning::Similar("context")), "X-Riak-Vclock X-Context Vector-Clock"),
            (Some(HeaderMeaning::Similar("w")), "X-Riak-W Rondo_W X-Ms-Consistency-Level X-Replicas"),
            (Some(HeaderMeaning::Standard("idempotency-key")), "X-Idempotency-Key"),
            (None, "Idempotency-Key If-Match If-None-Match"),
            (None, "Rondo-W Rondo-Meta-Ttl X-Rondo-Path Expires Cache-Control X-Forwarded-For X-Amz-Expires"),
            (None, "X-Cloud-Trace-Context Request-Context Correlation-Context X-Ot-Span-Context X-Throttle"),
        ] {
            for name in names.split(' ') {
                assert_eq!(HeaderMeaning::of(&name.parse().unwrap(), &Method::PUT), meaning, "{name}");
            }
        }
    }
}

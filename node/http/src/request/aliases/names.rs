//! What the name of a header means, if it is not one of Rondo's own.

use http::{HeaderName, Method};

/// The header that a client has probably meant, without its `rondo-`. Of two for the same header, the earlier variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Meaning<'a> {
    /// `X-Rondo-…`.
    Prefixed(&'a str),
    /// A read or write quorum.
    Quorum(&'a str),
    /// A consistency level: R on a read, and W on a write.
    Level(&'a str),
    /// Never obeyed, because its unit or format is unknown, or because it may be meant for a proxy.
    Similar(&'a str),
    /// A standard header with an `X-` before it. Never obeyed, because writes that succeed today would be refused.
    Standard(&'a str),
    /// `x-amz-meta-…`. Never obeyed.
    S3Metadata(&'a str),
    /// S3's header for a copy. The PUT stores its own body, which is usually empty.
    CopySource,
}

impl<'a> Meaning<'a> {
    /// Proxies and tracers add headers such as `X-Cloud-Trace-Context`. None of them may match, because a strict bucket would
    /// then refuse every request.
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

        let prefixed = name.strip_prefix("x-rondo-");
        let level = if method.is_safe() { "r" } else { "w" };
        let spelled = rondo_text::word(prefixed.unwrap_or(name));
        let bare = spelled.strip_prefix("x-").unwrap_or(&spelled);
        match bare {
            "r" | "w" | "quorum" if prefixed.is_some() => prefixed.map(Self::Prefixed),
            "r" | "read-quorum" | "quorum-r" | "quorum-read" => Some(Self::Quorum("r")),
            "read-consistency" | "read-consistency-level" | "read-concern" => Some(Self::Quorum("r")),
            "w" | "write-quorum" | "quorum-w" | "quorum-write" => Some(Self::Quorum("w")),
            "write-consistency" | "write-consistency-level" | "write-concern" => Some(Self::Quorum("w")),
            "consistency" | "consistency-level" | "quorum" => Some(Self::Level(level)),
            "if-match" | "if-none-match" | "idempotency-key" if prefixed.is_none() => {
                name.strip_prefix("x-").map(Self::Standard)
            }
            _ if prefixed.is_some() => prefixed.map(Self::Prefixed),
            // Web applications send `Expires: 0` to get past caches.
            "expires" if name == "expires" => None,
            _ => resembled(bare, level).map(Self::Similar),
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
fn resembled(name: &str, level: &'static str) -> Option<&'static str> {
    match name.trim_start_matches("riak-").trim_start_matches("rondo-") {
        "time-to-live" | "max-age" | "delete-after" | "delete-at" => Some("ttl"),
        expiry if expiry.starts_with("expir") => Some("ttl"),
        "context" | "causal-context" | "causality-token" | "vector-clock" | "version-vector" => Some("context"),
        "r" | "pr" | "consistent-read" => Some("r"),
        "w" | "pw" | "dw" | "n" | "acks" | "replicas" | "replication-factor" => Some("w"),
        other => other.split('-').find_map(|word| match word {
            "ttl" => Some("ttl"),
            "vclock" => Some("context"),
            "quorum" | "consistency" => Some(level),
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
            (Some(Meaning::Prefixed("quorum")), "X-Rondo-Quorum"),
            (Some(Meaning::Prefixed("meta-a_b")), "X-Rondo-Meta-A_B"),
            (Some(Meaning::Quorum("r")), "R X-R Read-Quorum X-Read-Consistency"),
            (Some(Meaning::Quorum("w")), "X-W X-Write-Quorum write_quorum X-Rondo-Write-Quorum"),
            (Some(Meaning::Level("w")), "Consistency X-Consistency-Level X-Quorum X-Rondo-Consistency"),
            (Some(Meaning::Similar("ttl")), "TTL X-TTL X-TTL-Seconds X-Expires Expires-In X-Delete-After"),
            (Some(Meaning::Similar("context")), "X-Riak-Vclock X-Context Vector-Clock"),
            (Some(Meaning::Similar("w")), "X-Riak-W Rondo_W X-Ms-Consistency-Level X-Replicas"),
            (Some(Meaning::Standard("idempotency-key")), "X-Idempotency-Key"),
            (None, "Idempotency-Key If-Match If-None-Match"),
            (None, "Rondo-W Rondo-Meta-Ttl X-Rondo-Path Expires Cache-Control X-Forwarded-For X-Amz-Expires"),
            (None, "X-Cloud-Trace-Context Request-Context Correlation-Context X-Ot-Span-Context X-Throttle"),
        ] {
            for name in names.split(' ') {
                assert_eq!(Meaning::of(&name.parse().unwrap(), &Method::PUT), meaning, "{name}");
            }
        }
    }
}

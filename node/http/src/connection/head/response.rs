//! The error response for each reason to refuse a request head.
//!
//! The connection's guard sends it in place of the bare status that hyper would send.

use rondo_config::HttpLimits;

use super::BadHead;
use crate::problem::{Kind, Problem};

impl BadHead {
    /// The error response for this refusal.
    pub(crate) fn problem(self, limits: &HttpLimits) -> Problem {
        let (kind, detail) = match self {
            Self::PathTooLong => (Kind::UriTooLong, format!("the request line exceeds {} bytes", limits.head_bytes)),
            Self::HeadTooLarge => (Kind::HeadTooLarge, format!("the request head exceeds {} bytes", limits.head_bytes)),
            Self::TooManyFields => (Kind::HeadTooLarge, format!("more than {} header fields", limits.header_fields)),
            Self::BothLengths => {
                (Kind::BadRequest, "the request has both Content-Length and Transfer-Encoding; send only one".into())
            }
            Self::BadContentLength => (Kind::BadRequest, "Content-Length must be a single number".into()),
            Self::BadTransferEncoding => (Kind::BadRequest, "Transfer-Encoding must be chunked, and only once".into()),
            Self::BadRequestLine => {
                let allowed = "the first line must be METHOD /path HTTP/1.1, with one space between the parts";
                (Kind::BadRequest, allowed.into())
            }
            Self::BadTarget => {
                let allowed = "the request target must be a /path?query in UTF-8; < > # \" ` must be percent-encoded";
                (Kind::BadRequest, allowed.into())
            }
            Self::BadField => (Kind::BadRequest, "a header field is not of the form Name: value".into()),
            Self::FoldedField => {
                (Kind::BadRequest, "a header field begins with whitespace; folded fields are not allowed".into())
            }
            Self::ControlByte => (Kind::BadRequest, "the request head contains a control character".into()),
        };
        Problem::new(kind, detail)
    }
}

//! The conditions of a read (RFC 9110, sections 13.1.1 and 13.1.2).

use std::borrow::Cow;

use rondo_storage::store::Condition;
use smallvec::SmallVec;

use crate::problem::Problem;
use crate::request::conditions::{Preconditions, elements};

/// What decides between a 200, a 304 and a 412.
#[derive(Debug, Default)]
pub(crate) struct ReadConditions<'a> {
    pub(crate) if_match: Option<Condition>,
    /// The ETags in `If-None-Match`, which the client already has.
    known: SmallVec<[Cow<'a, str>; 2]>,
}

impl<'a> ReadConditions<'a> {
    pub(crate) fn read(sent: &Preconditions<'a>) -> Result<Self, Problem> {
        if sent.if_match.is_empty() && sent.if_none_match.is_empty() {
            return Ok(Self::default());
        }
        let etag = |text| {
            etag_of(text)
                .map(Cow::Borrowed)
                .ok_or_else(|| Problem::parameter("If-None-Match", text, "* or ETags in double quotes"))
        };
        let known = elements(&sent.if_none_match).map(etag).collect::<Result<_, _>>()?;
        Ok(Self { if_match: sent.of_read()?, known })
    }

    /// A copy that outlives the request.
    pub(crate) fn detached(&self) -> ReadConditions<'static> {
        let known = self.known.iter().map(|etag| Cow::Owned(etag.to_string())).collect();
        ReadConditions { if_match: self.if_match.clone(), known }
    }

    /// Whether the client already has the response with this ETag.
    pub(crate) fn knows(&self, etag: &str) -> bool {
        self.known.iter().any(|known| *known == "*" || *known == etag)
    }
}

/// The text between the quotes of an ETag. `If-None-Match` uses a weak comparison (RFC 9110, section 13.1.2), so `W/` makes no
/// difference.
fn etag_of(text: &str) -> Option<&str> {
    if text == "*" {
        return Some(text);
    }
    let opaque = text.strip_prefix("W/").unwrap_or(text).strip_prefix('"')?.strip_suffix('"')?;
    (!opaque.contains('"') && opaque != "*").then_some(opaque)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::Kind;

    fn unchanged(value: &'static str, etag: &str) -> Result<bool, Kind> {
        let sent = Preconditions { if_none_match: [value].into_iter().collect(), ..Preconditions::default() };
        ReadConditions::read(&sent).map(|known| known.knows(etag)).map_err(|problem| problem.kind())
    }

    #[test]
    fn what_the_client_has_is_compared_as_text() {
        assert_eq!(unchanged("\"a-1\"", "a-1"), Ok(true));
        assert_eq!(unchanged("\"b-1\", W/\"a-1\"", "a-1"), Ok(true));
        assert_eq!(unchanged("*", "a-1"), Ok(true));
        assert_eq!(unchanged("\"b-1\"", "a-1"), Ok(false));
        assert_eq!(unchanged(",\"b,1\", ,\"a-1\",", "a-1"), Ok(true));
        assert_eq!(unchanged(" , ", "a-1"), Ok(false));
        assert_eq!(unchanged("", "a-1"), Ok(false));
        for bad in ["a-1", "\"a-1", "\"\"\"", "\"*\""] {
            assert_eq!(unchanged(bad, "a-1"), Err(Kind::BadParameter), "{bad}");
        }
    }
}

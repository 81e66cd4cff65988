//! The conditions of a GET (RFC 9110, sections 13.1.1 and 13.1.2).
//!
//! The handler compares them with what it has read. It responds with a 412 if `If-Match` does not hold, and with a 304
//! if `If-None-Match` shows that the client already has the value.

use rondo_storage::store::Condition;

use crate::problem::Problem;
use crate::request::conditions::{Preconditions, elements, unquoted};

/// The parsed `If-Match` and `If-None-Match` of a read.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadConditions {
    pub(crate) if_match: Option<Condition>,
    /// The ETags in `If-None-Match`, which the client already has.
    known: Vec<String>,
}

impl ReadConditions {
    pub(crate) fn read(sent: &Preconditions<'_>) -> Result<Self, Problem> {
        if sent.is_empty() {
            return Ok(Self::default());
        }

        let mut known = Vec::new();
        for element in elements(&sent.if_none_match) {
            let Some(etag) = etag_of(element) else {
                return Err(Problem::parameter("If-None-Match", element, "* or ETags in double quotes"));
            };
            known.push(etag.to_owned());
        }

        let if_match = sent.of_read()?;
        Ok(Self { if_match, known })
    }

    /// Whether the client already has the response with this ETag.
    pub(crate) fn knows(&self, etag: &str) -> bool {
        self.known.iter().any(|known| *known == "*" || *known == etag)
    }
}

/// The text between the quotes of an ETag, or `*` for a bare `*`. `None` if the ETag is malformed.
///
/// `If-None-Match` uses a weak comparison (RFC 9110, section 13.1.2), so `W/` makes no difference.
fn etag_of(text: &str) -> Option<&str> {
    if text == "*" {
        return Some(text);
    }

    let tag = unquoted(text)?;

    // Without its quotes, `"*"` would be mistaken for the `*` that matches every version.
    if tag.contains('"') || tag == "*" {
        return None;
    }
    Some(tag)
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
        for bad in ["null", "\"a-1", "\"\"\"", "\"*\""] {
            assert_eq!(unchanged(bad, "a-1"), Err(Kind::BadParameter), "{bad}");
        }
    }
}

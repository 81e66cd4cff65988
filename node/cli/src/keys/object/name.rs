//! Parses the name of an object on the command line: `BUCKET/KEY` or `BUCKET KEY`.

use std::fmt;

use crate::terminal::failure::Failure;

/// Bucket and key of an object. Neither is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ObjectName<'a> {
    pub(crate) bucket: &'a str,
    pub(crate) key: &'a str,
}

impl<'a> ObjectName<'a> {
    /// Parses a name from the first two arguments. Also returns the second argument if it is not part of the name.
    pub(crate) fn parse(first: &'a str, second: Option<&'a str>) -> Result<(Self, Option<&'a str>), Failure> {
        // A bucket never contains a slash, so the text after the first slash is the key.
        if let Some((bucket, key)) = first.split_once('/') {
            return Ok((Self::new(bucket, key)?, second));
        }

        let Some(key) = second else {
            let message = format!("the key is missing after the bucket {first:?}: use BUCKET/KEY or BUCKET KEY");
            return Err(Failure::Usage(message));
        };

        Ok((Self::new(first, key)?, None))
    }

    /// Fails if the bucket or the key is empty.
    pub(super) fn new(bucket: &'a str, key: &'a str) -> Result<Self, Failure> {
        Ok(Self { bucket: not_empty("bucket", bucket)?, key: not_empty("key", key)? })
    }
}

impl fmt::Display for ObjectName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bucket, rondo_text::printable(self.key))
    }
}

/// Refuses an empty part of a name before a request is sent. The usual cause is a shell variable that is not set.
pub(crate) fn not_empty<'a>(what: &str, text: &'a str) -> Result<&'a str, Failure> {
    if text.is_empty() {
        return Err(Failure::Usage(format!("the {what} is empty")));
    }

    Ok(text)
}

/// Returns the error for an argument after a complete name.
pub(crate) fn one_too_many(argument: &str, first: &str) -> Failure {
    Failure::Usage(format!(
        "{argument:?} is one argument too many: {first:?} contains a slash, so it is the whole name"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed<'a>(first: &'a str, second: Option<&'a str>) -> (&'a str, &'a str, Option<&'a str>) {
        let (ObjectName { bucket, key }, rest) = ObjectName::parse(first, second).unwrap();
        (bucket, key, rest)
    }

    #[test]
    fn a_slash_in_the_first_argument_ends_the_bucket() {
        assert_eq!(parsed("b/k", None), ("b", "k", None));
        assert_eq!(parsed("b/a/c", None), ("b", "a/c", None));
        assert_eq!(parsed("b//k", None), ("b", "/k", None), "a key may begin with a slash");
        assert_eq!(parsed("b/k", Some("v")), ("b", "k", Some("v")));
    }

    #[test]
    fn without_a_slash_the_second_argument_is_the_key() {
        assert_eq!(parsed("b", Some("k")), ("b", "k", None));
        assert_eq!(parsed("b", Some("a/c")), ("b", "a/c", None));
        assert_eq!(parsed("b", Some("/")), ("b", "/", None));
    }

    #[test]
    fn what_is_missing_is_named() {
        let refused = |first, second| match ObjectName::parse(first, second) {
            Err(Failure::Usage(why)) => why,
            other => panic!("{first:?}: {other:?}"),
        };
        assert_eq!(refused("b", None), "the key is missing after the bucket \"b\": use BUCKET/KEY or BUCKET KEY");
        assert_eq!(refused("b/", None), "the key is empty");
        assert_eq!(refused("b", Some("")), "the key is empty");
        assert_eq!(refused("/k", None), "the bucket is empty");
        assert_eq!(refused("", Some("k")), "the bucket is empty");
    }
}

//! Parses the parameters of a query of a secondary index into a [`Search`].
//!
//! An index covers a list of JSON fields. A query fixes the leading fields with one `eq` each, and may limit the next
//! field with a range or a prefix. On an index of `/city` and `/age`, `eq=Oslo&gte=18` finds the adults in Oslo.
//! Instead, `skipped=true` finds the keys that the index leaves out because they exceed its limits.
//!
//! A value in a URL has no type, so it can have several *meanings*: `eq=42` matches both the number and the string.

use rondo_coordinator::Bucket;
use rondo_storage::index::{Bound, IndexFields, Literal, Range, Search, TERM_BYTES_MAX};

use crate::problem::Problem;
use crate::request::query::Query;

/// The parameters that limit the first field without an `eq`.
const RANGE: [&str; 5] = ["gt", "gte", "lt", "lte", "prefix"];
/// The same parameters without `prefix`.
const BOUNDS: [&str; 4] = ["gt", "gte", "lt", "lte"];

/// Reads the search. `None` if the request names no index.
pub(super) fn read(bucket: &Bucket, query: &Query<'_>) -> Result<Option<Search>, Problem> {
    let Some(name) = query.get("index") else {
        refuse(query, &["eq", "gt", "gte", "lt", "lte", "typed", "skipped"], "only together with index")?;
        return Ok(None);
    };
    let fields = bucket.indexes.get(name).ok_or_else(|| no_such_index(bucket, name))?.clone();

    let allowed = "not together with index, which accepts eq, gt, lt, prefix and cursor";
    refuse(query, &["after", "end", "delimiter"], allowed)?;

    if query.has("skipped") {
        refuse(query, &["eq"], "not together with skipped")?;
        refuse(query, &RANGE, "not together with skipped")?;
        return Ok(Some(Search::skipped(fields)));
    }

    let equal = equal_values(&fields, query)?;
    let range = range(&fields, query)?;
    Ok(Some(Search::new(fields, &equal, &range)))
}

/// Reads the `eq` parameters. Returns the possible [meanings] of each, in the order of the index's fields.
fn equal_values(index: &IndexFields, query: &Query<'_>) -> Result<Vec<Vec<Literal>>, Problem> {
    let values: Vec<_> = query.all("eq").collect();
    let field_count = index.pointers().len();

    if let Some(extra) = values.get(field_count) {
        return Err(Problem::parameter("eq", extra, format!("one for each leading field of {}", in_words(index))));
    }
    if values.len() == field_count {
        refuse(query, &RANGE, &format!("only if at least one field of {} has no eq", in_words(index)))?;
    }

    values.into_iter().map(|value| meanings(index, query, "eq", value)).collect()
}

/// Reads the limits on the first field without an `eq`.
fn range(index: &IndexFields, query: &Query<'_>) -> Result<Range, Problem> {
    if let Some(prefix) = query.get("prefix") {
        refuse(query, &BOUNDS, "a range or a prefix, not both")?;
        let text = Literal::of_text(prefix).and_then(|text| index.compared(text));
        return text.map(Range::Prefix).ok_or_else(|| too_long("prefix", prefix));
    }

    let lower = bound(index, query, "gt", "gte")?;
    let upper = bound(index, query, "lt", "lte")?;
    Ok(Range::Between(lower, upper))
}

/// Reads one end of a range, which is in either the parameter named `exclusive` or the one named `inclusive`.
fn bound(index: &IndexFields, query: &Query<'_>, exclusive: &str, inclusive: &str) -> Result<Option<Bound>, Problem> {
    let (name, value) = match (query.get(exclusive), query.get(inclusive)) {
        (None, None) => return Ok(None),
        (Some(value), None) => (exclusive, value),
        (None, Some(value)) => (inclusive, value),
        (Some(_), Some(value)) => {
            return Err(Problem::parameter(inclusive, value, format!("{exclusive} or {inclusive}, not both")));
        }
    };

    let meanings = meanings(index, query, name, value)?;
    Ok(Some(Bound { meanings, is_inclusive: name == inclusive }))
}

/// The JSON values that a parameter's value may stand for, in the form that the index compares.
fn meanings(index: &IndexFields, query: &Query<'_>, name: &str, value: &str) -> Result<Vec<Literal>, Problem> {
    literals(query, name, value)?
        .into_iter()
        .map(|literal| index.compared(literal).ok_or_else(|| too_long(name, value)))
        .collect()
}

/// A value in a URL has no type. So `42` stands for both the number and the string, unless the client says with
/// `typed=true` that it sends JSON.
fn literals(query: &Query<'_>, name: &str, value: &str) -> Result<Vec<Literal>, Problem> {
    let as_json = Literal::of_json(value);

    if query.has("typed") {
        let Some(literal) = as_json else {
            let allowed = format!(
                "with typed=true, a JSON number, true, false, null, or a quoted string of up to {TERM_BYTES_MAX} bytes"
            );
            return Err(Problem::parameter(name, value, allowed));
        };
        return Ok(vec![literal]);
    }

    // Without `typed`, quotes and surrounding spaces are part of the string, and not JSON syntax.
    let as_text = Literal::of_text(value).ok_or_else(|| too_long(name, value))?;
    match as_json {
        Some(literal) if !literal.is_text() && value.trim() == value => Ok(vec![literal, as_text]),
        _ => Ok(vec![as_text]),
    }
}

/// Returns an error for the first of these parameters that the request has.
fn refuse(query: &Query<'_>, names: &[&str], allowed: &str) -> Result<(), Problem> {
    for name in names {
        if let Some(value) = query.get(name) {
            return Err(Problem::parameter(name, value, allowed));
        }
    }
    Ok(())
}

fn too_long(name: &str, value: &str) -> Problem {
    Problem::parameter(name, value, format!("up to {TERM_BYTES_MAX} bytes; longer values are not indexed"))
}

fn no_such_index(bucket: &Bucket, name: &str) -> Problem {
    let names = Vec::from_iter(bucket.indexes.keys().map(String::as_str)).join(", ");
    let allowed = if names.is_empty() { "an index from the bucket's indexes property, which is empty" } else { &names };
    Problem::parameter("index", name, allowed)
}

/// Describes an index by its fields, for an error message.
fn in_words(fields: &IndexFields) -> String {
    format!("the index ({})", Vec::from_iter(fields.pointers()).join(", "))
}

//! The parameters of a query of an index.

use rondo_coordinator::Bucket;
use rondo_storage::index::{Bound, IndexFields, Literal, Range, Search, TERM_BYTES_MAX};

use crate::problem::Problem;
use crate::request::query::Query;

/// The parameters that limit the field after those with `eq`.
const RANGE: [&str; 5] = ["gt", "gte", "lt", "lte", "prefix"];

/// Reads the search. `None` if the request names no index.
pub(super) fn read(bucket: &Bucket, query: &Query<'_>) -> Result<Option<Search>, Problem> {
    let Some(name) = query.get("index") else {
        refuse(query, &["eq", "gt", "gte", "lt", "lte", "typed", "skipped"], "only together with index")?;
        return Ok(None);
    };
    let fields = bucket.indexes.get(name).ok_or_else(|| no_such_index(bucket, name))?.clone();
    refuse(
        query,
        &["after", "end", "delimiter"],
        "not together with index, which accepts eq, gt, lt, prefix and cursor",
    )?;
    if query.has("skipped") {
        refuse(query, &["eq"], "not together with skipped")?;
        refuse(query, &RANGE, "not together with skipped")?;
        return Ok(Some(Search::skipped(fields)));
    }
    let (equal, count) = (Vec::from_iter(query.all("eq")), fields.pointers().len());
    if let Some(extra) = equal.get(count) {
        return Err(Problem::parameter("eq", extra, format!("one for each leading field of {}", in_words(&fields))));
    }
    if equal.len() == count {
        refuse(query, &RANGE, &format!("only if at least one field of {} has no eq", in_words(&fields)))?;
    }
    let equal: Vec<_> =
        equal.into_iter().map(|value| meanings(&fields, query, "eq", value)).collect::<Result<_, _>>()?;
    let range = range(&fields, query)?;
    Ok(Some(Search::new(fields, &equal, &range)))
}

fn range(index: &IndexFields, query: &Query<'_>) -> Result<Range, Problem> {
    if let Some(prefix) = query.get("prefix") {
        refuse(query, &RANGE[..4], "a range or a prefix, not both")?;
        let text = Literal::of_text(prefix).and_then(|text| index.compared(text));
        return text.map(Range::Prefix).ok_or_else(|| too_long("prefix", prefix));
    }
    Ok(Range::Between(bound(index, query, "gt", "gte")?, bound(index, query, "lt", "lte")?))
}

fn bound(index: &IndexFields, query: &Query<'_>, exclusive: &str, inclusive: &str) -> Result<Option<Bound>, Problem> {
    let (name, value) = match (query.get(exclusive), query.get(inclusive)) {
        (None, None) => return Ok(None),
        (Some(value), None) => (exclusive, value),
        (None, Some(value)) => (inclusive, value),
        (Some(_), Some(value)) => {
            return Err(Problem::parameter(inclusive, value, format!("{exclusive} or {inclusive}, not both")));
        }
    };
    Ok(Some(Bound { meanings: meanings(index, query, name, value)?, is_inclusive: name == inclusive }))
}

/// What a value may stand for, in the form that the index compares.
fn meanings(index: &IndexFields, query: &Query<'_>, name: &str, value: &str) -> Result<Vec<Literal>, Problem> {
    let compared = literals(query, name, value)?.into_iter().map(|literal| index.compared(literal));
    compared.collect::<Option<_>>().ok_or_else(|| too_long(name, value))
}

/// A value in a URL has no type. So `42` stands for the number and the text, unless the client says that it sends JSON.
fn literals(query: &Query<'_>, name: &str, value: &str) -> Result<Vec<Literal>, Problem> {
    let literal = Literal::of_json(value);
    if query.has("typed") {
        let allowed = format!(
            "with typed=true, a JSON number, true, false, null, or a quoted string of up to {TERM_BYTES_MAX} bytes"
        );
        return literal.map(|only| vec![only]).ok_or_else(|| Problem::parameter(name, value, allowed));
    }
    let text = Literal::of_text(value).ok_or_else(|| too_long(name, value))?;
    Ok(literal.filter(|other| !other.is_text() && value.trim() == value).into_iter().chain([text]).collect())
}

fn refuse(query: &Query<'_>, names: &[&str], allowed: &str) -> Result<(), Problem> {
    let sent = names.iter().find_map(|name| Some((name, query.get(name)?)));
    sent.map_or(Ok(()), |(name, value)| Err(Problem::parameter(name, value, allowed)))
}

fn too_long(name: &str, value: &str) -> Problem {
    Problem::parameter(name, value, format!("up to {TERM_BYTES_MAX} bytes; longer values are not indexed"))
}

fn no_such_index(bucket: &Bucket, name: &str) -> Problem {
    let names = Vec::from_iter(bucket.indexes.keys().map(String::as_str)).join(", ");
    let none = "an index from the bucket's indexes property, which is empty";
    Problem::parameter("index", name, if names.is_empty() { none } else { &names })
}

fn in_words(fields: &IndexFields) -> String {
    format!("the index ({})", Vec::from_iter(fields.pointers()).join(", "))
}

//! Guesses which fields or columns make the key.

use super::super::lines::Lines;
use super::super::{dynamodb, keys};
use crate::bulk::input::fields::Fields;
use crate::bulk::input::pointer;

const DEPTH_MAX: usize = 3;
/// This many fields of an object are looked at, and this many names are tried for each part of a key.
const FIELDS_MAX: usize = 100;
const TRIED_MAX: usize = 6;
const NAME_BYTES_MAX: usize = 100;
/// The usual names of keys, the likeliest first.
pub(super) const USUAL: [&str; 5] = ["_id", "key", "id", "pk", "uuid"];

/// Returns the names or pointers of all that can be a key in the first record, the outer fields first.
pub(super) fn of_json(lines: &Lines) -> Vec<String> {
    // A pointer such as `/id/S` would store an item of DynamoDB with its types.
    let first = lines.first_record().filter(|text| !dynamodb::is_typed(text));
    let (mut names, mut level) = (Vec::new(), Vec::from_iter(first.map(|text| (String::new(), text))));
    for _ in 0..DEPTH_MAX {
        for (outer, text) in std::mem::take(&mut level).into_iter().take(FIELDS_MAX) {
            let parts = Fields::parts(text).into_iter().flat_map(|fields| fields.0).take(FIELDS_MAX);
            for (name, value) in parts.filter(|(name, _)| is_typable(name)) {
                let pointer = pointer::join(&outer, &name);
                if keys::text(value).is_some() {
                    names.push(if outer.is_empty() { name } else { pointer });
                } else if value.get().starts_with('{') {
                    level.push((pointer, value.get()));
                }
            }
        }
    }
    names
}

/// Whether a name can stand in a flag, and that in a message. A comma would split it.
pub(super) fn is_typable(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(|c: char| c == ',' || c.is_control())
}

/// Whether a row begins with something like a number or an address, and names no key.
pub(super) fn look_like_data(names: &[String]) -> bool {
    let is_data = |name: &String| name.contains(|c: char| c.is_ascii_digit() || c == '@') && name != "level_0";
    names.len() > 1 && is_data(&names[0]) && likely(names).is_empty()
}

/// Keys of fields that are named like keys: all parts of a compound id, one field, or the likeliest with another.
pub(super) fn likely(names: &[String]) -> Vec<Vec<String>> {
    let rank = |name: &str| {
        let last = name.rsplit('/').next().unwrap_or(name);
        let ends_with_id = ["_id", " id", "Id", "ID"].iter().any(|end| last.ends_with(end));
        let rank = USUAL.iter().position(|usual| usual.eq_ignore_ascii_case(last));
        Some((name.matches('/').count(), rank.or(ends_with_id.then_some(USUAL.len()))?))
    };
    let mut ids: Vec<_> = names.iter().filter(|name| rank(name).is_some()).cloned().collect();
    ids.sort_by_key(|name| rank(name));
    let parts = |id: &str| tried(names.iter().filter(|name| name.starts_with(&format!("/{id}/"))));
    let compound = USUAL.into_iter().map(parts).filter(|parts| !parts.is_empty());
    let pairs = longer(ids.get(..1).unwrap_or_default(), names);
    compound.chain(tried(&ids).into_iter().map(|id| vec![id])).chain(pairs).collect()
}

/// Keys of one of the first fields, or of two.
pub(super) fn any(names: &[String]) -> Vec<Vec<String>> {
    let names = tried(names);
    let pairs = (0..names.len()).flat_map(|at| longer(&names[at..=at], &names[at..]));
    names.iter().map(|name| vec![name.clone()]).chain(pairs).collect()
}

/// A key with one more part.
pub(super) fn longer(key: &[impl AsRef<str>], names: &[String]) -> Vec<Vec<String>> {
    let key: Vec<String> = key.iter().map(|name| name.as_ref().into()).collect();
    let others = tried(names.iter().filter(|name| !key.is_empty() && !key.contains(name)));
    others.into_iter().map(|name| [&key[..], &[name]].concat()).collect()
}

fn tried<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let is_fit = |name: &&String| is_typable(name) && !name.eq_ignore_ascii_case("value");
    names.into_iter().filter(is_fit).take(TRIED_MAX).cloned().collect()
}

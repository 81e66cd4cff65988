//! Guesses which fields or columns make up the key, after `rondo load` has rejected a file.
//!
//! The caller tries each guess on the start of the file, and suggests the first `--key` that works. A key can have
//! several parts, as in `--key customer,day`.

use crate::bulk::input::fields::Fields;
use crate::bulk::input::pointer;
use crate::bulk::load::lines::Lines;
use crate::bulk::load::{dynamodb, keys};

/// A key is sought in this many levels of nested objects.
const DEPTH_MAX: usize = 3;

/// The search looks at this many objects on each level, and at this many fields of each object.
const FIELDS_MAX: usize = 100;

/// This many names are tried for each part of a key.
const TRIED_NAMES_MAX: usize = 6;

/// A longer name is not suggested.
const NAME_BYTES_MAX: usize = 100;

/// The usual names of keys, the likeliest first.
pub(super) const USUAL_KEY_NAMES: [&str; 5] = ["_id", "key", "id", "pk", "uuid"];

/// A value for `--key`: the name or JSON Pointer of each part.
pub(super) type KeyNames = Vec<String>;

/// Returns the fields of the first JSON record that could be a key, the outer ones first. A top-level field is given by
/// its name, and a nested one by its JSON Pointer.
pub(super) fn in_first_record(lines: &Lines) -> Vec<String> {
    let Some(record) = lines.first_record() else { return Vec::new() };

    // Suggest nothing for a raw DynamoDB item, such as `{"id":{"S":"a"}}`. The key `/id/S` would work, but the values
    // would be stored with their type names.
    if dynamodb::is_item(record) {
        return Vec::new();
    }

    let mut names = Vec::new();

    // The pointer and the text of each object on the next level.
    let mut next_level = vec![(String::new(), record)];

    for _ in 0..DEPTH_MAX {
        let level = std::mem::take(&mut next_level);

        for (outer_pointer, text) in level.into_iter().take(FIELDS_MAX) {
            let Ok(fields) = Fields::parse_any(text) else { continue };

            for (name, value) in fields.entries.into_iter().take(FIELDS_MAX) {
                if !is_typable(&name) {
                    continue;
                }

                let pointer = pointer::join(&outer_pointer, &name);
                // A string, a number or a MongoDB id can be a key.
                if keys::key_text(value).is_some() {
                    names.push(if outer_pointer.is_empty() { name } else { pointer });
                } else if value.get().starts_with('{') {
                    next_level.push((pointer, value.get()));
                }
            }
        }
    }

    names
}

/// Whether a name can be shown in a message and typed in a flag. A comma would split it.
pub(super) fn is_typable(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(|c: char| c == ',' || c.is_control())
}

/// Whether the names in a table's supposed header look like a record: the first is something like a number or an e-mail
/// address, and none is named like a key.
pub(super) fn look_like_data(names: &[String]) -> bool {
    let [first, _, ..] = names else { return false };

    // This name has a digit, but is not data: the loader itself gives it to an unnamed first column.
    if first == "level_0" {
        return false;
    }

    first.contains(|c: char| c.is_ascii_digit() || c == '@') && likely_keys(names).is_empty()
}

/// Returns keys made of fields that are named like keys, the likeliest first.
pub(super) fn likely_keys(names: &[String]) -> Vec<KeyNames> {
    let mut keys = Vec::new();

    // All parts of a compound id, such as `/_id/customer` and `/_id/day`.
    for id in USUAL_KEY_NAMES {
        let prefix = format!("/{id}/");
        let parts = names_to_try(names.iter().filter(|name| name.starts_with(&prefix)));
        if !parts.is_empty() {
            keys.push(parts);
        }
    }

    // A single id.
    let mut ids: Vec<_> = names.iter().filter(|name| IdRank::of(name).is_some()).cloned().collect();
    ids.sort_by_key(|name| IdRank::of(name));
    keys.extend(names_to_try(&ids).into_iter().map(|id| vec![id]));

    // The likeliest id with a second field.
    if let Some(best_id) = ids.first() {
        keys.extend(extended_keys(&[best_id], names));
    }

    keys
}

/// Orders the fields that are named like keys. The smallest is the likeliest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct IdRank {
    /// The number of slashes in the field's pointer, so that outer fields come first.
    depth: usize,

    /// The position of its name in [`USUAL_KEY_NAMES`]. A name such as `user_id` comes after all of those.
    name_rank: usize,
}

impl IdRank {
    /// Returns `None` if the field is not named like a key.
    fn of(name: &str) -> Option<Self> {
        let last_step = name.rsplit('/').next().unwrap_or(name);
        let ends_with_id = ["_id", " id", "Id", "ID"].iter().any(|end| last_step.ends_with(end));

        let name_rank = match USUAL_KEY_NAMES.iter().position(|usual| usual.eq_ignore_ascii_case(last_step)) {
            Some(position) => position,
            None if ends_with_id => USUAL_KEY_NAMES.len(),
            None => return None,
        };

        Some(Self { depth: name.matches('/').count(), name_rank })
    }
}

/// Returns keys made of the first fields, whatever their names: each field alone, and then each pair.
pub(super) fn fallback_keys(names: &[String]) -> Vec<KeyNames> {
    let names = names_to_try(names);

    let mut keys: Vec<_> = names.iter().map(|name| vec![name.clone()]).collect();
    for (index, name) in names.iter().enumerate() {
        keys.extend(extended_keys(&[name], &names[index..]));
    }

    keys
}

/// Returns the keys that result from adding one of `names` to a key. An empty key has no extensions.
pub(super) fn extended_keys(key: &[impl AsRef<str>], names: &[String]) -> Vec<KeyNames> {
    if key.is_empty() {
        return Vec::new();
    }

    let key: KeyNames = key.iter().map(|name| name.as_ref().into()).collect();
    let additions = names_to_try(names.iter().filter(|name| !key.contains(name)));

    additions.into_iter().map(|name| [&key[..], &[name]].concat()).collect()
}

/// Returns the first few names that can be suggested as a part of a key.
fn names_to_try<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let is_suitable = |name: &&String| is_typable(name) && !name.eq_ignore_ascii_case("value");
    names.into_iter().filter(is_suitable).take(TRIED_NAMES_MAX).cloned().collect()
}

//! Follows a JSON Pointer through all items of an array, for an index with the option `through_arrays`.
//!
//! An ordinary pointer names one item by its index. With this option, `/lines/sku` or `/lines/*/sku` finds the `sku` of
//! every item in `lines`, and the key gets an index entry for each of them. Only *plain* values are collected, which
//! are those that are neither objects nor arrays.
//!
//! A pointer is passed as the list of its `names`. A `Cursor` walks JSON text: `peek` returns the first byte of the
//! next value, `value` consumes that value and returns its text, and `each_part` visits its members or items.

use std::convert::Infallible;

use crate::document::Cursor;

/// In a pointer, stands for each item of an array. It can be left out before the name of a member.
const EACH: &str = "*";

/// Collects the values that the names lead to in a valid JSON text, as one JSON array. `None` if there are none.
///
/// If the names lead to an array, its items are collected. The result is hardly longer than the text, because no value
/// is reached twice.
pub(super) fn gather(json: &[u8], names: &[String]) -> Option<Vec<u8>> {
    let without_byte_order_mark = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    let mut found = Vec::new();
    follow(&mut Cursor::of_valid(without_byte_order_mark), names, &mut found);

    // Each value has a comma before it. The first comma becomes the opening bracket.
    let first_comma = found.first_mut()?;
    *first_comma = b'[';
    found.push(b']');
    Some(found)
}

/// Consumes the next value, and appends the plain values that the names lead to in it, each after a comma.
///
/// Each nested call has one name less, so deeply nested JSON cannot overflow the stack.
fn follow(cursor: &mut Cursor<'_>, names: &[String], found: &mut Vec<u8>) {
    match (cursor.peek(), names.split_first()) {
        // The pointer ends here.
        (b'[', None) => each_item(cursor, |item, _| take_plain(item, found)),
        (_, None) => take_plain(cursor, found),

        (b'{', Some((name, rest))) => follow_member(cursor, name, rest, found),
        (b'[', Some((name, rest))) => follow_items(cursor, name, rest, found),

        // A plain value has nothing that the remaining names could lead to.
        _ => skip(cursor),
    }
}

/// Follows a name into an array. It can stand for all items, for one item, or for a member of each item.
fn follow_items(array: &mut Cursor<'_>, name: &str, rest: &[String], found: &mut Vec<u8>) {
    if name == EACH {
        return each_item(array, |item, _| follow(item, rest, found));
    }

    // An index has neither a sign nor leading zeros.
    let wanted_index = name.parse::<usize>().ok().filter(|index| index.to_string() == name);
    each_item(array, |item, index| match wanted_index {
        Some(wanted) if wanted == index => follow(item, rest, found),
        None if item.peek() == b'{' => follow_member(item, name, rest, found),
        _ => skip(item),
    });
}

fn follow_member(object: &mut Cursor<'_>, wanted: &str, rest: &[String], found: &mut Vec<u8>) {
    let length_before = found.len();
    let Ok(()) = object.each_part::<Infallible>(|member, name| {
        if name.is_some_and(|name| name.text().as_deref() == Ok(wanted)) {
            // Of members with the same name, the last one counts.
            found.truncate(length_before);
            follow(member, rest, found);
        } else {
            skip(member);
        }
        Ok(())
    });
}

/// Calls `visit` with the cursor at each item, and the item's index. `visit` must consume the item.
fn each_item<'a>(array: &mut Cursor<'a>, mut visit: impl FnMut(&mut Cursor<'a>, usize)) {
    let mut index = 0;
    let Ok(()) = array.each_part::<Infallible>(|item, _| {
        visit(item, index);
        index += 1;
        Ok(())
    });
}

/// Consumes the next value, and appends it if it is plain.
fn take_plain(cursor: &mut Cursor<'_>, found: &mut Vec<u8>) {
    if cursor.has_parts() {
        return skip(cursor);
    }
    found.push(b',');
    found.extend_from_slice(cursor.value());
}

fn skip(cursor: &mut Cursor<'_>) {
    cursor.value();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pointer_leads_through_every_item() {
        let order =
            r#" {"l": [{"s":"a","t":[1,[2],{}]}, 7, {"s":0,"s":"b","t":3}, [{"s":"deep"}], {"p":[{"s":"c"}]}]}"#;
        for (pointer, expected) in [
            ("l/s", r#"["a","b"]"#),
            ("l/*/s", r#"["a","b","deep"]"#),
            ("l/t", "[1,3]"),
            ("l/*", "[7]"),
            ("l/p/s", r#"["c"]"#),
            ("l/4/p/s", r#"["c"]"#),
            ("l/0/p/s", ""),
            ("*/s", ""),
        ] {
            let names = Vec::from_iter(pointer.split('/').map(String::from));
            assert_eq!(gather(order.as_bytes(), &names).unwrap_or_default(), expected.as_bytes(), "{pointer}");
        }
    }

    #[test]
    fn deep_arrays_take_no_stack() {
        let deep = ["[".repeat(100_000), "]".repeat(100_000)].concat();
        assert_eq!(gather(deep.as_bytes(), &["a".into()]), None);
    }
}

//! Pointers that lead through all items of an array.

use std::convert::Infallible;

use crate::document::Cursor;

/// In a pointer, stands for each item of an array. It can be left out before the name of a member.
const EACH: &str = "*";

/// The values that the names lead to in a valid JSON text, as one array. An array at their end gives its items. The result is
/// hardly longer than the text, because no value is reached twice.
pub(super) fn gather(json: &[u8], names: &[String]) -> Option<Vec<u8>> {
    let mut found = Vec::new();
    follow(&mut Cursor::of_valid(json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)), names, &mut found);
    *found.first_mut()? = b'[';
    found.push(b']');
    Some(found)
}

/// Passes the next value, and appends each plain value that it finds after a comma. At least every second call takes a name,
/// which limits the depth.
fn follow(cursor: &mut Cursor<'_>, names: &[String], found: &mut Vec<u8>) {
    match (cursor.peek(), names.split_first()) {
        (b'[', None) => each_item(cursor, |item, _| take_plain(item, found)),
        (_, None) => take_plain(cursor, found),
        (b'{', Some((name, rest))) => follow_member(cursor, name, rest, found),
        (b'[', Some((name, rest))) if name == EACH => each_item(cursor, |item, _| follow(item, rest, found)),
        (b'[', Some((name, rest))) => {
            let wanted = name.parse::<usize>().ok().filter(|place| place.to_string() == *name);
            each_item(cursor, |item, place| match wanted {
                Some(wanted) if wanted == place => follow(item, rest, found),
                None if item.peek() == b'{' => follow_member(item, name, rest, found),
                _ => pass(item),
            });
        }
        _ => pass(cursor),
    }
}

fn follow_member(object: &mut Cursor<'_>, wanted: &str, rest: &[String], found: &mut Vec<u8>) {
    let before = found.len();
    let Ok(()) = object.each::<Infallible>(|member, name| {
        if name.is_some_and(|name| name.text().as_deref() == Ok(wanted)) {
            // Of members with the same name, the last one counts.
            found.truncate(before);
            follow(member, rest, found);
        } else {
            pass(member);
        }
        Ok(())
    });
}

fn each_item<'a>(array: &mut Cursor<'a>, mut visit: impl FnMut(&mut Cursor<'a>, usize)) {
    let mut place = 0;
    let Ok(()) = array.each::<Infallible>(|item, _| {
        visit(item, place);
        place += 1;
        Ok(())
    });
}

fn take_plain(cursor: &mut Cursor<'_>, found: &mut Vec<u8>) {
    if cursor.has_parts() {
        return pass(cursor);
    }
    found.push(b',');
    found.extend_from_slice(cursor.value());
}

fn pass(cursor: &mut Cursor<'_>) {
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

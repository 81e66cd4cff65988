//! Shows control characters as text. A terminal would obey them, and a line break would forge a further line.

use std::borrow::Cow;

/// Escapes all control characters, as `\n` or `\u{1b}`. For a key, a cell of a table, or a line of a log.
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, |_| false, |control| control.escape_default().to_string())
}

/// Escapes control characters as `\u001b`, except tabs and line ends. JSON keeps its meaning.
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    let is_kept = |rest: &str| rest.starts_with(['\t', '\n']) || rest.starts_with("\r\n");
    escaped(text, is_kept, |control| format!("\\u{:04x}", u32::from(control)))
}

/// `is_kept` gets the text from a control character on.
fn escaped(text: &str, is_kept: impl Fn(&str) -> bool, escape: impl Fn(char) -> String) -> Cow<'_, str> {
    let (mut shown, mut done) = (String::new(), 0);
    for (at, control) in text.char_indices().filter(|(at, c)| c.is_control() && !is_kept(&text[*at..])) {
        shown.extend([&text[done..at], &escape(control)]);
        done = at + control.len_utf8();
    }
    if done == 0 { text.into() } else { (shown + &text[done..]).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_change() {
        assert_eq!(printable("a\nb\u{1b}[2J\u{9b}é\\"), r"a\nb\u{1b}[2J\u{9b}é\");
        assert_eq!(printable_lines("\u{7}a\tb\r\nc\rd\u{9b}\n"), "\\u0007a\tb\r\nc\\u000dd\\u009b\n");
        assert!(matches!(printable("größe"), Cow::Borrowed("größe")));
    }
}

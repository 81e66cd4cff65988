//! Escapes control characters in text that comes from clients, before it is printed or logged.
//!
//! A terminal would obey an escape sequence in a key or a value, and a line break could forge another line of output.

use std::borrow::Cow;

/// Escapes all control characters, as `\n` or `\u{1b}`. Use it for a key, a table cell or a log line.
pub fn printable(text: &str) -> Cow<'_, str> {
    escape_controls(text, |_| false, |control| control.escape_default().to_string())
}

/// Escapes control characters as `\u001b`, except tabs and line ends. That is JSON's own escape, so JSON keeps its
/// meaning.
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    let is_kept = |rest: &str| rest.starts_with(['\t', '\n']) || rest.starts_with("\r\n");
    escape_controls(text, is_kept, |control| format!("\\u{:04x}", u32::from(control)))
}

/// Replaces each control character with the result of `escape`, unless `is_kept` is true for the rest of the text,
/// which begins with that character. Allocates only if something is replaced.
fn escape_controls(text: &str, is_kept: impl Fn(&str) -> bool, escape: impl Fn(char) -> String) -> Cow<'_, str> {
    let mut escaped = String::new();
    let mut copied_up_to = 0;

    for (offset, character) in text.char_indices() {
        if character.is_control() && !is_kept(&text[offset..]) {
            escaped.push_str(&text[copied_up_to..offset]);
            escaped.push_str(&escape(character));
            copied_up_to = offset + character.len_utf8();
        }
    }

    if copied_up_to == 0 {
        return Cow::Borrowed(text);
    }
    escaped.push_str(&text[copied_up_to..]);
    Cow::Owned(escaped)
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

//! Compares keywords: words from a fixed list, such as `quorum` or `true`.
//!
//! Letter case, surrounding white space and the choice of `_` or `-` do not matter: `LOCAL_Quorum` is `local-quorum`.
//! Do not use these comparisons for keys, values or names, in which every character counts (U3).

use std::borrow::Cow;

/// Removes white space, line ends and byte order marks around a text.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Returns the normal form in which keywords are compared: trimmed, in ASCII lower case, and with `-` for `_`.
pub fn word(text: &str) -> Cow<'_, str> {
    let text = trim(text);
    let needs_change = text.bytes().any(|byte| byte.is_ascii_uppercase() || byte == b'_');
    if !needs_change {
        return Cow::Borrowed(text);
    }
    Cow::Owned(text.to_ascii_lowercase().replace('_', "-"))
}

/// Whether two texts are spellings of the same [`word`].
pub fn is_word(text: &str, expected: &str) -> bool {
    word(text) == word(expected)
}

/// Reads `true`, `yes`, `on` or `1`, and `false`, `no`, `off` or `0`.
pub fn boolean(text: &str) -> Option<bool> {
    match &*word(text) {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_and_surroundings_do_not_change_a_word() {
        assert_eq!(word("\u{feff} LOCAL_Quorum\u{a0}\r\n"), "local-quorum");
        assert!(is_word("Blind-Put", "blind_put") && !is_word("blindput", "blind_put"));
        assert_eq!(["True", "0\r", "", "y"].map(boolean), [Some(true), Some(false), None, None]);
    }
}

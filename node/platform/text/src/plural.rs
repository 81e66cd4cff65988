//! Chooses between the singular and the plural in messages that contain a count.

use std::fmt::Display;

/// Returns a count, followed by the words that agree with it: `1 key is`, `2 keys are`.
pub fn counted(count: impl Display, one: &str, many: &str) -> String {
    format!("{count} {}", agreeing(&count, one, many))
}

/// Returns `one` if the count is 1, and otherwise `many`. Use it for words that do not follow the count directly.
pub fn agreeing<'a>(count: impl Display, one: &'a str, many: &'a str) -> &'a str {
    if count.to_string() == "1" { one } else { many }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_has_the_singular() {
        let shown = [0, 1, 2, 11].map(|count| counted(count, "copy is", "copies are"));
        assert_eq!(shown, ["0 copies are", "1 copy is", "2 copies are", "11 copies are"]);
    }
}

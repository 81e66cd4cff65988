//! Splits a JSON object of an input file into its fields. They keep their order, and each value keeps its original
//! text, so that `rondo load` can store it exactly as it was written.
//!
//! The file also has the helpers that write JSON from such texts, and that quote a user's input in error messages.

use rondo_text::Container;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The maximum number of fields in an object.
const FIELDS_MAX: usize = 100_000;

/// An error message lists at most this many names.
const SHOWN_NAMES_MAX: usize = 12;

/// An error message quotes at most this many characters of a name or a value.
const SHOWN_CHARACTERS_MAX: usize = 60;

/// A message from serde is cut after this many characters, because it can quote a value of any length.
const SERDE_MESSAGE_CHARACTERS_MAX: usize = 4 * SHOWN_CHARACTERS_MAX;

/// The top-level fields of a JSON object, or the elements of an array.
#[derive(Debug)]
pub(crate) struct Fields<'a> {
    /// Each name with its unparsed value. A name can occur more than once.
    pub(crate) entries: Vec<(String, &'a RawValue)>,
}

impl<'a> Fields<'a> {
    /// Parses a JSON object.
    pub(crate) fn parse(text: &'a str) -> Result<Self, String> {
        serde_json::from_str(text).map_err(|error| {
            let kind = if error.is_data() { "not a record" } else { "not JSON" };
            format!("{kind}: {}", describe_json_error(&error))
        })
    }

    /// Parses any JSON value. The elements of an array are named by their index, and a scalar has no fields.
    pub(crate) fn parse_any(text: &'a str) -> Result<Self, String> {
        if text.starts_with('{') {
            return Self::parse(text);
        }

        serde_json::from_str::<&RawValue>(text)
            .map_err(|error| format!("not JSON: {}", describe_json_error(&error)))?;
        if !text.starts_with('[') {
            return Ok(Self { entries: Vec::new() });
        }

        let mut deserializer = serde_json::Deserializer::from_str(text);
        Self::collect(Container::Array, &mut deserializer).map_err(|error| message_without_position(&error))
    }

    fn collect<D: Deserializer<'a>>(container: Container, deserializer: D) -> Result<Self, D::Error> {
        let mut entries = Vec::new();

        let add = |name: Option<String>, value| {
            let name = name.unwrap_or_else(|| entries.len().to_string());
            entries.push((name, value));

            if entries.len() > FIELDS_MAX {
                return Err(Error::custom(format!("at most {FIELDS_MAX} fields are allowed")));
            }
            Ok(())
        };
        // `each` calls `add` for every member or element as it is read, so the limit applies before more is allocated.
        container.each(deserializer, add, |error| error)?;

        Ok(Self { entries })
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.entries.iter().map(|(name, _)| name.as_str())
    }

    /// Returns the first field with this name, in any letter case.
    pub(crate) fn get(&self, name: &str) -> Option<&'a RawValue> {
        let (_, value) = self.entries.iter().find(|(found, _)| found.eq_ignore_ascii_case(name))?;
        Some(value)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Deserializes a field. Returns `None` if it is absent or `null`.
    pub(crate) fn read<T: Deserialize<'a>>(&self, name: &str) -> Result<Option<T>, String> {
        let text = self.get(name).map_or("null", RawValue::get);
        serde_json::from_str(text).map_err(|error| format!("`{name}`: {}", message_without_position(&error)))
    }

    /// Fails if a field is not among `known`, or occurs twice.
    pub(crate) fn allow_only(&self, known: &[&str]) -> Result<(), String> {
        for (index, name) in self.names().enumerate() {
            if !known.iter().any(|known| known.eq_ignore_ascii_case(name)) {
                return Err(format!("unknown field `{}`", shortened(name).escape_debug()));
            }

            if self.names().take(index).any(|earlier| earlier.eq_ignore_ascii_case(name)) {
                return Err(format!("duplicate field `{name}`"));
            }
        }

        Ok(())
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::collect(Container::Object, deserializer)
    }
}

/// Returns the index of the field or column that a user has named.
///
/// An exact match wins. Without one, letter case and surrounding white space are ignored, and `-` matches `_`.
pub(crate) fn index_of<'a>(names: impl Iterator<Item = &'a str> + Clone, wanted: &str) -> Result<usize, String> {
    let has_exact_match = names.clone().any(|name| name == wanted);
    let is_match = |name: &str| if has_exact_match { name == wanted } else { rondo_text::is_word(name, wanted) };
    let mut matches = names.clone().enumerate().filter(|(_, name)| is_match(name));

    let Some((index, _)) = matches.next() else {
        return Err(format!("there is no {wanted:?} among {}", name_list(names)));
    };
    if matches.next().is_some() {
        return Err(format!("the name {wanted:?} occurs twice"));
    }

    Ok(index)
}

/// Writes a JSON object from names and values. The values must already be JSON.
pub(crate) fn json_object(fields: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> String {
    let mut text = String::from("{");

    for (index, (name, value)) in fields.into_iter().enumerate() {
        let separator = if index == 0 { "" } else { "," };
        text.extend([separator, &json_string(name.as_ref()), ":", value.as_ref()]);
    }

    text + "}"
}

/// Writes a text as a JSON string, with quotes and escapes.
pub(crate) fn json_string(text: &str) -> String {
    serde_json::to_string(text).expect("a text is always JSON")
}

/// Formats the first names for a message, as in `["id", "name", …]`.
pub(crate) fn name_list<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    let mut shown = Vec::new();
    for name in names.by_ref().take(SHOWN_NAMES_MAX) {
        shown.push(format!("{:?}", shortened(name)));
    }

    if names.next().is_some() {
        shown.push("…".into());
    }

    format!("[{}]", shown.join(", "))
}

/// Shortens a text for a message.
pub(crate) fn shortened(text: &str) -> String {
    truncate(text, SHOWN_CHARACTERS_MAX)
}

fn truncate(text: &str, characters_max: usize) -> String {
    match text.char_indices().nth(characters_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into(),
    }
}

/// Returns serde's message with the position of the error within the record.
pub(crate) fn describe_json_error(error: &serde_json::Error) -> String {
    let message = message_without_position(error);

    match error.line() {
        // serde does not know the position.
        0 => message,
        1 => format!("{message} (column {})", error.column()),
        line => format!("{message} (line {line} of the record)"),
    }
}

fn message_without_position(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    let bare_message = message.strip_suffix(&position).unwrap_or(&message);

    truncate(bare_message, SERDE_MESSAGE_CHARACTERS_MAX)
}

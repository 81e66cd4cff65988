//! The fields of a JSON object, in their order and with their values exactly as they stand there.

use rondo_text::Container;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// Most fields of an object.
const FIELDS_MAX: usize = 100_000;
/// A message shows this many names, and this many characters of each text.
const SHOWN_NAMES_MAX: usize = 12;
const SHOWN_CHARACTERS_MAX: usize = 60;

#[derive(Debug)]
pub(crate) struct Fields<'a>(pub(crate) Vec<(String, &'a RawValue)>);

impl<'a> Fields<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, String> {
        serde_json::from_str(text).map_err(|error| {
            let kind = if error.is_data() { "not a record" } else { "not JSON" };
            format!("{kind}: {}", explain(&error))
        })
    }

    /// Reads any JSON. The elements of an array are named by their index, and a plain value has no parts.
    pub(crate) fn parts(text: &'a str) -> Result<Self, String> {
        if text.starts_with('{') {
            return Self::parse(text);
        }
        serde_json::from_str::<&RawValue>(text).map_err(|error| format!("not JSON: {}", explain(&error)))?;
        if !text.starts_with('[') {
            return Ok(Self(Vec::new()));
        }
        Self::of(Container::Array, &mut serde_json::Deserializer::from_str(text)).map_err(|error| cause(&error))
    }

    fn of<D: Deserializer<'a>>(container: Container, deserializer: D) -> Result<Self, D::Error> {
        let mut fields = Vec::new();
        let keep = |name: Option<String>, value| {
            fields.push((name.unwrap_or_else(|| fields.len().to_string()), value));
            let too_many = || Error::custom(format!("at most {FIELDS_MAX} fields are allowed"));
            if fields.len() > FIELDS_MAX { Err(too_many()) } else { Ok(()) }
        };
        container.each(deserializer, keep, |error| error).map(|()| Self(fields))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Returns the first field with this name in any letter case.
    pub(crate) fn get(&self, name: &str) -> Option<&'a RawValue> {
        self.0.iter().find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| *value)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Reads a field. `null` counts as absent.
    pub(crate) fn read<T: Deserialize<'a>>(&self, name: &str) -> Result<Option<T>, String> {
        let text = self.get(name).map_or("null", RawValue::get);
        serde_json::from_str(text).map_err(|error| format!("`{name}`: {}", cause(&error)))
    }

    /// Refuses other fields than these, and a field that occurs twice.
    pub(crate) fn only(&self, known: &[&str]) -> Result<(), String> {
        for (at, name) in self.names().enumerate() {
            if !known.iter().any(|known| known.eq_ignore_ascii_case(name)) {
                return Err(format!("unknown field `{}`", short(name).escape_debug()));
            }
            if self.names().take(at).any(|earlier| earlier.eq_ignore_ascii_case(name)) {
                return Err(format!("duplicate field `{name}`"));
            }
        }
        Ok(())
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::of(Container::Object, deserializer)
    }
}

/// Finds the field or column that a user has named. Its exact spelling counts before any other.
pub(crate) fn position<'a>(names: impl Iterator<Item = &'a str> + Clone, wanted: &str) -> Result<usize, String> {
    let is_exact = names.clone().any(|name| name == wanted);
    let is_it = |name: &str| if is_exact { name == wanted } else { rondo_text::is_word(name, wanted) };
    let mut found = names.clone().enumerate().filter(|(_, name)| is_it(name));
    match (found.next(), found.next()) {
        (Some((at, _)), None) => Ok(at),
        (Some(_), Some(_)) => Err(format!("the name {wanted:?} occurs twice")),
        (None, _) => Err(format!("there is no {wanted:?} among {}", listed(names))),
    }
}

/// Writes an object from names and JSON texts.
pub(crate) fn object(fields: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> String {
    let mut text = String::from("{");
    for (name, value) in fields {
        text.extend([if text.len() > 1 { "," } else { "" }, &quoted(name.as_ref()), ":", value.as_ref()]);
    }
    text + "}"
}

/// Writes a text as JSON.
pub(crate) fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("a text is always JSON")
}

/// The first names, for a message.
pub(crate) fn listed<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    let mut shown: Vec<_> = names.by_ref().take(SHOWN_NAMES_MAX).map(|name| format!("{:?}", short(name))).collect();
    shown.extend(names.next().map(|_| "…".into()));
    format!("[{}]", shown.join(", "))
}

/// The beginning of a text, for a message.
pub(crate) fn short(text: &str) -> String {
    cut(text, SHOWN_CHARACTERS_MAX)
}

fn cut(text: &str, characters: usize) -> String {
    text.char_indices().nth(characters).map_or_else(|| text.into(), |(end, _)| format!("{}…", &text[..end]))
}

/// Returns serde's message with its place within the record.
pub(crate) fn explain(error: &serde_json::Error) -> String {
    match error.line() {
        0 => cause(error),
        1 => format!("{} (column {})", cause(error), error.column()),
        line => format!("{} (line {line} of the record)", cause(error)),
    }
}

/// Returns serde's message without its place. It can quote a value of any length.
fn cause(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let at = format!(" at line {} column {}", error.line(), error.column());
    cut(message.strip_suffix(&at).unwrap_or(&message), 4 * SHOWN_CHARACTERS_MAX)
}

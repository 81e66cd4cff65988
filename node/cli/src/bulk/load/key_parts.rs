//! Builds the key of a loaded record from the columns or fields that `--key` names.
//!
//! With `--key user,id --pad id=4`, the values `ann` and `7` give the key `ann/0007`.
//!
//! Keys sort by their bytes, so numbers keep their order only if they all have the same width. A part that is not
//! padded is therefore observed, and the user gets a note if it holds numbers of different widths.

use rondo_text::{is_word, trim};

use super::arguments::{ReadOptions, separator_before};
use super::numbers::is_digits;
use crate::bulk::input::fields::{name_list, shortened};
use crate::terminal::output::shell_word;

/// The largest width of `--pad`. A number of DynamoDB has up to 38 digits.
const WIDTH_MAX: usize = 64;

/// A width that a note suggests is rounded up to a multiple of this.
const SUGGESTED_WIDTH_STEP: usize = 10;

/// One value of `--pad`, such as `id=10`.
#[derive(Clone, Debug)]
pub(super) struct Pad {
    name: String,
    width: usize,
}

impl Pad {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if let Some((name, width)) = text.rsplit_once('=')
            && let Ok(width) = trim(width).parse()
            && (1..=WIDTH_MAX).contains(&width)
        {
            return Ok(Self { name: trim(name).into(), width });
        }

        Err(format!("expected NAME=DIGITS, such as id=10, with 1 to {WIDTH_MAX} digits"))
    }

    /// Returns the value as it is typed after `--pad`.
    pub(super) fn as_typed(&self) -> String {
        format!("{}={}", self.name, self.width)
    }
}

/// The columns or fields that make up the key, in order.
pub(super) struct KeyParts {
    parts: Vec<KeyPart>,
}

struct KeyPart {
    name: String,

    /// The number of digits to which `--pad` pads this part.
    width: Option<usize>,

    seen: SeenValues,
}

/// What the values of a part without padding have looked like so far.
#[derive(Clone, Copy)]
enum SeenValues {
    Nothing,

    /// `shortest` and `longest` count the digits before the decimal point.
    OnlyNumbers {
        shortest: usize,
        longest: usize,
        has_negative: bool,
    },

    SomeText,
}

impl KeyParts {
    pub(super) fn new(options: &ReadOptions) -> Result<Self, String> {
        let names = options.key_names();
        let unpadded = |&name: &&str| KeyPart { name: name.into(), width: None, seen: SeenValues::Nothing };
        let mut parts: Vec<_> = names.iter().map(unpadded).collect();

        for Pad { name, width } in &options.pad {
            // An exact match wins over another spelling.
            let exact = names.iter().position(|known| known == name);
            let Some(index) = exact.or_else(|| names.iter().position(|known| is_word(known, name))) else {
                let known = name_list(names.into_iter());
                return Err(format!("--pad: {name:?} is not among the parts of --key, {known}"));
            };

            let part = &mut parts[index];
            if part.width.is_some_and(|earlier| earlier != *width) {
                return Err(format!("--pad: {name:?} has two widths"));
            }
            part.width = Some(*width);
        }

        Ok(Self { parts })
    }

    /// Returns for each part whether it is padded.
    pub(super) fn are_padded(&self) -> impl Iterator<Item = bool> {
        self.parts.iter().map(|part| part.width.is_some())
    }

    /// Builds the key of a record from the text of each part.
    pub(super) fn join(&mut self, texts: &[impl AsRef<str>]) -> Result<String, String> {
        let mut key = String::new();

        for (index, (part, text)) in self.parts.iter_mut().zip(texts).enumerate() {
            let text = text.as_ref();
            let is_last = index + 1 == texts.len();

            if let Some(width) = part.width {
                key += &part.pad(text, width, is_last)?;
            } else {
                part.observe(text);
                key += text;
            }

            if !is_last {
                key += "/";
            }
        }

        Ok(key)
    }

    /// Returns a note for each sort key (a part after the first) whose numbers do not sort numerically. The first part
    /// is an identifier, even if it is made of digits.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        self.parts.iter().skip(1).filter_map(KeyPart::note)
    }
}

impl KeyPart {
    /// Pads a number to `width` digits before its decimal point.
    fn pad(&self, text: &str, width: usize, is_last: bool) -> Result<String, String> {
        let error = |why: &str| format!("--pad: {:?} is {:?}, {why}", self.name, shortened(text));

        let Some(digits) = digits_before_point(text) else {
            return Err(error("but only digits without a sign can be padded"));
        };
        let (whole, fraction) = text.split_at(digits);

        // Equal numbers must give the same key, so `9.0` becomes `9`.
        let fraction = fraction.trim_end_matches(['0', '.']);

        // The point sorts before the slash, so `1.5/` would come before `1/`.
        if !fraction.is_empty() && !is_last {
            return Err(error("but only the last part of a key can have a fraction"));
        }

        if digits > width {
            return Err(error(&format!("which has more than {width} digits")));
        }

        Ok(format!("{whole:0>width$}{fraction}"))
    }

    fn observe(&mut self, text: &str) {
        let is_negative = text.starts_with('-');
        let unsigned = text.strip_prefix('-').unwrap_or(text);

        let Some(digits) = digits_before_point(unsigned) else {
            self.seen = SeenValues::SomeText;
            return;
        };

        match &mut self.seen {
            SeenValues::Nothing => {
                self.seen = SeenValues::OnlyNumbers { shortest: digits, longest: digits, has_negative: is_negative };
            }
            SeenValues::OnlyNumbers { shortest, longest, has_negative } => {
                *shortest = digits.min(*shortest);
                *longest = digits.max(*longest);
                *has_negative |= is_negative;
            }
            SeenValues::SomeText => {}
        }
    }

    fn note(&self) -> Option<String> {
        let SeenValues::OnlyNumbers { shortest, longest, has_negative } = self.seen else { return None };
        let name = &self.name;

        if has_negative {
            return Some(format!("the sort key {name:?} has negative numbers, so its keys are not in numeric order"));
        }

        if shortest == longest {
            return None;
        }

        // The suggested width leaves room for larger numbers.
        let width = (longest + 1).next_multiple_of(SUGGESTED_WIDTH_STEP).min(WIDTH_MAX);
        let flag = shell_word(&format!("{name}={width}"));
        // This is `=` if the name begins with `-`, and otherwise a space.
        let space = separator_before(name);

        Some(format!(
            "the numbers of the sort key {name:?} are not padded, so 10 sorts before 9; to keep their order, add --pad{space}{flag}"
        ))
    }
}

/// Returns the number of digits before the decimal point, if the text is a number without a sign or an exponent.
fn digits_before_point(text: &str) -> Option<usize> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }

    Some(whole.len())
}

//! Joins the parts of a key. Keys sort by their bytes, so numbers keep their order only if they all have the same width.

use rondo_text::{is_word, trim};

use super::arguments::ReadOptions;
use crate::bulk::input::fields::{listed, short};
use crate::terminal::output::shell_word;

/// Largest width of `--pad`. A number of DynamoDB has up to 38 digits.
const WIDTH_MAX: usize = 64;

/// One value of `--pad`.
#[derive(Clone, Debug)]
pub(super) struct Pad {
    name: String,
    width: usize,
}

/// The columns or fields that make the key.
pub(super) struct KeyParts(Vec<Part>);

struct Part {
    name: String,
    width: Option<usize>,
    seen: Seen,
}

/// What a part has been in the records so far.
#[derive(Clone, Copy)]
enum Seen {
    Nothing,
    /// With the fewest and the most digits before the decimal point.
    Numbers {
        shortest: usize,
        longest: usize,
        has_negative: bool,
    },
    Texts,
}

impl Pad {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let pad = text.rsplit_once('=').and_then(|(name, width)| {
            let width = trim(width).parse().ok().filter(|width| (1..=WIDTH_MAX).contains(width))?;
            Some(Self { name: trim(name).into(), width })
        });
        pad.ok_or_else(|| format!("expected NAME=DIGITS, such as id=10, with 1 to {WIDTH_MAX} digits"))
    }

    pub(super) fn as_typed(&self) -> String {
        format!("{}={}", self.name, self.width)
    }
}

impl KeyParts {
    pub(super) fn new(options: &ReadOptions) -> Result<Self, String> {
        let names = options.key_names();
        let mut parts =
            Vec::from_iter(names.iter().map(|&name| Part { name: name.into(), width: None, seen: Seen::Nothing }));
        for Pad { name, width } in &options.pad {
            let exact = names.iter().position(|known| known == name);
            let Some(at) = exact.or_else(|| names.iter().position(|known| is_word(known, name))) else {
                return Err(format!("--pad: {name:?} is not among the parts of --key, {}", listed(names.into_iter())));
            };
            if parts[at].width.replace(*width).is_some_and(|earlier| earlier != *width) {
                return Err(format!("--pad: {name:?} has two widths"));
            }
        }
        Ok(Self(parts))
    }

    /// Whether each part is padded.
    pub(super) fn are_padded(&self) -> impl Iterator<Item = bool> {
        self.0.iter().map(|part| part.width.is_some())
    }

    /// Makes the key of a record from the text of each part.
    pub(super) fn join(&mut self, texts: &[impl AsRef<str>]) -> Result<String, String> {
        let mut key = String::new();
        for (at, (part, text)) in self.0.iter_mut().zip(texts).enumerate() {
            let (text, is_last) = (text.as_ref(), at + 1 == texts.len());
            match part.width {
                Some(width) => key += &part.padded(text, width, is_last)?,
                None => {
                    part.see(text);
                    key += text;
                }
            }
            key += if is_last { "" } else { "/" };
        }
        Ok(key)
    }

    /// Warns of each sort key whose numbers have lost their order. The first part is a name, even if it is made of digits.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        self.0.iter().skip(1).filter_map(Part::note)
    }
}

impl Part {
    /// The number with this many digits before its decimal point. Equal numbers get the same text, so `9.0` loses its fraction.
    fn padded(&self, text: &str, width: usize, is_last: bool) -> Result<String, String> {
        let refused = |why: &str| format!("--pad: {:?} is {:?}, {why}", self.name, short(text));
        let digits = whole_digits(text).ok_or_else(|| refused("but only digits without a sign can be padded"))?;
        let (whole, fraction) = text.split_at(digits);
        let fraction = fraction.trim_end_matches(['0', '.']);
        // The point sorts before the slash, so 1.5/ would come before 1/.
        if !fraction.is_empty() && !is_last {
            return Err(refused("but only the last part of a key can have a fraction"));
        }
        if digits > width {
            return Err(refused(&format!("which has more than {width} digits")));
        }
        Ok(format!("{whole:0>width$}{fraction}"))
    }

    fn see(&mut self, text: &str) {
        let is_negative = text.starts_with('-');
        self.seen = match (self.seen, whole_digits(text.strip_prefix('-').unwrap_or(text))) {
            (Seen::Texts, _) | (_, None) => Seen::Texts,
            (Seen::Nothing, Some(digits)) => {
                Seen::Numbers { shortest: digits, longest: digits, has_negative: is_negative }
            }
            (Seen::Numbers { shortest, longest, has_negative }, Some(digits)) => Seen::Numbers {
                shortest: shortest.min(digits),
                longest: longest.max(digits),
                has_negative: has_negative || is_negative,
            },
        };
    }

    fn note(&self) -> Option<String> {
        let Seen::Numbers { shortest, longest, has_negative } = self.seen else { return None };
        let name = &self.name;
        if has_negative {
            return Some(format!("the sort key {name:?} has negative numbers, so its keys are not in numeric order"));
        }
        // The width leaves room for later numbers.
        let flag = shell_word(&format!("{name}={}", (longest + 1).next_multiple_of(10).min(WIDTH_MAX)));
        let space = if name.starts_with('-') { '=' } else { ' ' };
        (shortest < longest).then(|| {
            format!(
                "the numbers of the sort key {name:?} are not padded, so 10 sorts before 9; to keep their order, add --pad{space}{flag}"
            )
        })
    }
}

/// The number of digits before the decimal point, if the text is a number without sign and exponent.
fn whole_digits(text: &str) -> Option<usize> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    (is_digits(whole) && is_digits(fraction)).then_some(whole.len())
}

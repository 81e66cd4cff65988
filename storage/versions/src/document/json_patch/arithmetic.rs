//! Rondo's extensions of JSON Patch: `rondo-add` and `rondo-max`.
//!
//! With the standard operations, a client has to read a number, `test` it and `replace` it. With these, it need not
//! know the stored number, so concurrent patches do not make each other fail.

use bytes::Bytes;

use super::Mismatch;
use super::decimal::Decimal;

/// What an operation makes of a number.
#[derive(Debug)]
pub(super) enum Arithmetic {
    /// Adds to the number, if the sum is within the bounds. A missing number counts as 0.
    Add { amount: Decimal, min: Option<Decimal>, max: Option<Decimal> },
    /// Stores the given number if it is greater than the stored one, or if there is none. The bytes are its JSON as
    /// sent.
    Max(Decimal, Bytes),
}

impl Arithmetic {
    /// The JSON that takes the place of `stored`.
    pub(super) fn applied_to(&self, stored: Option<Bytes>) -> Result<Bytes, Mismatch> {
        let number = stored.as_deref().map(stored_number).transpose()?;

        match self {
            Self::Add { amount, min, max } => {
                let sum = number.unwrap_or(Decimal::ZERO).checked_add(*amount).ok_or(Mismatch::TooManyDigits)?;
                if min.is_some_and(|min| sum.is_below(min)) {
                    return Err(Mismatch::BelowMin);
                }
                if max.is_some_and(|max| max.is_below(sum)) {
                    return Err(Mismatch::AboveMax);
                }
                Ok(sum.to_string().into())
            }
            Self::Max(offered, offered_json) => {
                let is_high_enough = number.is_some_and(|number| !number.is_below(*offered));
                match stored {
                    Some(stored) if is_high_enough => Ok(stored),
                    _ => Ok(offered_json.clone()),
                }
            }
        }
    }
}

fn stored_number(json: &[u8]) -> Result<Decimal, Mismatch> {
    if !Decimal::is_number(json) {
        return Err(Mismatch::NotANumber);
    }
    Decimal::read(json).ok_or(Mismatch::TooManyDigits)
}

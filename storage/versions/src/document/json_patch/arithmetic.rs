//! Rondo's extensions of JSON Patch: `rondo-add` and `rondo-max`. Their clients need not know the stored number, so concurrent
//! patches do not make each other fail.

use bytes::Bytes;

use super::Mismatch;
use super::decimal::Decimal;

/// What an operation makes of a number.
#[derive(Debug)]
pub(super) enum Arithmetic {
    /// Adds to it, if the sum is within the bounds. A missing number counts as 0.
    Add { amount: Decimal, min: Option<Decimal>, max: Option<Decimal> },
    /// Replaces it with this number, spelled like this, if that is greater or there is none.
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
            Self::Max(offered, text) => {
                let stays = number.is_some_and(|number| !number.is_below(*offered));
                Ok(stored.filter(|_| stays).unwrap_or_else(|| text.clone()))
            }
        }
    }
}

fn stored_number(json: &[u8]) -> Result<Decimal, Mismatch> {
    Decimal::read(json).ok_or(if Decimal::is_number(json) { Mismatch::TooManyDigits } else { Mismatch::NotANumber })
}

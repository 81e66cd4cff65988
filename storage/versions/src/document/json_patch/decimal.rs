//! Exact sums and comparisons of JSON numbers, for the `rondo-add` and `rondo-max` operations of a JSON Patch.
//!
//! With floats, 0.1 + 0.2 would not be 0.3, and long ids would lose digits.

use std::fmt;

/// The maximum number of digits that a number has without an exponent, not counting a single zero before the point.
pub(in crate::document) const DIGITS_MAX: u32 = 38;

/// `units` divided by ten to the power of `places`. For example, 9.90 is 990 units with 2 places. Neither the
/// digits of `units` nor `places` exceed [`DIGITS_MAX`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Decimal {
    units: i128,
    places: u32,
}

impl Decimal {
    pub(super) const ZERO: Self = Self { units: 0, places: 0 };

    /// Whether a valid JSON value is a number, of any length.
    pub(super) fn is_number(json: &[u8]) -> bool {
        matches!(json.first(), Some(b'-' | b'0'..=b'9'))
    }

    /// Reads a valid JSON value. `None` if it is not a number, or has too many digits.
    pub(super) fn read(json: &[u8]) -> Option<Self> {
        if !Self::is_number(json) {
            return None;
        }

        let text = std::str::from_utf8(json).ok()?;
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

        let units = [whole, fraction].concat().parse::<i128>().ok()?;
        let exponent = i64::from(exponent.parse::<i32>().ok()?);
        let places = i64::try_from(fraction.len()).ok()? - exponent;

        // A number such as 1e3 has a negative number of places, which become zeros.
        let shift = u32::try_from(places.unsigned_abs()).ok()?;
        if places < 0 { Self::new(shifted(units, shift)?, 0) } else { Self::new(units, shift) }
    }

    fn new(units: i128, places: u32) -> Option<Self> {
        if units.unsigned_abs() >= 10_u128.pow(DIGITS_MAX) || places > DIGITS_MAX {
            return None;
        }
        Some(Self { units, places })
    }

    /// The sum, with as many decimal places as the longer of the two has. `None` if it has too many digits.
    pub(super) fn checked_add(self, other: Self) -> Option<Self> {
        let places = self.places.max(other.places);
        let own_units = shifted(self.units, places - self.places)?;
        let other_units = shifted(other.units, places - other.places)?;
        Self::new(own_units.checked_add(other_units)?, places)
    }

    pub(super) fn is_below(self, other: Self) -> bool {
        self.parts() < other.parts()
    }

    /// The whole part, and the fraction with [`DIGITS_MAX`] places. Both have the sign of the number.
    fn parts(self) -> (i128, i128) {
        let one = 10_i128.pow(self.places);
        let whole = self.units / one;
        let fraction = (self.units % one) * 10_i128.pow(DIGITS_MAX - self.places);
        (whole, fraction)
    }
}

/// Multiplies by ten to the power of `places`. `None` on overflow.
fn shifted(units: i128, places: u32) -> Option<i128> {
    units.checked_mul(10_i128.checked_pow(places)?)
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let one = 10_u128.pow(self.places);
        let units = self.units.unsigned_abs();
        let sign = if self.units < 0 { "-" } else { "" };
        write!(f, "{}{}", sign, units / one)?;

        let places = self.places as usize;
        if places > 0 {
            write!(f, ".{:0places$}", units % one)?;
        }
        Ok(())
    }
}

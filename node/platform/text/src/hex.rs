//! Writes numbers in hexadecimal for request IDs and ETags. Every response needs some, and `format!` takes five times
//! as long.

const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";
const BITS_PER_DIGIT: usize = 4;
/// How many hexadecimal digits a `u64` has.
const DIGITS_MAX: usize = 16;

/// Appends a number in lower-case hex, padded with leading zeros to `digits_min` digits.
pub fn push_hex(text: &mut String, number: u64, digits_min: usize) {
    let digits: [u8; DIGITS_MAX] = std::array::from_fn(|position| {
        let shift = BITS_PER_DIGIT * (DIGITS_MAX - 1 - position);
        HEX_DIGITS[(number >> shift) as usize & 0xf]
    });
    let digits = str::from_utf8(&digits).expect("hex digits are ASCII");

    let leading_zeros = number.leading_zeros() as usize / BITS_PER_DIGIT;
    let skipped = leading_zeros.min(DIGITS_MAX.saturating_sub(digits_min));
    text.push_str(&digits[skipped..]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digits_are_those_of_the_standard_library() {
        for number in (0..64).map(|bits| 0xfedc_ba98_7654_3210 >> bits).chain([0, u64::MAX]) {
            for digits_min in [1, 5, 16] {
                let mut text = String::from("-");
                push_hex(&mut text, number, digits_min);
                assert_eq!(text, format!("-{number:0digits_min$x}"));
            }
        }
    }
}

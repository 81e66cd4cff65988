//! Hex digits for the ids in every response. `format!` takes five times as long.

/// Appends a number in lower-case hex, filled with zeros to `digits_min` digits.
pub fn push_hex(text: &mut String, number: u64, digits_min: usize) {
    let digits: [u8; 16] = std::array::from_fn(|at| b"0123456789abcdef"[(number >> (60 - 4 * at)) as usize & 15]);
    let zeros = (number.leading_zeros() as usize / 4).min(digits.len().saturating_sub(digits_min));
    text.push_str(&str::from_utf8(&digits).expect("hex digits are ASCII")[zeros..]);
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

//! Parses byte sizes with the units of `go-humanize`, which etcd uses to print them.

/// The unit prefixes, in order of their exponent, starting at 1.
const PREFIXES: [&str; 6] = ["k", "m", "g", "t", "p", "e"];

/// Parses a byte count, such as `4096`, `10MiB` or `1.5 GB`. `k` and `kB` are 1,000 bytes, and `Ki`
/// and `KiB` are 1,024. Units are case-insensitive. Fractions of a byte are truncated.
///
/// Returns `None` for invalid input, and for sizes above [`u64::MAX`].
#[must_use]
pub fn parse_size(text: &str) -> Option<u64> {
    let is_unit = |character: char| !character.is_ascii_digit() && character != '.';
    let (number, unit) = text.split_at(text.find(is_unit).unwrap_or(text.len()));
    let unit = unit.trim_start().to_ascii_lowercase();
    let factor = match unit.strip_suffix('b').unwrap_or(&unit) {
        "" => 1,
        unit => {
            let (prefix, base) =
                unit.strip_suffix('i').map_or((unit, 1000_u128), |stripped| (stripped, 1024));
            base.pow(PREFIXES.into_iter().zip(1..).find(|(known, _)| *known == prefix)?.1)
        }
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from(digits.checked_mul(factor)? / divisor).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_or_binary_units() {
        for (text, bytes) in [
            ("0", 0),
            ("7B", 7),
            ("2k", 2_000),
            ("1.5 GB", 1_500_000_000),
            ("10MiB", 10 << 20),
            ("3gi", 3 << 30),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in ["", ".", "MiB", "-1", "+1", "1.2.3", "1iB", "1e3", "10 apples", "16EiB"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}

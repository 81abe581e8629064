//! Tests that flag values are parsed as in Go.

use super::{SettingType, SettingValue};

#[test]
fn numbers_are_read_as_go_reads_them() {
    for (text, number) in [
        ("0", 0),
        ("17", 17),
        ("0x10", 16),
        ("010", 8),
        ("0b11", 3),
        ("1_000", 1_000),
        ("0x_1_0", 16),
        ("0_10", 8),
    ] {
        assert_eq!(SettingType::Uint.parse(text), Ok(SettingValue::Uint(number)), "{text}");
    }
    assert_eq!(SettingType::Int.parse("-1"), Ok(SettingValue::Int(-1)));
    assert_eq!(SettingType::Int.parse("+1"), Ok(SettingValue::Int(1)));
    for text in
        ["", "x", "1x", "0x", "_1", "1_", "1__0", "0x_", " 1", "-1", "+1", "--1", "1.0", "1e3"]
    {
        assert_eq!(SettingType::Uint.parse(text).unwrap_err().to_string(), "parse error", "{text}");
    }
    for (text, reason) in [("4294967296", "value out of range"), ("-1", "invalid syntax")] {
        let message = format!("strconv.ParseUint: parsing {text:?}: {reason}");
        assert_eq!(SettingType::Uint32.parse(text).unwrap_err().to_string(), message);
    }
    for (kind, text) in [
        (SettingType::Uint, "18446744073709551616"),
        (SettingType::Int, "9223372036854775808"),
        (SettingType::Int, "999999999999999999999999999999999999999999"),
    ] {
        assert_eq!(kind.parse(text).unwrap_err().to_string(), "value out of range", "{text}");
    }
}

#[test]
fn durations_are_read_as_go_reads_them() {
    for (text, nanoseconds) in [
        ("0", 0),
        ("0s", 0),
        ("1h30m", 5_400_000_000_000),
        ("1.5s", 1_500_000_000),
        ("-10ms", -10_000_000),
        ("2h0m0s", 7_200_000_000_000),
        ("3us", 3_000),
        ("7ns", 7),
    ] {
        assert_eq!(
            SettingType::Duration.parse(text),
            Ok(SettingValue::Duration { nanoseconds }),
            "{text}"
        );
    }
    for text in ["", "1", "s", "1x", "1s2", "..s", "1000000000h", "10 s"] {
        assert!(SettingType::Duration.parse(text).is_err(), "{text}");
    }
}

#[test]
fn booleans_are_read_as_go_reads_them() {
    assert_eq!(SettingType::Bool.parse("T"), Ok(SettingValue::Bool(true)));
    assert_eq!(SettingType::Bool.parse("0"), Ok(SettingValue::Bool(false)));
    assert!(SettingType::Bool.parse("yes").is_err());
}

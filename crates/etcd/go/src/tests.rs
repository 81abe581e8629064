//! Compatibility tests. The expected values are the output of the same operations in Go.

use std::time::Duration;

use super::{
    NumberBase, escape, format_duration, format_size, hex16, parse_bool, parse_duration, parse_int,
    parse_nanoseconds, parse_uint, parse_uint32, quote, quote_each, unquote,
};

#[test]
fn escaping_keeps_the_combining_marks_of_words() {
    assert_eq!(escape("हिन्दी ที่ e\u{301}"), "हिन्दी ที่ e\u{301}");
    assert_eq!(escape("\u{301}a\n\x1b\u{202e}\""), r#"\u{301}a\n\u{1b}\u{202e}\""#);
}

#[test]
fn string_quoting_matches_go() {
    let value = "\0\x07\x7fé\u{2028}😀\u{301}\u{200b}\u{fffd}\u{ad}\u{a0}\"\\'\n\t\x0b\x0c\r\x08";
    let mut bytes = value.as_bytes().to_vec();
    bytes.push(0xff);
    assert_eq!(
        quote(&bytes),
        "\"\\x00\\a\\x7fé\\u2028😀\u{301}\\u200b\u{fffd}\\u00ad\\u00a0\\\"\\\\'\\n\\t\\v\\f\\r\\b\
         \\xff\""
    );
    assert_eq!(quote("\u{e0001}".as_bytes()), r#""\U000e0001""#);
    assert_eq!(
        quote_each(&[b"sh".to_vec(), b"-c".to_vec(), b"exit 3".to_vec()]),
        r#"["sh" "-c" "exit 3"]"#
    );
}

#[test]
fn unquoting_reverses_quoting() {
    let all: Vec<u8> = (0..=255).collect();
    for value in [&b""[..], b"k1", &all, "é\u{e0001}\"`'".as_bytes()] {
        let quoted = quote(value);
        let text = format!("{quoted} behind");
        assert_eq!(unquote(text.as_bytes()), Some((value.to_vec(), &b" behind"[..])), "{quoted}");
    }
    assert_eq!(unquote(br#""\101\x41\u0041\U00000041""#), Some((b"AAAA".to_vec(), &b""[..])));
    assert_eq!(unquote(b"`a\\n`b"), Some((b"a\\n".to_vec(), &b"b"[..])));
    for bad in [r#""open"#, r#""\q""#, r#""\x4""#, r#""\400""#, r#""\ud800""#, "plain", "'k'", ""] {
        assert_eq!(unquote(bad.as_bytes()), None, "{bad}");
    }
}

#[test]
fn number_parsing_matches_go() {
    let int = |text| parse_int(text, NumberBase::FromPrefix).map_err(|error| error.to_string());
    assert_eq!(int("-5"), Ok(-5));
    assert_eq!(int("+7"), Ok(7));
    assert_eq!(int("0x1F"), Ok(31));
    assert_eq!(int("0b11"), Ok(3));
    assert_eq!(int("017"), Ok(15));
    assert_eq!(int("1_0"), Ok(10));
    assert_eq!(int("0x_f"), Ok(15));
    assert_eq!(int("-9223372036854775808"), Ok(i64::MIN));
    let syntax = |text: &str| Err(format!("strconv.ParseInt: parsing {text:?}: invalid syntax"));
    for bad in ["", "x", " 1", "-", "-5x", "_1", "1_", "1__0", "0x", "08"] {
        assert_eq!(int(bad), syntax(bad));
    }
    // Go stops at the digit that makes the number too large.
    for large in ["99999999999999999999", "99999999999999999999x", "1__99999999999999999999"] {
        let text = format!("strconv.ParseInt: parsing {large:?}: value out of range");
        assert_eq!(int(large), Err(text));
    }
    let uint32 = |text| parse_uint32(text, NumberBase::Ten).map_err(|error| error.to_string());
    assert_eq!(uint32("4294967295"), Ok(u32::MAX));
    let text = "strconv.ParseUint: parsing \"4294967296x\": value out of range";
    assert_eq!(uint32("4294967296x"), Err(text.to_owned()));
    assert_eq!(parse_int("0x12", NumberBase::Sixteen).map_err(|e| e.to_string()), syntax("0x12"));
    assert_eq!(parse_int("-1", NumberBase::Sixteen), Ok(-1));
    assert_eq!(parse_int("7f", NumberBase::Sixteen), Ok(127));
    assert_eq!(parse_int("01", NumberBase::Ten), Ok(1));
    assert!(parse_int("1_0", NumberBase::Ten).is_err());
    assert_eq!(parse_uint("ffffffffffffffff", NumberBase::Sixteen), Ok(u64::MAX));
    assert_eq!(
        parse_uint("-1", NumberBase::Sixteen).map_err(|error| error.to_string()),
        Err("strconv.ParseUint: parsing \"-1\": invalid syntax".to_owned())
    );
    assert_eq!((parse_bool("T"), parse_bool("0")), (Ok(true), Ok(false)));
    assert_eq!(
        parse_bool("maybe").map_err(|error| error.to_string()),
        Err("strconv.ParseBool: parsing \"maybe\": invalid syntax".to_owned())
    );
    assert_eq!((hex16(0xabcd), hex16(-1)), ("000000000000abcd".into(), "-000000000000001".into()));
}

#[test]
fn duration_parsing_and_formatting_match_go() {
    let formatted = |nanos| format_duration(Duration::from_nanos(nanos));
    assert_eq!(formatted(0), "0s");
    assert_eq!(formatted(999), "999ns");
    assert_eq!(formatted(1_500), "1.5µs");
    assert_eq!(formatted(3_212_464), "3.212464ms");
    assert_eq!(formatted(36_729_160), "36.72916ms");
    assert_eq!(formatted(1_004_149_833), "1.004149833s");
    assert_eq!(formatted(60_000_000_000), "1m0s");
    assert_eq!(formatted(3_661_500_000_000), "1h1m1.5s");

    assert_eq!(parse_duration("0"), Ok(Duration::ZERO));
    assert_eq!(parse_duration("1h5m"), Ok(Duration::from_secs(3_900)));
    assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1_500)));
    for (text, nanos) in [
        ("4.1s", 4_100_000_000),
        ("2.01s", 2_010_000_000),
        (".5m", 30_000_000_000),
        ("1.s", 1_000_000_000),
        ("0.000000000000000000000001h", 0),
    ] {
        assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
    }
    assert_eq!(parse_duration("2us3µs"), Ok(Duration::from_micros(5)));
    assert_eq!(parse_duration("-1s"), Ok(Duration::ZERO));
    assert_eq!(parse_nanoseconds("-9223372036854775808ns"), Ok(i64::MIN));
    let error = |text| parse_duration(text).unwrap_err().to_string();
    let text = "time: invalid duration \"9223372036854775808ns\"";
    assert_eq!(error("9223372036854775808ns"), text);
    assert_eq!(error("5"), "time: missing unit in duration \"5\"");
    assert_eq!(error("5y"), "time: unknown unit \"y\" in duration \"5y\"");
    assert_eq!(error(""), "time: invalid duration \"\"");
    assert_eq!(error("x"), "time: invalid duration \"x\"");
    assert_eq!(error(".s"), "time: invalid duration \".s\"");
}

#[test]
fn size_formatting_matches_etcds_tables() {
    assert_eq!(format_size(0), "0 B");
    assert_eq!(format_size(9), "9 B");
    assert_eq!(format_size(20), "20 B");
    assert_eq!(format_size(20_480), "20 kB");
    assert_eq!(format_size(24_576), "25 kB");
    assert_eq!(format_size(2_147_483_648), "2.1 GB");
    assert_eq!(format_size(82_854_982), "83 MB");
    assert_eq!(format_size(u64::MAX), "18 EB");
}

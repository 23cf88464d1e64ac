//! Parses booleans, numbers and durations like Go's standard library, because etcd unit files use
//! Go's syntax.

use std::time::Duration;

/// Strips whitespace and one pair of quotes around `text`. Values from unit files and environment
/// files may have them.
pub fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inner = ['"', '\''].into_iter().find_map(|quote| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner)
    });
    inner.map_or(text, str::trim)
}

/// Parses a boolean, like Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses a number like Go's `strconv.ParseUint` with base 0, accepting the prefixes `0x`, `0o`,
/// `0b` and `0` (octal), and `_` between digits.
pub fn parse_u64(text: &str) -> Option<u64> {
    let (radix, digits) = match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &text[2..]),
        [b'0', b'o' | b'O', ..] => (8, &text[2..]),
        [b'0', b'b' | b'B', ..] => (2, &text[2..]),
        [b'0', _, ..] => (8, &text[1..]),
        _ => (10, text),
    };
    let digits = digits.replace('_', "");
    // `from_str_radix` would accept a sign, which Go's `ParseUint` does not.
    if !digits.bytes().all(|b| b.is_ascii_alphanumeric()) {
        return None;
    }
    u64::from_str_radix(&digits, radix).ok()
}

/// Parses a number like [`parse_u64`], with an optional sign.
pub fn parse_i64(text: &str) -> Option<i64> {
    if let Some(rest) = text.strip_prefix('-') {
        return 0i64.checked_sub_unsigned(parse_u64(rest)?);
    }
    i64::try_from(parse_u64(text.strip_prefix('+').unwrap_or(text))?).ok()
}

const NANOS_OF_UNIT: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000), // U+00B5
    ("μs", 1_000), // U+03BC
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Parses a duration like Go's `time.ParseDuration`: `5s`, `1h30m`, `1.5h`, `0`. Returns `None` if
/// it is negative or exceeds Go's range (about 292 years).
pub fn parse_duration(text: &str) -> Option<Duration> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    if rest.is_empty() {
        return None;
    }
    let mut nanos: u64 = 0;
    while !rest.is_empty() {
        let number_len = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, after) = rest.split_at(number_len);
        let unit_len = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_len);
        let scale = NANOS_OF_UNIT.iter().find(|(name, _)| *name == unit)?.1;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
            return None;
        }
        let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
        nanos = nanos.checked_add(whole.checked_mul(scale)?)?;
        let mut digit_nanos = scale;
        for digit in fraction.bytes() {
            digit_nanos /= 10;
            nanos = nanos.checked_add(u64::from(digit - b'0') * digit_nanos)?;
        }
        rest = after;
    }
    i64::try_from(nanos).ok()?;
    Some(Duration::from_nanos(nanos))
}

/// Parses a duration option. As in etcd, a negative value becomes zero, which means no limit.
pub fn parse_limit(text: &str) -> Option<Duration> {
    match text.strip_prefix('-') {
        Some(rest) if !rest.starts_with(['+', '-']) => parse_duration(rest).map(|_| Duration::ZERO),
        _ => parse_duration(text),
    }
}

/// Formats a duration in the largest unit that gives a whole number: `2h`, `10m`, `5s`, `100ms`,
/// `17ns`.
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    for (unit, scale) in [
        ("h", 3_600_000_000_000u128),
        ("m", 60_000_000_000),
        ("s", 1_000_000_000),
        ("ms", 1_000_000),
        ("us", 1_000),
    ] {
        if nanos != 0 && nanos.is_multiple_of(scale) {
            return format!("{}{unit}", nanos / scale);
        }
    }
    if nanos == 0 { "0s".to_owned() } else { format!("{nanos}ns") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_in_go() {
        for (text, nanos) in [
            ("0", 0),
            ("0s", 0),
            ("5s", 5_000_000_000),
            ("100ms", 100_000_000),
            ("1h30m", 5_400_000_000_000),
            ("1.5h", 5_400_000_000_000),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("10µs", 10_000),
            ("10μs", 10_000),
            ("7ns", 7),
            ("+1m", 60_000_000_000),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_nanos(nanos)), "{text}");
        }
        for text in ["", "5", "s", ".s", "1..5s", "-5s", "5 s", "5d", "1h30", "9999999999h", "1s "]
        {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn a_negative_limit_is_zero() {
        for (text, limit) in [("-5s", Some(0)), ("-0", Some(0)), ("5s", Some(5)), ("--5s", None)] {
            assert_eq!(parse_limit(text), limit.map(Duration::from_secs), "{text}");
        }
    }

    #[test]
    fn quotes_and_blanks_around_a_value_are_removed() {
        for (text, value) in [
            (" a b\r\n", "a b"),
            ("\"a\"", "a"),
            ("'a' ", "a"),
            ("\" a\r\"", "a"),
            ("\"", "\""),
            ("\"a", "\"a"),
            ("\"a\",\"b\"", "\"a\",\"b\""),
            ("{\"a\":1}", "{\"a\":1}"),
            ("\"\"", ""),
        ] {
            assert_eq!(unquoted(text), value, "{text:?}");
        }
    }

    #[test]
    fn a_formatted_duration_can_be_parsed() {
        for text in ["0s", "2h", "10m", "5s", "100ms", "20us", "17ns", "90s"] {
            let duration = parse_duration(text).unwrap();
            assert_eq!(parse_duration(&format_duration(duration)), Some(duration));
        }
        assert_eq!(format_duration(Duration::from_secs(600)), "10m");
    }

    #[test]
    fn numbers_are_parsed_as_in_go() {
        for (text, value) in
            [("0", 0), ("10", 10), ("1_000", 1000), ("0x10", 16), ("0b11", 3), ("017", 15)]
        {
            assert_eq!(parse_u64(text), Some(value), "{text}");
        }
        for text in ["", "-1", "+1", "1.5", "abc", "0x", "08", "18446744073709551616", " 1", "0x-1"]
        {
            assert_eq!(parse_u64(text), None, "{text}");
        }
        assert_eq!(parse_i64("-1"), Some(-1));
        assert_eq!(parse_i64("+5"), Some(5));
        assert_eq!(parse_i64("-9223372036854775808"), Some(i64::MIN));
        assert_eq!(parse_i64("9223372036854775808"), None);
        assert_eq!(parse_i64("--1"), None);
    }
}

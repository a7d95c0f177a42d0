//! Reads the JSON of headers without changing a number. This file does no I/O.
//!
//! JSON's numbers have any length, but a header holds only a signed 64-bit integer or a double. A number that is
//! neither becomes a string with the same characters. `serde_json` rounds such a number while it parses, and its
//! feature that keeps the digits would change how the host application parses JSON too. So the quotes are added first.

use serde::de::IgnoredAny;
use serde_json::Value;

/// The length of the longest integer that may be an id: one of 128 bits, with a sign.
const ID_LENGTH_MAX: usize = 40;

/// Parses JSON, in which each number that a header cannot hold becomes a string.
pub(crate) fn parse_exactly(json: &str) -> serde_json::Result<Value> {
    let mut quoted = String::new();
    let mut copied = 0;
    for (start, number) in numbers(json).filter(|(_, number)| !fits_a_header(number)) {
        quoted.extend([json.get(copied..start).unwrap_or_default(), "\"", number, "\""]);
        copied = start + number.len();
    }
    if quoted.is_empty() {
        return serde_json::from_str(json);
    }

    // The quotes could make invalid JSON valid, as in `[1.2.3]`.
    serde_json::from_str::<IgnoredAny>(json)?;
    quoted.push_str(json.get(copied..).unwrap_or_default());
    serde_json::from_str(&quoted)
}

/// Returns each number that stands outside a string, with its offset in bytes.
fn numbers(json: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut bytes = json.bytes().enumerate().peekable();
    let mut is_in_string = false;
    std::iter::from_fn(move || {
        loop {
            match bytes.next()? {
                (_, b'"') => is_in_string = !is_in_string,
                (_, b'\\') => drop(bytes.next()),
                (start, b'-' | b'0'..=b'9') if !is_in_string => {
                    let mut end = start + 1;
                    while bytes.next_if(|(_, byte)| b"0123456789.eE+-".contains(byte)).is_some() {
                        end += 1;
                    }
                    return Some((start, json.get(start..end)?));
                }
                _ => {}
            }
        }
    })
}

/// Returns whether a consumer would read this very number from an integer or a double.
fn fits_a_header(number: &str) -> bool {
    // An id must not become a double just because it ends with zeros. A longer integer is how `jsonb` writes `1e300`.
    if !number.contains(['.', 'e', 'E']) && number.len() <= ID_LENGTH_MAX {
        return number.parse::<i64>().is_ok();
    }
    let Ok(double) = number.parse::<f64>() else { return false };
    let written = digits(number);
    let shortest = digits(&format!("{double:e}"));
    // Consumers print a double with the fewest digits that identify it. So `19.90` fits, although no double is exactly
    // that. At a tie in the last digit, Rust's shortest form rounds up, and Python's rounds to the even digit.
    let decimals = shortest.len().saturating_sub(1);
    written == shortest || written == digits(&format!("{double:.decimals$e}"))
}

/// Returns the significant digits of a number, such as `199` for `-0.01990e5`.
fn digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.trim_matches(['-', '0', '.']).replace('.', "")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_number_that_an_integer_or_a_double_holds_stays_a_number() {
        for (number, expected) in [
            ("9223372036854775807", json!(i64::MAX)),
            ("-9223372036854775808", json!(i64::MIN)),
            ("19.90", json!(19.9)),
            ("100.00", json!(100.0)),
            ("0.000", json!(0.0)),
            ("-0.30000000000000004", json!(-0.1 - 0.2)),
            ("1.50000000000000000000000000", json!(1.5)),
            ("1.7976931348623157E+308", json!(f64::MAX)),
            ("762.2800903320312", json!(f64::from(762.2801_f32))),
            ("762.2800903320313", json!(f64::from(762.2801_f32))),
            ("5e-324", json!(5e-324)),
            ("10000000000000000000000000000000000000000", json!(1e40)),
        ] {
            assert_eq!(parse_exactly(number).unwrap(), expected, "{number}");
        }
    }

    #[test]
    fn any_other_number_becomes_a_string_with_the_same_characters() {
        for number in [
            "9223372036854775808",
            "-9223372036854775809",
            "10000000000000000000",
            "340282366920938463463374607431768211455",
            "10000000000000000000000000000000000000001",
            "9007199254740993.0",
            "9993200430.515511",
            "250873498.15392289",
            "0.1234567890123456789",
            "0.10000000000000002000001",
            "0.100000000000000006",
            "0.30000000000000005",
            "3e-324",
            "1e400",
            "-1e-400",
        ] {
            let json = format!(r#"{{"é": [1, {number}], "b": {{"c":{number}}}}}"#);
            assert_eq!(parse_exactly(&json).unwrap(), json!({"é": [1, number], "b": {"c": number}}));
        }
    }

    #[test]
    fn digits_in_names_and_strings_are_left_alone() {
        let text = r#"1e400 " 1e400 \"#;
        let json = format!("{{{0}: [{0}, true, 1e400]}}", json!(text));
        assert_eq!(parse_exactly(&json).unwrap(), json!({text: [text, true, "1e400"]}));
    }

    #[test]
    fn invalid_json_stays_invalid() {
        for json in ["[1.2.3]", "{1e400: 1}", "[-]", "099999999999999999999", "[1e400", "\"\\"] {
            assert!(parse_exactly(json).is_err(), "{json}");
        }
    }
}

//! Parses JSON into a type that may contain a `serde_json::Value`.
//!
//! If an object starts with a reserved key, `Value` parses that key's value as JSON text, with a new
//! limit for the depth. 64 KiB of such objects overflow the stack, so the key is rejected first.
//!
//! `str::parse` and YAML have the same fault: do not use them to build a `Value`.

use serde::Deserialize;
use serde::de::Error as _;
use serde_json::{Error, Result};

const RESERVED_KEY: &str = "$serde_json::private::RawValue";
/// The length of the reserved key in quotes, if every character is escaped.
const SPELLING_BYTES_MAX: usize = 6 * RESERVED_KEY.len() + 2;

/// Parses JSON from bytes.
///
/// # Errors
/// If it is not a `T`, or has the reserved key.
pub fn from_slice<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T> {
    check_keys(json)?;
    serde_json::from_slice(json)
}

/// Parses JSON from text.
///
/// # Errors
/// If it is not a `T`, or has the reserved key.
pub fn from_str<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T> {
    check_keys(json.as_bytes())?;
    serde_json::from_str(json)
}

/// Checks JSON text without building its value. Other mistakes are left to the parser.
///
/// # Errors
/// If it has the reserved key, in any spelling.
pub fn check_keys(mut json: &[u8]) -> Result<()> {
    // Every spelling starts with one of these bytes, and this search is faster than the loop.
    if !json.contains(&b'$') && !json.contains(&b'\\') {
        return Ok(());
    }

    while let Some(start) = json.iter().position(|&byte| byte == b'"') {
        let (string, rest) = split_string(&json[start..]);
        let may_match = (RESERVED_KEY.len()..=SPELLING_BYTES_MAX).contains(&string.len())
            && rest.trim_ascii_start().starts_with(b":");
        if may_match && serde_json::from_slice::<String>(string).is_ok_and(|it| it == RESERVED_KEY)
        {
            return Err(Error::custom(format!("the key {RESERVED_KEY} is reserved: rename it")));
        }
        json = rest;
    }
    Ok(())
}

/// Splits text that starts with a quote after the closing quote.
fn split_string(json: &[u8]) -> (&[u8], &[u8]) {
    let mut last = 1;
    while last < json.len() && json[last] != b'"' {
        last += if json[last] == b'\\' { 2 } else { 1 };
    }
    json.split_at(json.len().min(last + 1))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_reserved_key_is_rejected_in_any_place_and_spelling() {
        let escaped = String::from_iter(RESERVED_KEY.bytes().map(|it| format!("\\u{it:04x}")));
        for (json, has_key) in [
            (r#"{"KEY":"1"}"#, true),
            (r#"[{"a\"":"\\", "KEY" : 1}]"#, true),
            (r#"{"KEYs":"KEY"}"#, false),
            (r#"{"a":"\"KEY\":"}"#, false),
            (r#""unfinished\"#, false),
        ] {
            for spelling in [RESERVED_KEY, escaped.as_str()] {
                let json = json.replace("KEY", spelling);
                for parsed in [from_str::<Value>(&json), from_slice(json.as_bytes())] {
                    let is_rejected = parsed.is_err_and(|it| it.to_string().contains("reserved"));
                    assert_eq!(is_rejected, has_key, "{json}");
                }
            }
        }
    }
}

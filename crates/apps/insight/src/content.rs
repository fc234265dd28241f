//! The bytes of a key, a value or a header in a JSON document.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;

/// Two lower-case digits for each byte.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Content<'r> {
    /// A JSON object or array, kept verbatim because its numbers may have more digits than a float
    /// can hold.
    Json(Box<RawValue>),
    Text(&'r str),
    Bytes {
        hex: String,
    },
}

impl<'r> Content<'r> {
    /// Chooses the JSON form of `bytes`. An object whose only field is `hex` is rendered as a
    /// string, because a reader would otherwise take it for [`Content::Bytes`].
    pub(crate) fn of(bytes: &'r [u8]) -> Self {
        if let Some(json) = structured(bytes)
            && only_hex(&json).is_none()
            && let Some(json) = embedded(json)
        {
            return Self::Json(json);
        }
        Self::plain(bytes)
    }

    /// Renders text as a JSON string, and other bytes as hex. Text that looks like a number stays a
    /// string, because `1` and `1.0` are different keys.
    pub(crate) fn plain(bytes: &'r [u8]) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::Text(text),
            Err(_) => Self::Bytes { hex: hex(bytes) },
        }
    }

    /// The bytes that `json` stands for, or `None` for null. The error is what was expected.
    pub(crate) fn parse(json: &RawValue) -> Result<Option<Bytes>, &'static str> {
        let json = json.get();
        if let Some(digits) = only_hex(json) {
            return from_hex(digits).map(Some).ok_or("pairs of hexadecimal digits in \"hex\"");
        }
        let is_string_or_null = json.starts_with(['"', 'n']);
        if is_string_or_null {
            let text: Option<String> = serde_json::from_str(json).map_err(|_| "valid Unicode")?;
            return Ok(text.map(Bytes::from));
        }
        Ok(Some(json.to_owned().into()))
    }
}

/// Prepares `json` for embedding in a document. Returns `None` if its depth or one of its numbers
/// exceeds the limits of common parsers, which would then reject a whole page of documents.
pub(crate) fn embedded(json: String) -> Option<Box<RawValue>> {
    const DEPTH_MAX: usize = 120;
    const DIGITS_MAX: usize = 308;
    let mut depth = 0_usize;
    let mut digit_count = 0;
    let mut is_in_string = false;
    let mut bytes = json.bytes();

    while let Some(byte) = bytes.next() {
        digit_count = if !is_in_string && byte.is_ascii_digit() { digit_count + 1 } else { 0 };
        match byte {
            b'\\' => {
                // Skip the escaped character.
                bytes.next();
            }
            b'"' => is_in_string = !is_in_string,
            b'[' | b'{' if !is_in_string => depth += 1,
            b']' | b'}' if !is_in_string => depth = depth.checked_sub(1)?,
            _ => {}
        }
        if depth > DEPTH_MAX || digit_count > DIGITS_MAX {
            return None;
        }
    }
    RawValue::from_string(json).ok()
}

/// A JSON object or array, on one line.
pub(crate) fn structured(bytes: &[u8]) -> Option<String> {
    let text = str::from_utf8(bytes).ok().filter(|it| it.trim_start().starts_with(['{', '[']))?;
    // Literal line breaks and tabs occur only between tokens, because inside strings they are
    // escaped.
    Some(serde_json::from_str::<&RawValue>(text).ok()?.get().replace(['\n', '\r', '\t'], " "))
}

/// The field `hex` of an object that has no other field.
fn only_hex(json: &str) -> Option<&RawValue> {
    let mut fields = serde_json::from_str::<BTreeMap<String, &RawValue>>(json).ok()?;
    if fields.len() != 1 {
        return None;
    }
    fields.remove("hex")
}

fn from_hex(digits: &RawValue) -> Option<Bytes> {
    let digits: String = serde_json::from_str(digits.get()).ok()?;
    let mut bytes = Vec::with_capacity(digits.len() / 2);
    for pair in digits.as_bytes().chunks(2) {
        let &[high, low] = pair else { return None };
        let value = char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?;
        bytes.push(u8::try_from(value).ok()?);
    }
    Some(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(bytes: &[u8]) -> String {
        serde_json::to_string(&Content::of(bytes)).expect("the content can be serialized")
    }

    #[test]
    fn what_is_shown_as_json_tells_different_bytes_apart() {
        assert_eq!(shown(br#"{"id":89014103211118510720}"#), r#"{"id":89014103211118510720}"#);
        assert_eq!(shown(b"[1,\r\n 2]"), "[1,   2]", "each event is printed on one line");
        assert_eq!(shown(b"null"), r#""null""#, "the text null differs from a tombstone");
        assert_eq!((shown(b"abc"), shown(br#""abc""#)), (r#""abc""#.into(), r#""\"abc\"""#.into()));
        assert_eq!(shown(b"{broken"), r#""{broken""#);
        assert_eq!(shown(&[0xff, 0]), r#"{"hex":"ff00"}"#);
        assert_eq!(shown(br#"{"hex":"ff00"}"#), r#""{\"hex\":\"ff00\"}""#);
        assert_eq!(shown(b"[\"a\nb\"]"), r#""[\"a\nb\"]""#, "invalid JSON stays text");
        for json in ["[".repeat(2000) + &"]".repeat(2000), format!("[{}]", "9".repeat(5000))] {
            assert_eq!(shown(json.as_bytes()), format!("{json:?}"));
            let quoted = format!(r#"["\"{json}"]"#);
            assert_eq!(shown(quoted.as_bytes()), quoted);
        }
        let key = Content::plain(b"12e3");
        assert_eq!(
            serde_json::to_string(&key).expect("the content can be serialized"),
            r#""12e3""#
        );
    }
}

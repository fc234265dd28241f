//! The bytes of a key, a value or a header in a JSON document.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
pub use quipu_types::hex;
use serde::Serialize;
use serde_json::value::RawValue;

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

/// Prepares `json` for embedding in a document. Returns `None` if common parsers would reject it,
/// and with it a whole page or file: for its depth, a huge number, a lone surrogate or a repeated
/// key. Source: RFC 7493.
pub(crate) fn embedded(json: String) -> Option<Box<RawValue>> {
    const DEPTH_MAX: usize = 120;
    let json = RawValue::from_string(json).ok()?;
    // The keys of all open objects, and where those of each level start.
    let mut keys: Vec<Cow<'_, str>> = Vec::new();
    let mut levels: Vec<usize> = Vec::new();
    let mut rest = json.get();

    while let Some(byte) = rest.bytes().next() {
        match byte {
            b'"' => {
                let (text, after) = split_string(rest)?;
                if after.trim_ascii_start().starts_with(':') {
                    keys.push(text);
                }
                rest = after;
                continue;
            }
            b'0'..=b'9' => {
                rest = skip_number(rest)?;
                continue;
            }
            b'[' | b'{' if levels.len() == DEPTH_MAX => return None,
            b'[' | b'{' => levels.push(keys.len()),
            b']' | b'}' => {
                let start = levels.pop()?;
                if has_duplicates(&mut keys[start..]) {
                    return None;
                }
                keys.truncate(start);
            }
            _ => {}
        }
        rest = rest.get(1..)?;
    }
    drop(keys);
    Some(json)
}

/// The string at the start of `json`, and the text after it. `None` if it is not valid Unicode.
fn split_string(json: &str) -> Option<(Cow<'_, str>, &str)> {
    let mut last = 1_usize;
    let mut has_escapes = false;
    loop {
        match *json.as_bytes().get(last)? {
            b'"' => break,
            b'\\' => {
                has_escapes = true;
                last += 2;
            }
            _ => last += 1,
        }
    }

    let (quoted, rest) = json.split_at(last + 1);
    if has_escapes {
        let text: String = serde_json::from_str(quoted).ok()?;
        return Some((Cow::Owned(text), rest));
    }
    Some((Cow::Borrowed(&quoted[1..last]), rest))
}

/// The text after the number at the start of `json`. `None` if it is too long or too large.
fn skip_number(json: &str) -> Option<&str> {
    const DIGITS_MAX: usize = 308;
    let is_part = |byte: &u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
    let (number, rest) = json.split_at(json.bytes().take_while(is_part).count());

    let is_too_long = number.bytes().filter(u8::is_ascii_digit).count() > DIGITS_MAX;
    let is_too_large = number.contains(['e', 'E']) && number.parse::<f64>().ok()?.is_infinite();
    if is_too_long || is_too_large { None } else { Some(rest) }
}

fn has_duplicates(keys: &mut [Cow<'_, str>]) -> bool {
    keys.sort_unstable();
    keys.windows(2).any(|pair| pair[0] == pair[1])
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
    fn json_that_other_parsers_reject_is_text_and_returns_byte_for_byte() {
        for (json, is_embedded) in [
            (r#"{"a":"\ud83d"}"#, false),
            (r#"["\uDE00\uD83D"]"#, false),
            (r#"{"\udc00":1}"#, false),
            (r#"["\ud83d\ude00","\\ud83d","\u0000","é"]"#, true),
            (r#"{"a":1,"b":{"c":[]},"a" :2}"#, false),
            (r#"[{"a":1,"\u0061":2}]"#, false),
            (r#"{"hex":"00","hex":"01"}"#, false),
            (r#"{"a":{"a":"a"},"b":[{"a":1},{"a":true}]}"#, true),
            ("[1e999]", false),
            ("[-1.8E+308]", false),
            (r#"[1.7e308,1e-999,-0,"1e999"]"#, true),
        ] {
            let written = shown(json.as_bytes());
            assert_eq!(written == json, is_embedded, "{written}");
            let read = Content::parse(&RawValue::from_string(written).unwrap());
            assert_eq!(read, Ok(Some(Bytes::from(json))));
        }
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

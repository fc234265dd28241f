//! Converts the line and column of a JSON error to a path such as `$.fees[2].amount`.
//!
//! The data is scanned again only after an error, so valid events cost nothing extra.

use crate::error::{QUOTED_CHARS_MAX, shorten};

/// Maximum number of levels in a path. Deeper levels are only counted.
const LEVELS_MAX: usize = 16;

/// An object or array that is open at the position of the error.
enum Level<'a> {
    /// An object, with its current field once that field's name has been read.
    Object(Option<&'a [u8]>),
    /// An array, with the index of its current element.
    Array(usize),
}

/// The path of the value at which parsing `data` failed. For a missing field, this is the object
/// that lacks it.
pub(super) fn of_error(data: &[u8], error: &serde_json::Error) -> String {
    let earlier_lines =
        data.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    let end = earlier_lines.map(<[u8]>::len).sum::<usize>() + error.column();
    let mut consumed = data.get(..end).unwrap_or(data);
    // The parser may have read the first byte after the invalid value, or the bracket that opens it.
    if let [before @ .., b',' | b'[' | b'{'] = consumed {
        consumed = before;
    }

    let (levels, is_truncated) = open_levels(consumed);
    let mut path = "$".to_owned();
    for level in levels {
        match level {
            Level::Object(None) => {}
            Level::Object(Some(name)) => {
                path.push('.');
                path += &shorten(&String::from_utf8_lossy(name), QUOTED_CHARS_MAX);
            }
            Level::Array(index) => path += &format!("[{index}]"),
        }
    }
    if is_truncated { path + "…" } else { path }
}

/// The levels that are open at the end of `consumed`, and whether there are more than
/// [`LEVELS_MAX`].
fn open_levels(consumed: &[u8]) -> (Vec<Level<'_>>, bool) {
    let mut levels = Vec::new();
    let mut deeper_levels = 0_usize;
    let mut bytes = consumed.iter().enumerate();
    while let Some((position, byte)) = bytes.next() {
        let is_full = levels.len() == LEVELS_MAX;
        // Below the last stored level, names and commas belong to levels that are only counted.
        let current_level = if deeper_levels == 0 { levels.last_mut() } else { None };
        match (byte, current_level) {
            (b'"', level) => {
                let closing_quote = skip_string(&mut bytes);
                if let (Some(Level::Object(name @ None)), Some(end)) = (level, closing_quote) {
                    *name = Some(&consumed[position + 1..end]);
                }
            }
            (b',', Some(Level::Object(name))) => *name = None,
            (b',', Some(Level::Array(index))) => *index += 1,
            (b'{' | b'[', _) if is_full => deeper_levels += 1,
            (b'{', _) => levels.push(Level::Object(None)),
            (b'[', _) => levels.push(Level::Array(0)),
            (b'}' | b']', _) if deeper_levels > 0 => deeper_levels -= 1,
            (b'}' | b']', _) => {
                levels.pop();
            }
            _ => {}
        }
    }
    (levels, deeper_levels > 0)
}

/// Consumes the rest of a string, and returns the position of its closing quote.
fn skip_string<'a>(bytes: &mut impl Iterator<Item = (usize, &'a u8)>) -> Option<usize> {
    let mut is_escaped = false;
    for (position, byte) in bytes {
        if *byte == b'"' && !is_escaped {
            return Some(position);
        }
        is_escaped = *byte == b'\\' && !is_escaped;
    }
    None
}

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
    let lines = data.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    let end = lines.map(<[u8]>::len).sum::<usize>() + error.column();
    let mut read = data.get(..end).unwrap_or(data);
    // The parser may have read the first byte after the invalid value, or the bracket that opens it.
    if let [before @ .., b',' | b'[' | b'{'] = read {
        read = before;
    }

    let (levels, is_cut) = open_levels(read);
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
    if is_cut { path + "…" } else { path }
}

/// The levels that are open at the end of `read`, and whether there are more than [`LEVELS_MAX`].
fn open_levels(read: &[u8]) -> (Vec<Level<'_>>, bool) {
    let mut levels = Vec::new();
    let mut deeper = 0_usize;
    let mut bytes = read.iter().enumerate();
    while let Some((at, byte)) = bytes.next() {
        let is_full = levels.len() == LEVELS_MAX;
        match (byte, levels.last_mut().filter(|_| deeper == 0)) {
            (b'"', level) => {
                let mut is_escaped = false;
                let quote = bytes.find(|(_, byte)| {
                    let is_end = **byte == b'"' && !is_escaped;
                    is_escaped = **byte == b'\\' && !is_escaped;
                    is_end
                });
                if let (Some(Level::Object(name @ None)), Some((end, _))) = (level, quote) {
                    *name = Some(&read[at + 1..end]);
                }
            }
            (b',', Some(Level::Object(name))) => *name = None,
            (b',', Some(Level::Array(index))) => *index += 1,
            (b'{' | b'[', _) if is_full => deeper += 1,
            (b'{', _) => levels.push(Level::Object(None)),
            (b'[', _) => levels.push(Level::Array(0)),
            (b'}' | b']', _) if deeper > 0 => deeper -= 1,
            (b'}' | b']', _) => levels.truncate(levels.len().saturating_sub(1)),
            _ => {}
        }
    }
    (levels, deeper > 0)
}

//! Makes text that others chose safe to print. Without this, an event or a name could forge lines
//! of the output, or send commands to the terminal.

use std::borrow::Cow;

use quipu_insight::document::hex;

/// Replaces control characters with JSON's escapes, such as `\n` and `\u001b`. JSON on one line
/// therefore keeps its value.
pub(crate) fn escaped(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Like [`escaped`], but keeps line feeds and tabs.
pub(crate) fn escaped_lines(text: &str) -> Cow<'_, str> {
    escape_except(text, &['\n', '\t'])
}

/// Bytes as escaped text, or as `(hex fffe)` if they are not UTF-8.
pub(crate) fn escaped_bytes(bytes: &[u8]) -> Cow<'_, str> {
    std::str::from_utf8(bytes).map_or_else(|_| format!("(hex {})", hex(bytes)).into(), escaped)
}

fn escape_except<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let is_replaced = |it: char| is_control(it) && !kept.contains(&it);
    if !text.contains(is_replaced) {
        return text.into();
    }

    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !is_replaced(character) => safe.push(character),
            '\n' | '\r' | '\t' => safe.extend(character.escape_default()),
            _ => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    safe.push_str(&format!("\\u{unit:04x}"));
                }
            }
        }
    }
    safe.into()
}

/// Control characters, and the invisible characters that break lines, reorder text or hide it.
/// Joiners and combining marks are not among them, because many scripts need those.
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{200b}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2066}'..='\u{2069}'
                | '\u{feff}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_text_in_any_script_is_not() {
        assert_eq!(escaped("a\r\n\t\u{1b}[2J\u{9b}\u{202e}"), r"a\r\n\t\u001b[2J\u009b\u202e");
        assert_eq!(escaped_lines("a\r\n\tb"), "a\\r\n\tb");
        for text in [r#"{"a":"b\n"}"#, "Gebühren", "हिन्दी", "ภาษาไทย"] {
            assert_eq!(escaped(text), text);
        }
        assert_eq!(escaped_bytes(&[0xff, 0x0a]), "(hex ff0a)");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let text = "\n\u{7f}\u{9b}\u{2028}\u{e0001}";
        let json = escaped(&serde_json::to_string(text).unwrap()).into_owned();
        assert!(json.is_ascii() && !json.contains(char::is_control), "{json:?}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }
}

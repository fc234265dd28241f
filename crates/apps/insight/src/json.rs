//! Reads JSON one level at a time, without building a tree. Numbers keep the digits that were stored.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserializer as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// Maximum depth of a walk. Each level reads its part of the text again.
pub const DEPTH_MAX: usize = 16;

/// The text of one valid JSON value.
#[derive(Clone, Copy, Debug)]
pub struct Json<'a>(&'a str);

impl<'a> Json<'a> {
    pub fn new(text: &'a str) -> Self {
        Self(text.trim())
    }

    /// As [`Self::new`], for a text that may be invalid.
    pub fn parse(text: &'a str) -> Result<Self, serde_json::Error> {
        serde_json::from_str::<&RawValue>(text).map(|_| Self::new(text))
    }

    /// Without white space. Numbers, escapes and the order of fields stay as they are written.
    pub fn compact(self) -> String {
        self.symbols().map(|(symbol, _)| symbol).collect()
    }

    /// As [`Self::compact`], with one line for each field and item.
    pub fn indented(self) -> String {
        /// Deeper levels are not indented further, which bounds the size of the text.
        const LEVELS_MAX: usize = 8;
        let mut text = String::new();
        let mut depth: usize = 0;
        let mut previous = ' ';
        for (symbol, is_quoted) in self.symbols() {
            let current = if is_quoted { '"' } else { symbol };
            let has_opened = matches!(previous, '{' | '[');
            let closes = matches!(current, '}' | ']');
            depth = (depth + usize::from(has_opened)).saturating_sub(usize::from(closes));
            if has_opened != closes || previous == ',' {
                text.push('\n');
                text.push_str(&"  ".repeat(depth.min(LEVELS_MAX)));
            } else if previous == ':' {
                text.push(' ');
            }
            text.push(symbol);
            previous = current;
        }
        text
    }

    /// Each character that is not layout, and whether it is in a string.
    fn symbols(self) -> impl Iterator<Item = (char, bool)> {
        let mut is_quoted = false;
        let mut is_escaped = false;
        self.0.chars().filter_map(move |symbol| {
            is_quoted ^= symbol == '"' && !is_escaped;
            is_escaped = symbol == '\\' && !is_escaped;
            (is_quoted || !symbol.is_whitespace()).then_some((symbol, is_quoted))
        })
    }

    pub fn is_array(self) -> bool {
        self.0.starts_with('[')
    }

    pub fn is_string(self) -> bool {
        self.0.starts_with('"')
    }

    pub fn is_scalar(self) -> bool {
        !self.0.starts_with(['{', '['])
    }

    /// The content of a string, or any other value as it is written.
    pub fn text(self) -> Cow<'a, str> {
        if self.is_string()
            && let Ok(content) = serde_json::from_str::<String>(self.0)
        {
            return Cow::Owned(content);
        }
        Cow::Borrowed(self.0)
    }

    /// Visits the fields of an object, or the items of an array with their indexes as names.
    pub fn members(self, visit: &mut dyn FnMut(&str, Self)) {
        if !self.is_scalar() {
            // Only a name with half of a surrogate pair fails, and ends the visit.
            let _ = serde_json::Deserializer::from_str(self.0).deserialize_any(Members(visit));
        }
    }

    /// Visits the values at a path such as `items.0.price`. Without an index, a path leads into
    /// every item of an array.
    pub fn at(self, path: &str, visit: &mut dyn FnMut(Self)) {
        self.descend(path, DEPTH_MAX, visit);
    }

    fn descend(self, path: &str, depth: usize, visit: &mut dyn FnMut(Self)) {
        if path.is_empty() && !self.is_array() {
            return visit(self);
        }

        let Some(depth) = depth.checked_sub(1) else { return };
        let visits_every_item =
            self.is_array() && !path.starts_with(|it: char| it.is_ascii_digit());
        self.members(&mut |name, member| {
            if path == name {
                member.descend("", depth, visit);
            } else if let Some(rest) = path.strip_prefix(name).and_then(|it| it.strip_prefix('.')) {
                member.descend(rest, depth, visit);
            } else if visits_every_item {
                member.descend(path, depth, visit);
            }
        });
    }

    /// Visits the scalars up to a depth, each with its own name.
    pub fn scalars(self, depth: usize, visit: &mut dyn FnMut(&str, Self)) {
        self.members(&mut |name, member| {
            if member.is_scalar() {
                visit(name, member);
            } else if depth > 1 {
                member.scalars(depth - 1, visit);
            }
        });
    }
}

struct Members<'v, 'a>(&'v mut dyn FnMut(&str, Json<'a>));

impl<'a> Visitor<'a> for Members<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            (self.0)(&name, Json(value.get()));
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<(), A::Error> {
        for index in 0_usize.. {
            let Some(item) = items.next_element::<&RawValue>()? else { break };
            (self.0)(&index.to_string(), Json(item.get()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_changes_no_number_no_string_and_no_order() {
        let text = r#"{"z":[1.10,{}],"a":"\", {\\"}"#;
        let indented = Json::new(text).indented();
        let lines = ["{", r#"  "z": ["#, "    1.10,", "    {}", "  ],", r#"  "a": "\", {\\""#, "}"];
        assert_eq!(indented, lines.join("\n"));
        assert_eq!(Json::parse(&indented).unwrap().compact(), text);
    }
}

//! Checks the [`limits`](crate::limits) on a text, before a library parses it.

use serde_json::Value;

use crate::error::InvalidSchema;
use crate::limits::{DEPTH_MAX, TEXT_NODES_MAX};

/// Parses the text of an Avro or JSON schema, if it is within the limits on depth and nodes.
pub(crate) fn parse_json(text: &str) -> Result<Value, InvalidSchema> {
    let Shape { depth, nodes } = Shape::of_json(text.as_bytes());
    if depth > DEPTH_MAX {
        return Err(InvalidSchema::TooComplex { what: "levels of nesting", limit: DEPTH_MAX });
    }
    if nodes > TEXT_NODES_MAX {
        return Err(InvalidSchema::TooComplex { what: "JSON values", limit: TEXT_NODES_MAX });
    }

    quipu_json::from_str(text)
        .map_err(|error| InvalidSchema::malformed(format_args!("the schema is not JSON: {error}")))
}

/// The extent of a JSON text. For any other text, it covers the part that a parser would accept.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    /// The deepest nesting of objects and arrays.
    pub(crate) depth: usize,
    /// The number of values, including objects and arrays.
    pub(crate) nodes: usize,
}

impl Shape {
    pub(crate) fn of_json(text: &[u8]) -> Self {
        let mut shape = Self { depth: 0, nodes: 1 };
        let mut depth = 0_usize;
        let mut previous = b' ';
        let mut bytes = text.iter().copied();
        while let Some(byte) = bytes.next() {
            match byte {
                b' ' | b'\t' | b'\n' | b'\r' => continue,
                b'"' => {
                    // Skip to the closing quote, and past the byte after each backslash.
                    while let Some(b'\\') = bytes.find(|byte| matches!(byte, b'"' | b'\\')) {
                        bytes.next();
                    }
                }
                b'{' | b'[' => {
                    depth += 1;
                    shape.depth = shape.depth.max(depth);
                    shape.nodes += 1;
                }
                b'}' | b']' => {
                    depth = depth.saturating_sub(1);
                    // The opening bracket counted a first member, which an empty container lacks.
                    if matches!(previous, b'{' | b'[') {
                        shape.nodes -= 1;
                    }
                }
                b',' => shape.nodes += 1,
                _ => {}
            }
            previous = byte;
        }
        shape
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_and_commas_in_strings_are_not_counted() {
        let text = br#"{"a[": [1, "\"{,", [ ]], "\\": {}}"#;
        assert_eq!(Shape::of_json(text), Shape { depth: 3, nodes: 6 });
    }

    #[test]
    fn the_limits_on_depth_and_nodes_are_exact() {
        let nested = |depth| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        let wide = |nodes: usize| format!("[{}]", vec!["0"; nodes - 1].join(","));
        assert!(parse_json(&nested(DEPTH_MAX)).is_ok());
        assert!(parse_json(&wide(TEXT_NODES_MAX)).is_ok());
        let error = |text: String| parse_json(&text).unwrap_err().to_string();
        assert_eq!(error(nested(65)), "the schema has more than 64 levels of nesting; simplify it");
        assert_eq!(
            error(wide(150_001)),
            "the schema has more than 150000 JSON values; simplify it"
        );
    }
}

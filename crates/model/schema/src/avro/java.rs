//! Where Avro's Java library, for which most files are written, differs from the specification.

use std::borrow::Cow;

use serde_json::Value;

use super::types::Type;

/// Java drops these attributes from a type that has no use for them.
const RESERVED_ATTRIBUTES: [&str; 9] =
    ["aliases", "doc", "fields", "items", "name", "namespace", "size", "symbols", "values"];

/// Java accepts the letters and digits of all scripts.
pub(super) fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && name.chars().all(|it| it.is_alphanumeric() || it == '_')
}

/// Replaces comments with spaces, so that errors keep their lines and columns.
pub(super) fn without_comments(text: &str) -> Cow<'_, str> {
    let mut uncommented = Cow::Borrowed(text);
    let mut position = 0;
    let mut is_quoted = false;
    while position < text.len() {
        let comment_bytes = match (&text.as_bytes()[position..], is_quoted) {
            ([b'/', b'/', ..], false) => {
                text[position..].find(['\n', '\r']).unwrap_or(text.len() - position)
            }
            ([b'/', b'*', ..], false) => match text[position + 2..].find("*/") {
                Some(content_bytes) => content_bytes + "/**/".len(),
                None => break,
            },
            (rest, _) => {
                if rest[0] == b'"' {
                    is_quoted = !is_quoted;
                }
                position += if rest[0] == b'\\' { 2 } else { 1 };
                continue;
            }
        };

        let blank = text[position..position + comment_bytes]
            .bytes()
            .map(|byte| if byte == b'\n' { '\n' } else { ' ' });
        uncommented
            .to_mut()
            .replace_range(position..position + comment_bytes, &String::from_iter(blank));
        position += comment_bytes;
    }
    uncommented
}

/// Removes from a canonical form what Java loses when it parses and prints a schema.
pub(super) fn reduce(schema: &mut Value) {
    if let Value::Array(branches) = schema {
        for branch in branches {
            reduce(branch);
        }
    }

    let Value::Object(object) = schema else { return };
    let used_attributes: &[&str] = match object["type"].as_str().unwrap_or_default() {
        "record" | "error" => &["aliases", "doc", "name", "namespace", "fields"],
        "enum" => &["aliases", "doc", "name", "namespace", "symbols"],
        "fixed" => &["aliases", "doc", "name", "namespace", "size"],
        "array" => &["items"],
        "map" => &["values"],
        name if Type::primitive(name).is_some() => &[],
        _ => {
            // Java prints the use of a named type as its name alone.
            *schema = object["type"].take();
            return;
        }
    };

    // Java drops a `doc` that is not a string.
    let is_kept = |key: &String, value: &mut Value| key != "doc" || value.is_string();
    object.retain(|key, _| {
        used_attributes.contains(&key.as_str()) || !RESERVED_ATTRIBUTES.contains(&key.as_str())
    });
    object.retain(is_kept);
    for key in ["items", "values"] {
        if let Some(inner) = object.get_mut(key) {
            reduce(inner);
        }
    }
    let fields = object.get_mut("fields").and_then(Value::as_array_mut);
    for field in fields.into_iter().flatten().filter_map(Value::as_object_mut) {
        field.retain(is_kept);
        reduce(&mut field["type"]);
    }

    if object.len() == 1 {
        *schema = object["type"].take();
    }
}

//! Where Avro's Java library, for which most files are written, differs from the specification.

use std::borrow::Cow;

use serde_json::Value;

use super::types::Type;

/// Java drops these attributes from a type that has no use for them.
const RESERVED: [&str; 9] =
    ["aliases", "doc", "fields", "items", "name", "namespace", "size", "symbols", "values"];

/// Java accepts the letters and digits of all scripts.
pub(super) fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && name.chars().all(|it| it.is_alphanumeric() || it == '_')
}

/// Replaces comments with spaces, so that errors keep their lines and columns.
pub(super) fn without_comments(text: &str) -> Cow<'_, str> {
    let mut plain = Cow::Borrowed(text);
    let mut at = 0;
    let mut is_quoted = false;
    while at < text.len() {
        let length = match (&text.as_bytes()[at..], is_quoted) {
            ([b'/', b'/', ..], false) => text[at..].find(['\n', '\r']).unwrap_or(text.len() - at),
            ([b'/', b'*', ..], false) => match text[at + 2..].find("*/") {
                Some(inner) => inner + 4,
                None => break,
            },
            (rest, _) => {
                is_quoted ^= rest[0] == b'"';
                at += if rest[0] == b'\\' { 2 } else { 1 };
                continue;
            }
        };

        let blank = text[at..at + length].bytes().map(|it| if it == b'\n' { '\n' } else { ' ' });
        plain.to_mut().replace_range(at..at + length, &String::from_iter(blank));
        at += length;
    }
    plain
}

/// Removes from a canonical form what Java loses when it parses and prints a schema.
pub(super) fn reduce(schema: &mut Value) {
    if let Value::Array(branches) = schema {
        for branch in branches {
            reduce(branch);
        }
    }

    let Value::Object(object) = schema else { return };
    let used: &[&str] = match object["type"].as_str().unwrap_or_default() {
        "record" | "error" => &["aliases", "doc", "name", "namespace", "fields"],
        "enum" => &["aliases", "doc", "name", "namespace", "symbols"],
        "fixed" => &["aliases", "doc", "name", "namespace", "size"],
        "array" => &["items"],
        "map" => &["values"],
        name if Type::primitive(name).is_some() => &[],
        _ => return *schema = object["type"].take(),
    };

    let is_kept = |key: &String, value: &mut Value| key != "doc" || value.is_string();
    object.retain(|key, _| used.contains(&key.as_str()) || !RESERVED.contains(&key.as_str()));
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

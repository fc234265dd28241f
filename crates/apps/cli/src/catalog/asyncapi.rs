//! The catalogue as a document of AsyncAPI 3.1: a channel per topic, a message per version of a
//! type, and an operation for each topic that a service publishes to or handles.

use std::collections::BTreeMap;

use quipu_client::schemas::SchemaFormat;
use serde_json::{Value, json};

use super::model::{Announced, Catalog, EventType, description_of, owner_of};

pub(super) fn document(catalog: &Catalog, title: &str) -> Value {
    let mut channels = BTreeMap::new();
    let mut operations = BTreeMap::new();
    let mut messages = BTreeMap::new();
    let new_channel = |name: &str| json!({ "address": name, "messages": {} });
    for (name, topic) in &catalog.topics {
        let channel = channels.entry(name).or_insert_with(|| new_channel(name));
        channel["bindings"] = json!({ "kafka": { "partitions": topic.partitions } });
    }

    for (subject, event_type) in &catalog.types {
        let key = key_of(subject);
        for (topic, services) in &event_type.topics {
            let channel = channels.entry(topic).or_insert_with(|| new_channel(topic));
            channel["messages"][&key] = json!({ "$ref": format!("#/components/messages/{key}") });
            for service in services {
                let action = if service.is_handler { "receive" } else { "send" };
                let id = format!("{}_{action}_{topic}", key_of(&service.name));
                let operation = operations.entry(id).or_insert_with(|| {
                    json!({
                        "action": action,
                        "channel": { "$ref": format!("#/channels/{topic}") },
                        "tags": [{ "name": service.name }],
                        "messages": [],
                    })
                });
                if let Some(messages) = operation["messages"].as_array_mut() {
                    messages.push(json!({ "$ref": format!("#/channels/{topic}/messages/{key}") }));
                }
            }
        }
        let message = message(subject, &key, event_type);
        messages.insert(key, message);
    }

    json!({
        "asyncapi": "3.1.0",
        "info": { "title": title, "version": "1" },
        "channels": channels,
        "operations": operations,
        "components": { "messages": messages },
    })
}

fn message(subject: &str, key: &str, event_type: &EventType) -> Value {
    let mut message = json!({ "name": subject });
    if let Some(Announced { name, version, kind }) = &event_type.announced {
        let mut headers = json!({ "ce_type": { "type": "string", "const": name } });
        let mut required = vec!["ce_type"];
        headers["ce_eventversion"] = json!({ "type": "string", "const": version.to_string() });
        if *version > 1 {
            required.push("ce_eventversion");
        }
        message["headers"] =
            json!({ "type": "object", "properties": headers, "required": required });
        message["contentType"] = json!("application/json");
        message["x-quipu-kind"] = json!(kind);
    }

    let Some(latest) = &event_type.schema else { return message };
    let parsed = event_type.parsed_schema();
    if let Some(description) = parsed.as_ref().and_then(description_of) {
        message["description"] = json!(description);
    }
    if let Some(owner) = parsed.as_ref().and_then(owner_of) {
        message["x-quipu-owner"] = json!(owner);
    }

    let version = &latest.version;
    let source = &latest.schema.source;
    message["x-quipu-schema"] =
        json!({ "subject": subject, "version": version.version, "id": version.id });
    let (format, schema) = match source.format {
        SchemaFormat::Json => {
            ("application/schema+json;version=draft-07", parsed.and_then(draft_7))
        }
        SchemaFormat::Avro => ("application/vnd.apache.avro+json;version=1.9.0", parsed),
        SchemaFormat::Protobuf => {
            let format = if is_proto3(&source.text) {
                "application/vnd.google.protobuf;version=3"
            } else {
                "application/vnd.google.protobuf;version=2"
            };
            // The text is empty if it was omitted to limit the size of the catalogue.
            let schema = if source.text.is_empty() { None } else { Some(json!(source.text)) };
            (format, schema)
        }
    };

    if source.references.is_empty()
        && let Some(mut schema) = schema
    {
        let position = format!("#/components/messages/{key}/payload/schema");
        if rebase(&mut schema, &position).is_ok() {
            message["payload"] = json!({ "schemaFormat": format, "schema": schema });
        }
    }
    message
}

/// Whether a valid Protobuf schema declares `syntax = "proto3"`. That must be its first statement,
/// and a schema without a declaration is proto2.
fn is_proto3(text: &str) -> bool {
    let mut rest = text.trim_start_matches('\u{feff}');
    for token in ["syntax", "="] {
        let Some(after_token) = skip_comments(rest).strip_prefix(token) else { return false };
        rest = after_token;
    }
    let value = skip_comments(rest);
    value.starts_with("\"proto3\"") || value.starts_with("'proto3'")
}

/// Removes the white space and the comments at the start of Protobuf source text.
fn skip_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        let (comment, terminator) = match text.split_at_checked(2) {
            Some(("//", comment)) => (comment, "\n"),
            Some(("/*", comment)) => (comment, "*/"),
            _ => return text,
        };
        text = comment.split_once(terminator).map_or("", |(_, rest)| rest);
    }
}

/// A JSON Schema without the keywords that only the root of a document may have. `None` if it is
/// written for a draft that AsyncAPI does not support.
fn draft_7(mut schema: Value) -> Option<Value> {
    let root = schema.as_object_mut()?;
    root.shift_remove("$id");
    let Some(draft) = root.shift_remove("$schema") else { return Some(schema) };
    let uri = draft.as_str()?;
    if uri.contains("draft-07") || uri.contains("draft-06") { Some(schema) } else { None }
}

/// A `$ref` is not a pointer into its own schema. A tool that reads the document might fetch it.
struct ExternalReference;

/// Adapts the references within a schema to its position in the document.
fn rebase(schema: &mut Value, position: &str) -> Result<(), ExternalReference> {
    match schema {
        Value::Array(items) => {
            for item in items {
                rebase(item, position)?;
            }
        }
        Value::Object(fields) => {
            for (keyword, value) in fields {
                if keyword == "$ref"
                    && let Some(target) = value.as_str()
                {
                    let pointer = target
                        .strip_prefix('#')
                        .filter(|pointer| pointer.is_empty() || pointer.starts_with('/'))
                        .ok_or(ExternalReference)?;
                    *value = Value::String(format!("{position}{pointer}"));
                } else {
                    rebase(value, position)?;
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    Ok(())
}

/// A name in the characters that AsyncAPI allows in a key. Different names get different keys.
fn key_of(name: &str) -> String {
    name.bytes()
        .map(|byte| match byte {
            b'_' => "__".to_owned(),
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' => char::from(byte).to_string(),
            _ => format!("_{byte:02X}"),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_syntax_statement_makes_a_schema_proto3() {
        assert!(is_proto3("syntax = \"proto3\";"));
        assert!(is_proto3("// Was proto2.\n/* a */ syntax/* b */=\n'proto3';"));

        assert!(!is_proto3("// syntax = \"proto3\";\nsyntax = \"proto2\";"));
        assert!(!is_proto3("/*\nsyntax = \"proto3\";\n*/ message Fee {}"));
        assert!(!is_proto3("package proto3;"));
        assert!(!is_proto3(""));
    }
}

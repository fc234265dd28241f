//! Generates the JSON Schema of a type that has `#[event(schema)]`.

use quipu_types::schema::OWNER_KEYWORD;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value};

use super::Event;

/// The keywords whose schemas apply to the same value as the schema that has them.
const COMBINATORS: [&str; 3] = ["allOf", "anyOf", "oneOf"];
/// The keywords with which a schema decides about fields that it does not name.
const OTHER_FIELDS: [&str; 2] = ["additionalProperties", "patternProperties"];

/// The schema of what `E` can deserialize, in draft 7. Its title is the name of the event type.
/// Objects are closed, so that validation finds a misspelt field, except where several schemas
/// describe one object, as with a flattened enum. `owner` becomes an annotation, for the catalogue.
#[must_use]
pub fn schema_of<E: Event + JsonSchema>(owner: Option<&str>) -> String {
    let mut settings = SchemaSettings::draft07();
    // A reference would contain the name of a nested Rust type. With inlined subschemas, renaming
    // that type does not change the schema.
    settings.inline_subschemas = true;
    let mut schema = settings.into_generator().into_root_schema_for::<E>();
    schema.insert("title".to_owned(), E::NAME.into());
    if let Some(owner) = owner {
        schema.insert(OWNER_KEYWORD.to_owned(), owner.into());
    }

    let mut open = schema.to_value();
    if open["type"] == "object" && open.get("properties").is_none() {
        // Give a struct without fields empty `properties`, so that `close` closes it too. Closing
        // it in a later version would be an incompatible change.
        open["properties"] = Value::Object(Map::new());
    }

    let mut closed = open.clone();
    match close(&mut closed, Coverage::Whole) {
        Ok(()) => closed.to_string(),
        Err(PartIsReference) => open.to_string(),
    }
}

/// How much of an object a schema describes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Coverage {
    Whole,
    /// Another schema describes further fields of the same object.
    Part,
}

/// The error of [`close`] if a `$ref` describes only part of an object. Closing its target would
/// reject the object's other fields, so the whole schema stays open. Only recursive types have
/// references.
struct PartIsReference;

/// Closes the objects in a schema or a list of schemas, so that they reject unknown fields.
fn close(schema: &mut Value, coverage: Coverage) -> Result<(), PartIsReference> {
    if let Value::Array(schemas) = schema {
        return schemas.iter_mut().try_for_each(|schema| close(schema, coverage));
    }
    let Value::Object(schema) = schema else { return Ok(()) };

    let is_part = coverage == Coverage::Part;
    let count = |keywords: &[&str]| keywords.iter().filter(|it| schema.contains_key(**it)).count();
    let combinators = count(&COMBINATORS);
    let other_fields = count(&OTHER_FIELDS);
    let field_count = schema.get("properties").and_then(Value::as_object).map(Map::len);
    let has_parts = is_part
        || field_count.is_some_and(|count| count > 0)
        || combinators + other_fields > 1
        || schema.get("allOf").and_then(Value::as_array).is_some_and(|all| all.len() > 1);

    if has_parts && schema.contains_key("$ref") {
        return Err(PartIsReference);
    }
    if field_count.is_some() && !is_part && combinators + other_fields == 0 {
        schema.insert("additionalProperties".to_owned(), false.into());
    }

    let branch_coverage = if has_parts { Coverage::Part } else { Coverage::Whole };
    for (keyword, value) in schema.iter_mut() {
        match keyword.as_str() {
            "properties" | "patternProperties" | "definitions" => {
                let Some(named_schemas) = value.as_object_mut() else { continue };
                for named_schema in named_schemas.values_mut() {
                    close(named_schema, Coverage::Whole)?;
                }
            }
            "items" | "additionalProperties" => close(value, Coverage::Whole)?,
            keyword if COMBINATORS.contains(&keyword) => close(value, branch_coverage)?,
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize};
    use serde_json::json;

    use super::*;

    #[derive(Serialize, Deserialize, JsonSchema)]
    struct Party {
        name: String,
    }

    #[derive(Serialize, Deserialize, JsonSchema)]
    enum Outcome {
        Fined { payer: Party },
        Dismissed { reason: String },
    }

    fn parsed<E: Event>() -> Value {
        serde_json::from_str(&E::schema().unwrap()).unwrap()
    }

    #[test]
    fn a_schema_has_draft_7_the_name_of_the_event_and_closed_objects() {
        #[derive(crate::Event, Serialize, Deserialize, JsonSchema)]
        #[event(name = "case.filed", topic = "cases", schema)]
        struct Filed {
            parties: Vec<Party>,
            judge: Option<Party>,
            by_role: BTreeMap<String, Party>,
            outcome: Outcome,
        }

        let schema = parsed::<Filed>();
        assert_eq!(schema["$schema"], "http://json-schema.org/draft-07/schema#");
        assert_eq!(schema["title"], "case.filed");
        assert_eq!(schema.get("x-owner"), None);
        assert_eq!(schema["required"], json!(["parties", "by_role", "outcome"]));
        for object in [
            "",
            "/properties/parties/items",
            "/properties/judge",
            "/properties/by_role/additionalProperties",
            "/properties/outcome/oneOf/0/properties/Fined",
        ] {
            let closed = schema.pointer(&format!("{object}/additionalProperties"));
            assert_eq!(closed, Some(&json!(false)), "{object} in {schema}");
        }
    }

    #[test]
    fn the_owner_and_the_examples_of_a_type_are_annotations_of_its_schema() {
        #[derive(crate::Event, Serialize, Deserialize, JsonSchema)]
        #[event(topic = "fees", schema, owner = "treasury")]
        #[schemars(example = Paid { cents: 120 })]
        struct Paid {
            cents: u32,
        }

        let schema = parsed::<Paid>();
        assert_eq!(schema["x-owner"], "treasury");
        assert_eq!(schema["examples"], json!([{"cents": 120}]));
    }

    #[test]
    fn a_struct_without_fields_is_closed() {
        #[derive(crate::Event, Serialize, Deserialize, JsonSchema)]
        #[event(topic = "cases", schema)]
        struct Ping {}

        assert_eq!(parsed::<Ping>()["additionalProperties"], false);
    }

    #[test]
    fn an_object_with_a_flattened_enum_stays_open_and_its_fields_are_closed() {
        #[derive(crate::Event, Serialize, Deserialize, JsonSchema)]
        #[event(topic = "cases", schema)]
        struct Decided {
            judge: Party,
            #[serde(flatten)]
            outcome: Outcome,
        }

        let schema = parsed::<Decided>();
        assert_eq!(schema.get("additionalProperties"), None, "{schema}");
        assert_eq!(schema["oneOf"][0].get("additionalProperties"), None, "{schema}");
        assert_eq!(schema["properties"]["judge"]["additionalProperties"], false, "{schema}");
        let fined = &schema["oneOf"][0]["properties"]["Fined"];
        assert_eq!(fined["additionalProperties"], false, "{schema}");
    }

    #[test]
    fn a_reference_that_describes_a_part_of_an_object_prevents_closing() {
        let mut whole = json!({"properties": {"next": {"$ref": "#"}}});
        assert!(close(&mut whole, Coverage::Whole).is_ok());
        let mut part = json!({"properties": {"tag": {}}, "allOf": [{"$ref": "#/definitions/A"}]});
        assert!(close(&mut part, Coverage::Whole).is_err());
    }
}

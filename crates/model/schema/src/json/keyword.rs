//! The keywords that affect validation, and their spelling in each draft.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::graph::{Argument, Types};

/// A version of JSON Schema. Drafts are compared by age, so the variants must stay oldest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

impl Draft {
    /// The draft that `$schema` names. The default is draft 7, as in Confluent's registry.
    /// Pydantic writes draft 2020-12 without naming it, and Python's readers assume that draft.
    pub(super) fn of(document: &Value) -> Self {
        let uri = document.get("$schema").and_then(Value::as_str).unwrap_or_default();
        let is_after_draft_7 = |name: &str, _: &Value| {
            name == "$defs"
                || KEYWORDS.iter().any(|&(keyword, _, since)| keyword == name && since > Self::V7)
        };
        let is_before_draft_2020 = |name: &str, value: &Value| name == "items" && value.is_array();
        if uri.is_empty()
            && has_keyword(document, is_after_draft_7)
            && !has_keyword(document, is_before_draft_2020)
        {
            return Self::V2020;
        }

        let drafts = [
            ("/draft-04/", Self::V4),
            ("/draft-06/", Self::V6),
            ("/2019-09/", Self::V2019),
            ("/2020-12/", Self::V2020),
        ];
        drafts.into_iter().find(|(name, _)| uri.contains(name)).map_or(Self::V7, |(_, draft)| draft)
    }
}

/// Whether `schema` has, at any depth, a keyword that `is_wanted` accepts. The names of properties
/// are not keywords, and neither are the members of a value such as a default. The recursion is
/// safe, because the parser has bounded the depth.
fn has_keyword(schema: &Value, is_wanted: fn(&str, &Value) -> bool) -> bool {
    let is_within = |schema: &Value| has_keyword(schema, is_wanted);
    let is_in_argument = |name: &str, argument: &Value| match name {
        "const" | "default" | "enum" | "example" | "examples" | "dependentRequired" => false,
        "$defs" | "definitions" | "properties" | "patternProperties" | "dependencies"
        | "dependentSchemas" => argument.as_object().is_some_and(|it| it.values().any(is_within)),
        _ => is_within(argument),
    };

    match schema {
        Value::Object(members) => members
            .iter()
            .any(|(name, argument)| is_wanted(name, argument) || is_in_argument(name, argument)),
        Value::Array(items) => items.iter().any(is_within),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

/// What the argument of a keyword must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Schema,
    Schemas,
    NamedSchemas,
    Anything,
    Array,
    Boolean,
    Count,
    Number,
    Positive,
    Text,
    Types,
    Names,
    NamedNames,
}

impl Kind {
    /// The keyword and its kind. `None` if the draft treats the keyword as an annotation.
    pub(super) fn of(name: &str, argument: &Value, draft: Draft) -> Option<(&'static str, Self)> {
        let &(keyword, kind, _) =
            KEYWORDS.iter().find(|&&(keyword, _, since)| keyword == name && since <= draft)?;
        Some(match keyword {
            "items" if argument.is_array() && draft < Draft::V2020 => {
                ("prefixItems", Self::Schemas)
            }
            "exclusiveMinimum" | "exclusiveMaximum" if draft == Draft::V4 => {
                (keyword, Self::Boolean)
            }
            _ => (keyword, kind),
        })
    }

    /// Checks an argument that contains no subschemas, and returns it in a normal form.
    pub(super) fn read(self, argument: &Value) -> Option<Value> {
        let is_valid = match self {
            Self::Types => return Types::parse(argument).map(Types::to_value),
            Self::Names => {
                let sorted_names: BTreeSet<&str> =
                    argument.as_array()?.iter().map(Value::as_str).collect::<Option<_>>()?;
                return Some(sorted_names.into_iter().collect());
            }
            Self::NamedNames => {
                let lists = argument.as_object()?.iter();
                return lists.map(|(name, it)| Some((name, Self::Names.read(it)?))).collect();
            }
            // JSON Schema counts 2.0 as an integer. Such a number is displayed without a fraction.
            Self::Count if argument.is_f64() => {
                let count: u64 = argument.as_f64()?.to_string().parse().ok()?;
                return Some(count.into());
            }
            Self::Schema | Self::Schemas | Self::NamedSchemas => false,
            Self::Anything => true,
            Self::Array => argument.is_array(),
            Self::Boolean => argument.is_boolean(),
            Self::Count => argument.is_u64(),
            Self::Number => argument.is_number(),
            Self::Positive => argument.as_f64().is_some_and(|number| number > 0.0),
            Self::Text => argument.is_string(),
        };
        if is_valid { Some(argument.clone()) } else { None }
    }

    pub(super) fn expected(self) -> &'static str {
        match self {
            Self::Schema => "a schema, which is an object or a boolean",
            Self::Schemas => "an array of at least one schema",
            Self::NamedSchemas => "an object of schemas",
            Self::Anything => "a value",
            Self::Array => "an array",
            Self::Boolean => "true or false",
            Self::Count => "an integer of at least 0",
            Self::Number => "a number",
            Self::Positive => "a number above 0",
            Self::Text => "a string",
            Self::Types => {
                "null, boolean, integer, number, string, array, object, or a list of them"
            }
            Self::Names => "an array of property names",
            Self::NamedNames => "an object with arrays of property names",
        }
    }
}

/// Each keyword with the first draft that has it. `$ref` and `dependencies` are read separately.
const KEYWORDS: &[(&str, Kind, Draft)] = &[
    ("$defs", Kind::NamedSchemas, Draft::V4),
    ("definitions", Kind::NamedSchemas, Draft::V4),
    ("type", Kind::Types, Draft::V4),
    ("enum", Kind::Array, Draft::V4),
    ("const", Kind::Anything, Draft::V6),
    ("format", Kind::Text, Draft::V4),
    ("allOf", Kind::Schemas, Draft::V4),
    ("anyOf", Kind::Schemas, Draft::V4),
    ("oneOf", Kind::Schemas, Draft::V4),
    ("not", Kind::Schema, Draft::V4),
    ("if", Kind::Schema, Draft::V7),
    ("then", Kind::Schema, Draft::V7),
    ("else", Kind::Schema, Draft::V7),
    ("minimum", Kind::Number, Draft::V4),
    ("maximum", Kind::Number, Draft::V4),
    ("exclusiveMinimum", Kind::Number, Draft::V4),
    ("exclusiveMaximum", Kind::Number, Draft::V4),
    ("multipleOf", Kind::Positive, Draft::V4),
    ("minLength", Kind::Count, Draft::V4),
    ("maxLength", Kind::Count, Draft::V4),
    ("pattern", Kind::Text, Draft::V4),
    ("prefixItems", Kind::Schemas, Draft::V2020),
    ("items", Kind::Schema, Draft::V4),
    ("additionalItems", Kind::Schema, Draft::V4),
    ("unevaluatedItems", Kind::Schema, Draft::V2019),
    ("minItems", Kind::Count, Draft::V4),
    ("maxItems", Kind::Count, Draft::V4),
    ("uniqueItems", Kind::Boolean, Draft::V4),
    ("contains", Kind::Schema, Draft::V6),
    ("minContains", Kind::Count, Draft::V2019),
    ("maxContains", Kind::Count, Draft::V2019),
    ("properties", Kind::NamedSchemas, Draft::V4),
    ("patternProperties", Kind::NamedSchemas, Draft::V4),
    ("additionalProperties", Kind::Schema, Draft::V4),
    ("unevaluatedProperties", Kind::Schema, Draft::V2019),
    ("propertyNames", Kind::Schema, Draft::V6),
    ("required", Kind::Names, Draft::V4),
    ("minProperties", Kind::Count, Draft::V4),
    ("maxProperties", Kind::Count, Draft::V4),
    ("dependentRequired", Kind::NamedNames, Draft::V2019),
    ("dependentSchemas", Kind::NamedSchemas, Draft::V2019),
];

/// Rewrites the keywords of one subschema for draft 2020-12, and drops those without effect.
pub(super) fn normalize(keywords: &mut BTreeMap<&'static str, Argument>, draft: Draft) {
    let additional_items = keywords.remove("additionalItems");
    if let Some(rest) = additional_items
        && draft < Draft::V2020
        && keywords.contains_key("prefixItems")
    {
        keywords.insert("items", rest);
    }

    keywords.retain(|keyword, argument| match (*keyword, &*argument) {
        ("$defs" | "definitions", _) => false,
        (_, Argument::Value(Value::Bool(false))) => *keyword == "const",
        ("minLength" | "minItems" | "minProperties", Argument::Value(count)) => count != 0,
        _ => true,
    });

    // In draft 4, the exclusive keywords are flags on the bounds. False flags were dropped above.
    if draft == Draft::V4 {
        for (bound, exclusive) in [("minimum", "exclusiveMinimum"), ("maximum", "exclusiveMaximum")]
        {
            let is_exclusive = keywords.remove(exclusive).is_some();
            if is_exclusive && let Some(limit) = keywords.remove(bound) {
                keywords.insert(exclusive, limit);
            }
        }
    }
}

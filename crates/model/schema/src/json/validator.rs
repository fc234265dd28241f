//! Validates values with the `jsonschema` library, which compiles a document generated from the graph.
//!
//! That document has one definition for each subschema and refers to nothing else. Its root has one
//! property for each subschema, so `{"7": VALUE}` validates the value against subschema 7.

use std::thread;

use jsonschema::error::ValidationErrorKind;
use jsonschema::{Draft, PatternOptions, ValidationError};
use serde_json::{Map, Value, json};

use super::graph::{ANY, Argument, Graph, Id, NOTHING, Node, Types};
use super::meter::{self, Meter, UniqueItems};
use crate::error::{InvalidSchema, InvalidValue, quote};
use crate::limits::{PATTERN_BYTES_MAX, STACK_BYTES};

const METER: &str = "x-meter";
const UNIQUE_ITEMS: &str = "x-unique-items";
/// The number of subschemas that an ordinary stack can drop, if each owns the next.
const DROP_IN_PLACE_MAX: usize = 250;

pub(super) struct Validator {
    /// `None` only while it is dropped.
    compiled: Option<jsonschema::Validator>,
    nodes: usize,
}

impl Validator {
    pub(super) fn new(graph: &Graph) -> Result<Self, InvalidSchema> {
        let (mut definitions, mut properties) = (Map::new(), Map::new());
        for (id, node) in graph.nodes.iter().enumerate() {
            properties.insert(id.to_string(), link(id));
            if id != ANY && id != NOTHING {
                let definition = json!({"if": {METER: id}, "then": definition(graph, node)});
                definitions.insert(id.to_string(), definition);
            }
        }
        let document = object([("$defs", definitions.into()), ("properties", properties.into())]);
        let meters: Vec<Meter> = graph.nodes.iter().map(Meter::new).collect();
        let patterns = PatternOptions::regex().size_limit(PATTERN_BYTES_MAX);
        let compiled = jsonschema::options()
            .offline()
            .with_draft(Draft::Draft202012)
            .with_pattern_options(patterns.dfa_size_limit(PATTERN_BYTES_MAX))
            .with_keyword(UNIQUE_ITEMS, |_, _, _| Ok(Box::new(UniqueItems)))
            .with_keyword(METER, move |_, id, _| {
                let id = id.as_u64().and_then(|id| usize::try_from(id).ok());
                Ok(Box::new(meters[id.expect("the document holds the id of the node")]))
            })
            .build(&document)
            .map_err(|error| invalid_schema(&error))?;
        Ok(Self { compiled: Some(compiled), nodes: graph.nodes.len() })
    }

    fn compiled(&self) -> &jsonschema::Validator {
        self.compiled.as_ref().expect("it is taken only by `drop`")
    }

    /// Whether subschema `id` accepts the value. `None` if the steps ran out.
    pub(super) fn is_valid(&self, id: Id, value: Value, steps: &mut usize) -> Option<bool> {
        let instance = object([(&id.to_string(), value)]);
        meter::run(steps, || self.compiled().is_valid(&instance))
    }

    pub(super) fn validate(&self, id: Id, value: Value, steps: usize) -> Result<(), InvalidValue> {
        let instance = object([(&id.to_string(), value)]);
        // Finding the error takes more time and stack, so it is a second pass.
        match meter::run(&mut { steps }, || self.compiled().is_valid(&instance)) {
            Some(true) => Ok(()),
            Some(false) => match meter::run(&mut { steps }, || self.compiled().validate(&instance))
            {
                Some(Err(error)) => Err(invalid_value(&error)),
                Some(Ok(())) | None => Err(InvalidValue::new("", "the value does not match")),
            },
            None => Err(InvalidValue::new(
                "",
                format_args!(
                    "validation needs more than {steps} steps, or nests too deeply; simplify the \
                     alternatives, references and patterns of the schema"
                ),
            )),
        }
    }
}

impl Drop for Validator {
    /// Dropping recurses along chains of references, and the caller may have a small stack.
    fn drop(&mut self) {
        if self.nodes > DROP_IN_PLACE_MAX {
            let compiled = self.compiled.take();
            // If no thread can be started, the closure and the validator are dropped here.
            drop(thread::Builder::new().stack_size(2 * STACK_BYTES).spawn(move || drop(compiled)));
        }
    }
}

/// Builds an object without the copy that `json!` makes of each value.
fn object<const N: usize>(members: [(&str, Value); N]) -> Value {
    members.into_iter().collect()
}

fn link(id: Id) -> Value {
    match id {
        ANY => true.into(),
        NOTHING => false.into(),
        _ => json!({"$ref": format!("#/$defs/{id}")}),
    }
}

fn definition(graph: &Graph, node: &Node) -> Value {
    let (mut keywords, mut all_of) = (Map::new(), Vec::new());
    for (&keyword, argument) in &node.keywords {
        let argument = match argument {
            Argument::Value(value) => value.clone(),
            Argument::One(id) => link(*id),
            Argument::List(ids) => ids.iter().copied().map(link).collect(),
            Argument::Map(ids) => ids.iter().map(|(name, id)| (name, link(*id))).collect(),
        };
        match keyword {
            // Clients disagree on formats, so they are annotations, as in draft 2020-12.
            "format" => {}
            "$ref" => all_of.push(argument),
            "allOf" => all_of.extend(node.list(keyword).iter().copied().map(link)),
            "anyOf" | "oneOf" => all_of.extend(union(graph, keyword, node.list(keyword))),
            "not" => {
                all_of.push(json!({"if": argument, "then": fail("matches the schema under not")}))
            }
            "uniqueItems" => drop(keywords.insert(UNIQUE_ITEMS.to_owned(), argument)),
            _ => drop(keywords.insert(keyword.to_owned(), argument)),
        }
    }
    if !all_of.is_empty() {
        keywords.insert("allOf".to_owned(), all_of.into());
    }
    keywords.into()
}

/// The schemas that replace `anyOf` or `oneOf`. If one of these fails, the library collects every
/// error of every alternative, which takes unbounded memory. It does not for the condition of an `if`.
fn union(graph: &Graph, keyword: &str, alternatives: &[Id]) -> Vec<Value> {
    let (mut all, mut by_type) = (Types::NONE, Vec::new());
    for &id in alternatives {
        let types = graph[id].types;
        if types == Types::NONE || all.overlaps(types) {
            let links: Value = alternatives.iter().copied().map(link).collect();
            let count = if keyword == "oneOf" { "exactly" } else { "at least" };
            let reason = format!("must match {count} one alternative of {keyword}");
            return vec![json!({"if": {keyword: links}, "else": fail(&reason)})];
        }
        all = all | types;
        by_type.push(json!({"if": {"type": types.to_value()}, "then": link(id)}));
    }
    // The type selects the alternative, so an error can name the position inside it.
    by_type.push(json!({"type": all.to_value()}));
    by_type
}

/// A schema that refuses every value for this reason.
fn fail(reason: &str) -> Value {
    json!({"not": {"description": reason}})
}

fn invalid_schema(error: &ValidationError<'_>) -> InvalidSchema {
    let argument = quote(error.instance());
    if let ValidationErrorKind::Format { .. } = error.kind() {
        return InvalidSchema::malformed(format_args!(
            "the regular expression {argument} is malformed, uses look-around or backreferences, or \
             compiles to more than {PATTERN_BYTES_MAX} bytes; simplify it"
        ));
    }
    InvalidSchema::malformed(error.masked_with(argument))
}

fn invalid_value(error: &ValidationError<'_>) -> InvalidValue {
    // The first segment selects the subschema.
    let path = error.instance_path().as_str().split('/').skip(2);
    let path: String = path.flat_map(|segment| ["/".to_owned(), quote(segment)]).collect();
    InvalidValue::new(path, reason(error))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other messages quote only the placeholder")]
fn reason(error: &ValidationError<'_>) -> String {
    let value = quote(error.instance());
    match error.kind() {
        ValidationErrorKind::AdditionalProperties { unexpected }
        | ValidationErrorKind::UnevaluatedProperties { unexpected } => {
            let name = unexpected.first().map(quote).unwrap_or_default();
            format!("the property {name:?} is not in the schema")
        }
        ValidationErrorKind::PropertyNames { error } => format!("the name {}", reason(error)),
        ValidationErrorKind::FalseSchema => format!("{value} is not allowed here"),
        ValidationErrorKind::Not { schema } => {
            format!("{value} {}", schema["description"].as_str().unwrap_or_default())
        }
        _ => error.masked_with(value).to_string(),
    }
}

//! Validates values with the `jsonschema` library, which compiles a document generated from the graph.
//!
//! That document has one definition for each subschema and refers to nothing else. Its root has one
//! property for each subschema, so `{"7": VALUE}` validates the value against subschema 7.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;

use jsonschema::error::ValidationErrorKind;
use jsonschema::{Draft, PatternOptions, ValidationError, ValidationOptions};
use jsonschema_regex::{Search, search_form, to_standard_regex};
use serde_json::{Map, Value, json};

use super::graph::{ANY, Argument, Graph, Id, NOTHING, Node, Types};
use super::interpreted::{Condition, run};
use super::meter::{Meter, UniqueItems};
use super::pattern::Pattern;
use crate::error::{InvalidSchema, InvalidValue, quote};
use crate::limits::{PATTERN_BYTES_MAX, STACK_BYTES};

const METER: &str = "x-meter";
const CONDITION: &str = "x-condition";
const UNIQUE_ITEMS: &str = "x-unique-items";
/// Maximum number of subschemas in a validator that is dropped on the caller's thread. Dropping may
/// recurse once per subschema, so a larger validator is dropped on a thread with a large stack.
const DROP_IN_PLACE_MAX: usize = 250;

/// The regular expressions that `jsonschema` does not compile, by their text.
pub(super) type Interpreted = BTreeMap<String, Arc<Pattern>>;

pub(super) struct Validator {
    /// The validator that `jsonschema` has compiled. It is `None` only during `drop`.
    compiled: Option<jsonschema::Validator>,
    node_count: usize,
}

impl Validator {
    pub(super) fn new(graph: &Graph, interpreted: Interpreted) -> Result<Self, InvalidSchema> {
        let document = generate_document(graph, &interpreted)?;

        // The patterns that the meters need not charge by their size: an interpreted pattern counts
        // its own steps, and a repeated class is matched by counting characters.
        let cheap_patterns: BTreeSet<&str> = graph
            .patterns
            .keys()
            .map(String::as_str)
            .filter(|pattern| interpreted.contains_key(*pattern) || is_repeated_class(pattern))
            .collect();
        let meters: Vec<Meter> = graph
            .nodes
            .iter()
            .map(|node| Meter::new(node, |pattern| cheap_patterns.contains(pattern)))
            .collect();

        let compiled = options()
            .with_keyword(CONDITION, move |_, argument, _| {
                let pattern = |key: &str| interpreted.get(argument[key].as_str()?).cloned();
                let text = pattern("text").map(Condition::Text);
                let name = pattern("name").map(Condition::Name);
                Ok(Box::new(text.or(name).unwrap_or(Condition::NoteNames)))
            })
            .with_keyword(UNIQUE_ITEMS, |_, _, _| Ok(Box::new(UniqueItems)))
            .with_keyword(METER, move |_, id, _| {
                let id = id.as_u64().and_then(|id| usize::try_from(id).ok());
                Ok(Box::new(meters[id.expect("the document holds the id of the node")]))
            })
            .build(&document)
            .map_err(|error| {
                InvalidSchema::malformed(error.masked_with(quote(error.instance())))
            })?;
        Ok(Self { compiled: Some(compiled), node_count: graph.nodes.len() })
    }

    fn compiled(&self) -> &jsonschema::Validator {
        self.compiled.as_ref().expect("it is taken only by `drop`")
    }

    /// Whether subschema `id` accepts the value. `None` if the steps ran out.
    pub(super) fn is_valid(&self, id: Id, value: Value, steps: &mut usize) -> Option<bool> {
        let instance = object([(&id.to_string(), value)]);
        run(steps, || self.compiled().is_valid(&instance))
    }

    pub(super) fn validate(&self, id: Id, value: Value, steps: usize) -> Result<(), InvalidValue> {
        let instance = object([(&id.to_string(), value)]);
        let mut steps_left = steps;
        let Some(is_valid) = run(&mut steps_left, || self.compiled().is_valid(&instance)) else {
            return Err(InvalidValue::at_root(format_args!(
                "validation needs more than {steps} steps, or nests too deeply; simplify the \
                 alternatives, references and patterns of the schema"
            )));
        };
        if is_valid {
            return Ok(());
        }

        // Finding the error takes more time and stack, so it is a second pass with its own steps.
        steps_left = steps;
        if let Some(Err(error)) = run(&mut steps_left, || self.compiled().validate(&instance)) {
            return Err(invalid_value(&error));
        }
        Err(InvalidValue::at_root("the value does not match"))
    }
}

impl Drop for Validator {
    /// Dropping recurses along chains of references, and the caller may have a small stack.
    fn drop(&mut self) {
        if self.node_count > DROP_IN_PLACE_MAX {
            let compiled = self.compiled.take();
            // If no thread can be started, the closure and the validator are dropped here.
            drop(thread::Builder::new().stack_size(2 * STACK_BYTES).spawn(move || drop(compiled)));
        }
    }
}

fn options() -> ValidationOptions<'static> {
    let patterns = PatternOptions::regex().size_limit(PATTERN_BYTES_MAX);
    jsonschema::options()
        .offline()
        .with_draft(Draft::Draft202012)
        .with_pattern_options(patterns.dfa_size_limit(PATTERN_BYTES_MAX))
}

pub(super) fn library_compiles(pattern: &str) -> bool {
    // `jsonschema` optimizes `pattern` and `patternProperties` differently, and may accept an
    // expression in only one of them. So try both.
    let names = json!({"patternProperties": {pattern: false}, "additionalProperties": false});
    options().build(&json!({"pattern": pattern, "items": names})).is_ok()
}

/// Whether the pattern only repeats one character class, as `^.{1,5000}$` does. `jsonschema` then
/// counts characters instead of running an automaton.
fn is_repeated_class(pattern: &str) -> bool {
    to_standard_regex(pattern)
        .is_ok_and(|it| matches!(search_form(pattern, &it), Some(Search::RepeatedClass(_))))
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

fn generate_document(graph: &Graph, interpreted: &Interpreted) -> Result<Value, InvalidSchema> {
    let mut definitions = Map::new();
    let mut properties = Map::new();
    for (id, node) in graph.nodes.iter().enumerate() {
        properties.insert(id.to_string(), link(id));
        if id == ANY || id == NOTHING {
            continue;
        }

        if node.has("unevaluatedProperties") {
            check_evaluated(graph, id, interpreted)?;
        }
        let keywords = with_conditions(definition(graph, node), node, interpreted);
        let definition = object([("if", json!({METER: id})), ("then", keywords)]);
        definitions.insert(id.to_string(), definition);
    }
    Ok(object([("$defs", definitions.into()), ("properties", properties.into())]))
}

fn definition(graph: &Graph, node: &Node) -> Map<String, Value> {
    let mut keywords = Map::new();
    let mut all_of = Vec::new();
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
            "anyOf" | "oneOf" => all_of.extend(union_schemas(graph, keyword, node.list(keyword))),
            "not" => all_of.push(
                json!({"if": argument, "then": refusing_schema("matches the schema under not")}),
            ),
            "uniqueItems" => {
                keywords.insert(UNIQUE_ITEMS.to_owned(), argument);
            }
            _ => {
                keywords.insert(keyword.to_owned(), argument);
            }
        }
    }

    if !all_of.is_empty() {
        keywords.insert("allOf".to_owned(), all_of.into());
    }
    keywords
}

/// Replaces the interpreted patterns in the keywords of `node` with conditions.
fn with_conditions(
    mut keywords: Map<String, Value>,
    node: &Node,
    interpreted: &Interpreted,
) -> Value {
    let mut property_schemas = Vec::new();
    let mut name_conditions = Vec::new();
    for (pattern, id) in node.map("patternProperties") {
        if interpreted.contains_key(pattern)
            && let Some(patterns) = keywords["patternProperties"].as_object_mut()
        {
            patterns.remove(pattern);
            let condition = json!({CONDITION: {"name": pattern}});
            property_schemas.push(json!({"if": condition, "then": link(*id)}));
            name_conditions.push(condition);
        }
    }
    if !name_conditions.is_empty()
        && let Some(rest) = keywords.get_mut("additionalProperties")
    {
        *rest = json!({"if": {"anyOf": name_conditions}, "else": rest});
    }

    let text_pattern =
        node.value("pattern").and_then(Value::as_str).filter(|it| interpreted.contains_key(*it));
    if text_pattern.is_some() {
        keywords.retain(|keyword, _| keyword != "pattern");
    }

    let mut schema = keywords.into();
    if !name_conditions.is_empty() {
        let parts = json!([schema, {"additionalProperties": {"allOf": property_schemas}}]);
        // A condition without a pattern notes the names, which the other conditions then match.
        schema = json!({"if": {CONDITION: {}}, "then": {"allOf": parts}});
    }
    if let Some(pattern) = text_pattern {
        let refusal = refusing_schema(&format!("does not match \"{pattern}\""));
        schema = json!({"if": {CONDITION: {"text": pattern}}, "then": schema, "else": refusal});
    }
    schema
}

/// Refuses an interpreted pattern in any `patternProperties` that applies to the same value as the
/// subschema `id`, which has `unevaluatedProperties`. An interpreted pattern is applied through
/// `additionalProperties`, so `jsonschema` would count every property as evaluated.
fn check_evaluated(graph: &Graph, id: Id, interpreted: &Interpreted) -> Result<(), InvalidSchema> {
    if let Some(pattern) =
        graph[id].map("patternProperties").keys().find(|it| interpreted.contains_key(*it))
    {
        return Err(InvalidSchema::malformed(format_args!(
            "the regular expression \"{}\" in patternProperties is too complex for \
             unevaluatedProperties; use additionalProperties, or remove look-around and large counts",
            quote(pattern)
        )));
    }
    for part in graph[id].in_place() {
        check_evaluated(graph, part, interpreted)?;
    }
    Ok(())
}

/// The schemas that replace `anyOf` or `oneOf`. If one of these fails, `jsonschema` collects every
/// error of every alternative, which takes unbounded memory. It does not for the condition of an
/// `if`.
fn union_schemas(graph: &Graph, keyword: &str, alternatives: &[Id]) -> Vec<Value> {
    let mut all_types = Types::NONE;
    let mut by_type = Vec::new();
    for &id in alternatives {
        let types = graph[id].types;
        if types == Types::NONE || all_types.overlaps(types) {
            let links: Value = alternatives.iter().copied().map(link).collect();
            let count = if keyword == "oneOf" { "exactly" } else { "at least" };
            let reason = format!("must match {count} one alternative of {keyword}");
            return vec![json!({"if": {keyword: links}, "else": refusing_schema(&reason)})];
        }
        all_types = all_types | types;
        by_type.push(json!({"if": {"type": types.to_value()}, "then": link(id)}));
    }
    // No two alternatives share a type, so the value's type selects one. An error can then name the
    // position inside that alternative.
    by_type.push(json!({"type": all_types.to_value()}));
    by_type
}

/// A schema that refuses every value for this reason.
fn refusing_schema(reason: &str) -> Value {
    json!({"not": {"description": reason}})
}

fn invalid_value(error: &ValidationError<'_>) -> InvalidValue {
    // Skip the empty text before the first slash, and the segment that selects the subschema.
    let segments = error.instance_path().as_str().split('/').skip(2);
    let path: String = segments.flat_map(|segment| ["/".to_owned(), quote(segment)]).collect();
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

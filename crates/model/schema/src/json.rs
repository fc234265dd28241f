//! JSON Schema, drafts 4 to 2020-12.
//!
//! A schema and its references are read into one graph with the keywords of draft 2020-12. Both the
//! validator and the comparison use that graph, so they agree on what a `$ref` means.

mod graph;
mod keyword;
mod read;

mod interpreted;
mod meter;
mod pattern;
mod validator;

mod compare;

#[cfg(test)]
mod tests;

use serde_json::Value;

use self::graph::Graph;
use self::validator::Validator;
use crate::Reference;
use crate::bounds::{Shape, parse_json};
use crate::error::{InvalidSchema, InvalidValue};
use crate::finding::Findings;
use crate::limits::{
    PATTERN_BYTES_MAX, STEPS_MAX, STEPS_PER_BYTE, STEPS_PER_VALUE, VALUE_DEPTH_MAX, VALUE_NODES_MAX,
};

/// Maximum work of one comparison, in steps. The work is at least quadratic in the number of
/// alternatives.
const COMPARISON_STEPS_MAX: usize = 2_000_000;

/// A compiled JSON schema.
pub(crate) struct Json {
    canonical: String,
    title: Option<String>,
    graph: Graph,
    validator: Validator,
}

impl Json {
    pub(crate) fn parse(text: &str, references: &[Reference]) -> Result<Self, InvalidSchema> {
        let mut root = parse_json(text)?;
        root.sort_all_objects();
        let mut referenced = Vec::new();
        for Reference { name, text } in references {
            referenced.push((name.as_str(), parse_json(text)?));
        }

        let (graph, interpreted) = read::graph(&root, &referenced)?;
        Ok(Self {
            canonical: root.to_string(),
            title: root.get("title").and_then(Value::as_str).map(str::to_owned),
            validator: Validator::new(&graph, interpreted)?,
            graph,
        })
    }

    pub(crate) fn canonical(&self) -> &str {
        &self.canonical
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.title.as_deref()
    }

    /// The most memory that the regular expressions and their caches can take.
    pub(crate) fn pattern_bytes(&self) -> usize {
        self.graph.patterns.len() * 2 * PATTERN_BYTES_MAX
    }

    pub(crate) fn validate(&self, bytes: &[u8]) -> Result<(), InvalidValue> {
        let shape = Shape::of_json(bytes);
        if shape.nodes > VALUE_NODES_MAX {
            let reason = format!(
                "the value consists of {} JSON values, and the limit is {VALUE_NODES_MAX}: split it \
                 into several records",
                shape.nodes
            );
            return Err(InvalidValue::at_root(reason));
        }
        if shape.depth > VALUE_DEPTH_MAX {
            let reason = format!("the value has more than {VALUE_DEPTH_MAX} levels of nesting");
            return Err(InvalidValue::at_root(reason));
        }

        let value = quipu_json::from_slice(bytes)
            .map_err(|error| InvalidValue::at_root(format!("the value is not JSON: {error}")))?;
        let steps = STEPS_MAX.min(STEPS_PER_VALUE + STEPS_PER_BYTE * bytes.len());
        self.validator.validate(self.graph.root, value, steps)
    }

    pub(crate) fn compare(reader: &Self, writer: &Self, findings: &mut Findings) {
        compare::run(reader, writer, findings, COMPARISON_STEPS_MAX);
    }
}

//! The cases of a writer's schema, and what is known about their values.

use serde_json::Value;

use super::{Comparison, SCANNED_PER_STEP};
use crate::json::Json;
use crate::json::graph::{ANY, Id, Types, text_size};

/// The values of some types that match all of some subschemas of the writer.
#[derive(Clone)]
pub(super) struct Case {
    /// The writer's subschemas that all values of the case match. They include the targets of
    /// `$ref` and `allOf`, and one alternative of each `anyOf` and `oneOf`.
    pub(super) parts: Vec<Id>,
    pub(super) types: Types,
}

impl Case {
    pub(super) fn only(&self, types: Types) -> Self {
        Self { parts: self.parts.clone(), types: self.types & types }
    }

    /// The part that a finding shows.
    pub(super) fn innermost(&self) -> Id {
        self.parts.last().copied().unwrap_or(ANY)
    }
}

/// A case whose parts are still being collected.
struct PartialCase<'a> {
    case: Case,
    /// The subschemas that must still be added.
    pending: Vec<Id>,
    /// The lists of alternatives from which one must still be chosen.
    unions: Vec<&'a [Id]>,
}

/// What may be used to show that a subschema accepts no value of a case. Each includes the previous.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// Types and listed values.
    Values,
    /// The properties that the writer requires.
    Tags,
    /// The properties that the reader requires.
    Required,
}

/// The subschemas that apply to one property.
#[derive(Default)]
pub(super) struct Property {
    pub(super) schemas: Vec<Id>,
    /// Whether `properties` or `patternProperties` has it.
    pub(super) is_declared: bool,
}

impl<'a> Comparison<'a> {
    /// Cases that together contain every value that matches all of `sources`.
    pub(super) fn cases(&mut self, sources: &[Id]) -> Vec<Case> {
        let writer = self.writer;
        let start = Case { parts: Vec::new(), types: Types::ALL };
        let mut cases = Vec::new();
        let mut partial_cases =
            vec![PartialCase { case: start, pending: sources.to_vec(), unions: Vec::new() }];
        while let Some(PartialCase { mut case, mut pending, mut unions }) = partial_cases.pop() {
            while let Some(id) = pending.pop() {
                let has_steps = self.spend(1 + case.parts.len() / SCANNED_PER_STEP);
                if has_steps && id != ANY && !case.parts.contains(&id) {
                    case.parts.push(id);
                    case.types = case.types & writer[id].types;
                    pending.extend(writer[id].conjuncts());
                    unions.extend(writer[id].unions());
                }
            }

            if case.types == Types::NONE {
                continue;
            }
            let Some(alternatives) = unions.pop() else {
                cases.push(case);
                continue;
            };
            if self.spend(alternatives.len() * (4 + case.parts.len() + unions.len())) {
                for id in alternatives.iter().rev() {
                    partial_cases.push(PartialCase {
                        case: case.clone(),
                        pending: vec![*id],
                        unions: unions.clone(),
                    });
                }
            }
        }
        cases
    }

    /// All values of the case, if it has `enum` or `const`.
    pub(super) fn listed_values(&mut self, case: &Case) -> Option<Vec<&'a Value>> {
        let writer = self.writer;
        let schema = self.writer_schema;
        let listed = case.parts.iter().find_map(|part| writer[*part].values())?;
        let mut valid_values = Vec::new();
        for value in listed {
            if case.parts.iter().all(|id| self.accepts(schema, *id, value)) {
                valid_values.push(value);
            }
        }
        Some(valid_values)
    }

    /// The subschemas that the `parts` of `schema` have for the property `name`.
    pub(super) fn property(&mut self, schema: &Json, parts: &[Id], name: &str) -> Property {
        let mut property = Property::default();
        self.spend(parts.len().max(1) * (1 + text_size(name)));
        for node in parts.iter().map(|part| &schema.graph[*part]) {
            let count_before = property.schemas.len();
            if let Some(id) = node.map("properties").get(name) {
                property.schemas.push(*id);
            }
            for (pattern, id) in node.map("patternProperties") {
                if self.steps_left > 0
                    && self.accepts(schema, schema.graph.patterns[pattern], &name.into())
                {
                    property.schemas.push(*id);
                }
            }
            if property.schemas.len() > count_before {
                property.is_declared = true;
            } else if let Some(id) = node.one("additionalProperties") {
                property.schemas.push(id);
            }
        }
        property
    }

    pub(super) fn requires(&mut self, case: &Case, name: &str) -> bool {
        self.spend(case.parts.len().max(1) * (1 + text_size(name)))
            && case.parts.iter().any(|part| self.writer[*part].requires(name))
    }

    /// Whether the writer allows the property only because its object is open.
    pub(super) fn is_undeclared(&self, property: &Property) -> bool {
        !property.is_declared
            && property.schemas.iter().all(|id| self.writer[*id].keywords.is_empty())
    }

    /// Whether the policy lets the reader assume that no value of the case has this property.
    pub(super) fn is_never_sent(&mut self, case: &Case, name: &str, property: &Property) -> bool {
        if !self.is_lenient() || !self.is_undeclared(property) || self.requires(case, name) {
            return false;
        }

        // The writer may still send the property if `then`, `else` or `dependentSchemas` declares
        // it, so search those subschemas too.
        let writer = self.writer;
        let mut pending = Vec::new();
        for node in case.parts.iter().map(|part| &writer[*part]) {
            pending.extend(["then", "else"].into_iter().filter_map(|keyword| node.one(keyword)));
            pending.extend(node.map("dependentSchemas").values());
        }

        while let Some(id) = pending.pop() {
            if self.steps_left == 0 || self.property(self.writer_schema, &[id], name).is_declared {
                return false;
            }
            pending.extend(writer[id].in_place());
        }
        true
    }

    /// Whether the reader's `id` refuses every value of the case because of the property `name`,
    /// which one of the two schemas requires.
    fn excludes_by_property(&mut self, id: Id, case: &Case, name: &str) -> bool {
        let written = self.property(self.writer_schema, &case.parts, name);
        if self.is_never_sent(case, name, &written) {
            return true;
        }

        let read = self.property(self.reader_schema, &[id], name);
        // A lenient reader ignores the property even if its object is closed.
        let is_ignored = self.is_lenient() && !read.is_declared;
        let targets = if is_ignored { &[] } else { &read.schemas[..] };
        self.cases(&written.schemas).iter().all(|inner| {
            targets.iter().any(|target| self.excludes(*target, inner, Evidence::Values))
        })
    }

    /// Whether the reader's `id` certainly accepts no value of the case.
    pub(super) fn excludes(&mut self, id: Id, case: &Case, evidence: Evidence) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let node = &reader[id];
        if !self.spend(1 + case.parts.len()) || !node.types.overlaps(case.types) {
            return true;
        }

        if let Some(values) = self.listed_values(case) {
            return !values.iter().any(|value| self.accepts(self.reader_schema, id, value));
        }
        if node.conjuncts().any(|part| self.excludes(part, case, evidence))
            || node.unions().any(|ids| ids.iter().all(|id| self.excludes(*id, case, evidence)))
        {
            return true;
        }

        if evidence == Evidence::Values || case.types & node.types != Types::OBJECT {
            return false;
        }
        let mut tags = case.parts.iter().flat_map(|part| writer[*part].required());
        if tags.any(|name| self.excludes_by_property(id, case, name)) {
            return true;
        }
        evidence == Evidence::Required
            && node.required().any(|name| self.excludes_by_property(id, case, name))
    }
}

//! Decides whether a reader's schema accepts every value of a writer's schema.
//!
//! The writer's alternatives are split into *cases*. For each case, every keyword of the reader must
//! follow from the keywords of the case. Whatever cannot be shown is a finding, so a compatible change
//! may be refused, but an incompatible one is not accepted.

mod case;
mod equality;
mod members;
mod scalars;

use std::collections::{HashMap, HashSet};
use std::fmt::{self, Write};

use serde_json::Value;

use self::case::{Case, Evidence};
use super::Json;
use super::graph::{Graph, Id, NOTHING, Types, size};
use crate::error::quote;
use crate::finding::{Direction, Findings, Policy};

/// The number of subschemas that are compared at the same time, which bounds the recursion.
const DEPTH_MAX: usize = 512;
/// The cost of writing a finding.
const FINDING_STEPS: usize = 100;

/// Keywords that the writer must have unchanged, with the types that they constrain.
const OPAQUE: [(&[&str], Types, &str); 6] = [
    (&["not"], Types::ALL, "NOT_TYPE_CHANGED"),
    (&["if", "then", "else"], Types::ALL, "CONDITION_CHANGED"),
    (&["contains", "minContains", "maxContains"], Types::ARRAY, "CONTAINS_CHANGED"),
    (&["propertyNames"], Types::OBJECT, "PROPERTY_NAMES_CHANGED"),
    (&["dependentRequired"], Types::OBJECT, "DEPENDENCY_ARRAY_CHANGED"),
    (&["dependentSchemas"], Types::OBJECT, "DEPENDENCY_SCHEMA_CHANGED"),
];

/// A subschema of the reader, and the subschemas of the writer that all apply to the same value.
type Pair = (Id, Vec<Id>);

struct Comparison<'a> {
    reader: &'a Graph,
    writer: &'a Graph,
    schemas: (&'a Json, &'a Json),
    findings: &'a mut Findings,
    path: String,
    /// Set while an alternative is tried, whose failure is not a finding.
    is_quiet: bool,
    /// When this reaches 0, all results are void and the schemas are refused.
    steps: usize,
    depth: usize,
    /// The pairs that are compatible, provided that the pairs in progress are.
    assumed: HashSet<Pair>,
    /// `assumed`, in the order of insertion.
    assumed_log: Vec<Pair>,
    /// The incompatible pairs, and whether their findings were reported.
    failed: HashMap<Pair, bool>,
    equal: HashMap<(Id, Id), bool>,
}

pub(super) fn run(reader: &Json, writer: &Json, findings: &mut Findings, steps: usize) {
    let mut comparison = Comparison {
        reader: &reader.graph,
        writer: &writer.graph,
        schemas: (reader, writer),
        findings,
        path: "#".to_owned(),
        is_quiet: false,
        steps,
        depth: 0,
        assumed: HashSet::new(),
        assumed_log: Vec::new(),
        failed: HashMap::new(),
        equal: HashMap::new(),
    };

    let is_compatible = comparison.check(reader.graph.root, vec![writer.graph.root]);
    if comparison.steps == 0 || (!is_compatible && findings.list.is_empty()) {
        findings.add(
            "SCHEMA_TOO_COMPLEX",
            "#",
            (&reader.canonical, &writer.canonical),
            "the changed parts have too many alternatives or levels to be compared; simplify them, \
             or register the schema under a new subject",
        );
    }
}

impl Comparison<'_> {
    /// Whether the reader's `id` accepts every value that matches all of the writer's `sources`.
    fn check(&mut self, id: Id, mut sources: Vec<Id>) -> bool {
        if !self.spend(1 + sources.len()) {
            return false;
        }
        if self.reader[id].keywords.is_empty() || sources.iter().any(|it| self.is_equal(id, *it)) {
            return true;
        }

        sources.sort_unstable();
        sources.dedup();
        let pair = (id, sources);
        if self.failed.get(&pair).is_some_and(|is_reported| *is_reported || self.is_quiet) {
            return false;
        }
        if !self.assumed.insert(pair.clone()) {
            return true;
        }

        let mark = self.assumed_log.len();
        self.assumed_log.push(pair.clone());
        let mut holds = true;
        for case in self.cases(&pair.1) {
            holds &= self.covers(id, &case);
        }

        if !holds {
            for dependent in self.assumed_log.drain(mark..) {
                self.assumed.remove(&dependent);
            }
            self.failed.insert(pair, !self.is_quiet);
        }
        holds
    }

    /// Whether the reader's `id` accepts every value of the case.
    fn covers(&mut self, id: Id, case: &Case) -> bool {
        if self.depth == DEPTH_MAX {
            self.steps = 0;
        }
        if !self.spend(1 + case.parts.len()) {
            return false;
        }

        self.depth += 1;
        let holds = match self.values(case) {
            Some(values) => self.covers_values(id, &values),
            None => self.covers_keywords(id, case),
        };
        self.depth -= 1;
        holds
    }

    fn covers_values(&mut self, id: Id, values: &[&Value]) -> bool {
        let reader = self.reader;
        let refused = values.iter().filter(|value| !self.accepts(self.schemas.0, id, value));
        let refused: Vec<_> = refused.collect();
        let Some(first) = refused.first() else { return true };

        let is_type = !reader[id].types.overlaps(Types::of(first));
        let kind = if is_type { "TYPE_CHANGED" } else { "ENUM_ARRAY_NARROWED" };
        let listed = fmt::from_fn(|f| {
            write!(f, "{first}")?;
            refused[1..].iter().try_for_each(|value| write!(f, ", {value}"))
        });
        let cures = ("keep allowing these values", "do not add these values");
        self.report(kind, (reader.show(id), listed), cures)
    }

    fn covers_keywords(&mut self, id: Id, case: &Case) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let node = &reader[id];
        if id == NOTHING || node.values().is_some() {
            let kind = if id == NOTHING { "TYPE_NARROWED" } else { "ENUM_ADDED" };
            let cures = ("allow all values that were valid before", "keep the old restriction");
            return self.report(kind, (reader.show(id), writer.show(case.innermost())), cures);
        }

        let declared = node.declared_types();
        let mut holds = true;
        if case.types.overlaps(!declared) {
            let kind = if case.types.overlaps(declared) { "TYPE_NARROWED" } else { "TYPE_CHANGED" };
            let cures = (
                "keep the old type, alone or in a list with the new one",
                "keep the old type, and add a property for the new one",
            );
            let types = (declared.to_value(), case.types.to_value());
            holds = self.at("type", |it| it.report(kind, types, cures));
        }

        let case = &case.only(declared);
        if case.types == Types::NONE {
            return holds;
        }
        holds &= self.covers_scalars(id, case);
        holds &= !case.types.overlaps(Types::ARRAY) || self.covers_items(id, case);
        holds &= !case.types.overlaps(Types::OBJECT) || self.covers_properties(id, case);
        holds &= self.covers_opaque(id, case);

        if let Some(target) = node.one("$ref") {
            holds &= self.covers(target, case);
        }
        for (at, part) in node.list("allOf").iter().enumerate() {
            holds &= self.at(format_args!("allOf/{at}"), |it| it.covers(*part, case));
        }

        for keyword in ["anyOf", "oneOf"] {
            if node.has(keyword) && !self.has_equal(id, &[keyword], case) {
                for types in case.types.each() {
                    holds &= self.at(keyword, |it| it.covers_union(id, keyword, &case.only(types)));
                }
            }
        }
        holds
    }

    fn covers_opaque(&mut self, id: Id, case: &Case) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let mut holds = true;
        for (keywords, types, kind) in OPAQUE {
            let keyword = keywords[0];
            if !reader[id].has(keyword)
                || !case.types.overlaps(types)
                || self.has_equal(id, keywords, case)
            {
                continue;
            }

            let part = case.parts.iter().find(|part| writer[**part].has(keyword));
            let written = optional(part.map(|part| writer.show_keywords(*part, keywords)));
            let fragments = (reader.show_keywords(id, keywords), written);
            let cure = "changes of this keyword cannot be checked; keep it as it was";
            holds &= self.at(keyword, |it| it.report(kind, fragments, (cure, cure)));
        }

        let unevaluated =
            [("unevaluatedItems", Types::ARRAY), ("unevaluatedProperties", Types::OBJECT)];
        for (keyword, types) in unevaluated {
            let Some(rest) = reader[id].one(keyword) else { continue };
            let is_ignored = types == Types::OBJECT && rest == NOTHING && self.is_lenient();
            // These keywords depend on all others, so the whole subschema must be unchanged.
            if !is_ignored
                && case.types.overlaps(types)
                && !case.parts.iter().any(|part| self.is_equal(id, *part))
            {
                let fragments = (reader.show(id), writer.show(case.innermost()));
                let cure =
                    "changes next to this keyword cannot be checked; keep the schema as it was";
                holds &= self
                    .at(keyword, |it| it.report("UNEVALUATED_CHANGED", fragments, (cure, cure)));
            }
        }
        holds
    }

    /// The case has a single type.
    fn covers_union(&mut self, id: Id, keyword: &str, case: &Case) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let all = reader[id].list(keyword).iter().copied().enumerate();
        self.spend(all.len() / 16);
        let mut candidates: Vec<_> =
            all.filter(|it| reader[it.1].types.overlaps(case.types)).collect();
        if candidates.len() > 1 {
            candidates
                .retain(|(_, alternative)| !self.excludes(*alternative, case, Evidence::Tags));
        }

        let fragments =
            (reader.show_keywords(id, &["anyOf", "oneOf"]), writer.show(case.innermost()));
        let covering = candidates.iter().find(|it| self.quietly(|this| this.covers(it.1, case)));
        if let Some(covering) = covering {
            let mut others = candidates.iter().filter(|other| other.0 != covering.0);
            let cure = "a value may match several alternatives; use anyOf, or give each alternative \
                        a required property with its own const";
            return keyword == "anyOf"
                || others.all(|other| self.excludes(other.1, case, Evidence::Required))
                || case.parts.iter().any(|part| self.has_same_alternatives(id, *part))
                || self.report("COMBINED_TYPE_OVERLAPS", fragments, (cure, cure));
        }

        if candidates.len() > 1 {
            candidates.retain(|it| !self.excludes(it.1, case, Evidence::Required));
        }
        if let [(at, alternative)] = candidates[..] {
            // This is the counterpart of the case, so its findings are the precise ones.
            return !self.is_quiet && self.at(at, |it| it.covers(alternative, case));
        }

        let cures =
            ("keep an alternative that accepts these values", "do not add this alternative");
        self.report("SUM_TYPE_NARROWED", fragments, cures)
    }

    /// Whether a subschema of `schema` accepts the value.
    fn accepts(&mut self, schema: &Json, id: Id, value: &Value) -> bool {
        self.spend(4 + size(value))
            && schema.validator.is_valid(id, value.clone(), &mut self.steps).unwrap_or(false)
    }

    fn is_lenient(&self) -> bool {
        self.findings.policy == Policy::Lenient
    }

    /// Returns whether any steps are left.
    fn spend(&mut self, steps: usize) -> bool {
        self.steps = self.steps.saturating_sub(steps);
        self.steps > 0
    }

    fn quietly(&mut self, attempt: impl FnOnce(&mut Self) -> bool) -> bool {
        let was_quiet = std::mem::replace(&mut self.is_quiet, true);
        let holds = attempt(self);
        self.is_quiet = was_quiet;
        holds
    }

    /// Runs `step` with `segment` appended to the path.
    fn at(&mut self, segment: impl fmt::Display, step: impl FnOnce(&mut Self) -> bool) -> bool {
        let length = self.path.len();
        if !self.is_quiet {
            write!(self.path, "/{}", quote(segment)).expect("a string accepts all text");
        }
        let holds = step(self);
        self.path.truncate(length);
        holds
    }

    /// Adds a finding and returns `false`. `fragments` are the reader's and the writer's. The first
    /// cure applies if the reader is the new schema, and the second if the writer is.
    fn report(
        &mut self,
        kind: &'static str,
        fragments: (impl fmt::Display, impl fmt::Display),
        (backward, forward): (&str, &str),
    ) -> bool {
        if !self.is_quiet && self.spend(FINDING_STEPS) {
            let is_backward = self.findings.direction == Direction::Backward;
            let cure = if is_backward { backward } else { forward };
            let cure = format!("{cure}, or register the schema under a new subject");
            self.findings.add(kind, &self.path, fragments, cure);
            // Several cases can lead to the same finding.
            if self.findings.list.split_last().is_some_and(|(last, rest)| rest.contains(last)) {
                self.findings.list.pop();
            }
        }
        false
    }
}

/// Displays `None` as an empty text.
fn optional(fragment: Option<impl fmt::Display>) -> impl fmt::Display {
    fmt::from_fn(move |f| fragment.as_ref().map_or(Ok(()), |fragment| write!(f, "{fragment}")))
}

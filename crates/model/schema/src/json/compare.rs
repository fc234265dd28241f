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
use crate::finding::{Findings, Fragments, Policy};

/// Maximum depth of nested comparisons of subschemas, which bounds the stack.
const DEPTH_MAX: usize = 512;
/// The number of subschemas that can be scanned in one step.
const SCANNED_PER_STEP: usize = 16;
/// The number of steps that writing one finding counts as.
const FINDING_STEPS: usize = 100;

/// The keywords whose changes cannot be analyzed, so that the writer must have them exactly as the
/// reader does. Each row has a group of keywords, the types that they constrain, and the kind of
/// finding. A group has an effect only if its first keyword is present.
const OPAQUE: [(&[&str], Types, &str); 6] = [
    (&["not"], Types::ALL, "NOT_TYPE_CHANGED"),
    (&["if", "then", "else"], Types::ALL, "CONDITION_CHANGED"),
    (&["contains", "minContains", "maxContains"], Types::ARRAY, "CONTAINS_CHANGED"),
    (&["propertyNames"], Types::OBJECT, "PROPERTY_NAMES_CHANGED"),
    (&["dependentRequired"], Types::OBJECT, "DEPENDENCY_ARRAY_CHANGED"),
    (&["dependentSchemas"], Types::OBJECT, "DEPENDENCY_SCHEMA_CHANGED"),
];

#[derive(Clone, PartialEq, Eq, Hash)]
struct Pair {
    /// A subschema of the reader.
    id: Id,
    /// The subschemas of the writer that all apply to the same value.
    sources: Vec<Id>,
}

/// The advice of a finding, for each direction of the comparison.
#[derive(Clone, Copy)]
struct Cures {
    backward: &'static str,
    forward: &'static str,
}

impl Cures {
    const fn same(cure: &'static str) -> Self {
        Self { backward: cure, forward: cure }
    }
}

struct Comparison<'a> {
    reader: &'a Graph,
    writer: &'a Graph,
    reader_schema: &'a Json,
    writer_schema: &'a Json,
    findings: &'a mut Findings,
    path: String,
    /// Set while an alternative is tried, whose failure is not a finding.
    is_quiet: bool,
    /// The remaining budget of work. At 0, no result can be trusted, and the schemas count as
    /// incompatible.
    steps_left: usize,
    depth: usize,
    /// The pairs that are compatible, provided that the pairs in progress are.
    assumed: HashSet<Pair>,
    /// `assumed`, in the order of insertion.
    assumed_log: Vec<Pair>,
    /// The incompatible pairs, and whether their findings were reported.
    failed: HashMap<Pair, bool>,
    /// The results of `is_equal`, by the reader's and the writer's subschema.
    equal: HashMap<(Id, Id), bool>,
}

pub(super) fn run(reader: &Json, writer: &Json, findings: &mut Findings, steps: usize) {
    let mut comparison = Comparison {
        reader: &reader.graph,
        writer: &writer.graph,
        reader_schema: reader,
        writer_schema: writer,
        findings,
        path: "#".to_owned(),
        is_quiet: false,
        steps_left: steps,
        depth: 0,
        assumed: HashSet::new(),
        assumed_log: Vec::new(),
        failed: HashMap::new(),
        equal: HashMap::new(),
    };

    let is_compatible = comparison.check(reader.graph.root, vec![writer.graph.root]);
    if comparison.steps_left == 0 || (!is_compatible && findings.list.is_empty()) {
        findings.add(
            "SCHEMA_TOO_COMPLEX",
            "#",
            Fragments { reader: &reader.canonical, writer: &writer.canonical },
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
        if self.reader[id].keywords.is_empty()
            || sources.iter().any(|source| self.is_equal(id, *source))
        {
            return true;
        }

        sources.sort_unstable();
        sources.dedup();
        let pair = Pair { id, sources };
        if self.failed.get(&pair).is_some_and(|is_reported| *is_reported || self.is_quiet) {
            return false;
        }
        // A recursive schema leads back to this pair, which counts as compatible until it fails.
        let is_new = self.assumed.insert(pair.clone());
        if !is_new {
            return true;
        }

        let log_length_before = self.assumed_log.len();
        self.assumed_log.push(pair.clone());
        let mut is_covered = true;
        for case in self.cases(&pair.sources) {
            is_covered &= self.covers(id, &case);
        }

        if !is_covered {
            // The pairs that were accepted in the meantime may rely on this one.
            for dependent in self.assumed_log.drain(log_length_before..) {
                self.assumed.remove(&dependent);
            }
            self.failed.insert(pair, !self.is_quiet);
        }
        is_covered
    }

    /// Whether the reader's `id` accepts every value of the case.
    fn covers(&mut self, id: Id, case: &Case) -> bool {
        if self.depth == DEPTH_MAX {
            self.steps_left = 0;
        }
        if !self.spend(1 + case.parts.len()) {
            return false;
        }

        self.depth += 1;
        let is_covered = match self.listed_values(case) {
            Some(values) => self.covers_values(id, &values),
            None => self.covers_keywords(id, case),
        };
        self.depth -= 1;
        is_covered
    }

    fn covers_values(&mut self, id: Id, values: &[&Value]) -> bool {
        let reader = self.reader;
        let refused: Vec<_> =
            values.iter().filter(|value| !self.accepts(self.reader_schema, id, value)).collect();
        let Some(first) = refused.first() else { return true };

        let is_type_refused = !reader[id].types.overlaps(Types::narrowest_named(first));
        let kind = if is_type_refused { "TYPE_CHANGED" } else { "ENUM_ARRAY_NARROWED" };
        let refused_list = fmt::from_fn(|f| {
            write!(f, "{first}")?;
            refused[1..].iter().try_for_each(|value| write!(f, ", {value}"))
        });
        let cures =
            Cures { backward: "keep allowing these values", forward: "do not add these values" };
        self.report(kind, Fragments { reader: reader.show(id), writer: refused_list }, cures)
    }

    fn covers_keywords(&mut self, id: Id, case: &Case) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let node = &reader[id];
        if id == NOTHING || node.values().is_some() {
            let kind = if id == NOTHING { "TYPE_NARROWED" } else { "ENUM_ADDED" };
            let cures = Cures {
                backward: "allow all values that were valid before",
                forward: "keep the old restriction",
            };
            let fragments =
                Fragments { reader: reader.show(id), writer: writer.show(case.innermost()) };
            return self.report(kind, fragments, cures);
        }

        let declared_types = node.declared_types();
        let mut is_covered = true;
        if case.types.overlaps(!declared_types) {
            let kind =
                if case.types.overlaps(declared_types) { "TYPE_NARROWED" } else { "TYPE_CHANGED" };
            let cures = Cures {
                backward: "keep the old type, alone or in a list with the new one",
                forward: "keep the old type, and add a property for the new one",
            };
            let types =
                Fragments { reader: declared_types.to_value(), writer: case.types.to_value() };
            is_covered = self.descend("type", |this| this.report(kind, types, cures));
        }

        let case = &case.only(declared_types);
        if case.types == Types::NONE {
            return is_covered;
        }
        is_covered &= self.covers_scalars(id, case);
        if case.types.overlaps(Types::ARRAY) {
            is_covered &= self.covers_items(id, case);
        }
        if case.types.overlaps(Types::OBJECT) {
            is_covered &= self.covers_properties(id, case);
        }
        is_covered &= self.covers_opaque(id, case);
        is_covered &= self.covers_unevaluated(id, case);

        if let Some(target) = node.one("$ref") {
            is_covered &= self.covers(target, case);
        }
        for (index, part) in node.list("allOf").iter().enumerate() {
            is_covered &=
                self.descend(format_args!("allOf/{index}"), |this| this.covers(*part, case));
        }

        for keyword in ["anyOf", "oneOf"] {
            if node.has(keyword) && !self.has_equal(id, &[keyword], case) {
                for types in case.types.each() {
                    is_covered &= self
                        .descend(keyword, |this| this.covers_union(id, keyword, &case.only(types)));
                }
            }
        }
        is_covered
    }

    fn covers_opaque(&mut self, id: Id, case: &Case) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let mut is_covered = true;
        for (keywords, types, kind) in OPAQUE {
            let keyword = keywords[0];
            if !reader[id].has(keyword)
                || !case.types.overlaps(types)
                || self.has_equal(id, keywords, case)
            {
                continue;
            }

            let part = case.parts.iter().find(|part| writer[**part].has(keyword));
            let written = or_absent(part.map(|part| writer.show_keywords(*part, keywords)));
            let fragments =
                Fragments { reader: reader.show_keywords(id, keywords), writer: written };
            let cure = "changes of this keyword cannot be checked; keep it as it was";
            is_covered &=
                self.descend(keyword, |this| this.report(kind, fragments, Cures::same(cure)));
        }
        is_covered
    }

    fn covers_unevaluated(&mut self, id: Id, case: &Case) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let mut is_covered = true;
        let unevaluated =
            [("unevaluatedItems", Types::ARRAY), ("unevaluatedProperties", Types::OBJECT)];
        for (keyword, types) in unevaluated {
            let Some(rest) = reader[id].one(keyword) else { continue };
            let is_ignored = types == Types::OBJECT && rest == NOTHING && self.is_lenient();
            // What counts as unevaluated depends on all other keywords of the subschema, so the
            // whole subschema must be unchanged.
            if !is_ignored
                && case.types.overlaps(types)
                && !case.parts.iter().any(|part| self.is_equal(id, *part))
            {
                let fragments =
                    Fragments { reader: reader.show(id), writer: writer.show(case.innermost()) };
                let cure =
                    "changes next to this keyword cannot be checked; keep the schema as it was";
                is_covered &= self.descend(keyword, |this| {
                    this.report("UNEVALUATED_CHANGED", fragments, Cures::same(cure))
                });
            }
        }
        is_covered
    }

    /// Whether the `anyOf` or `oneOf` (`keyword`) of the reader's `id` accepts every value of
    /// `case`. The case must have a single type.
    fn covers_union(&mut self, id: Id, keyword: &str, case: &Case) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let alternatives = reader[id].list(keyword).iter().copied().enumerate();
        self.spend(alternatives.len() / SCANNED_PER_STEP);
        let mut candidates: Vec<_> = alternatives
            .filter(|(_, alternative)| reader[*alternative].types.overlaps(case.types))
            .collect();
        if candidates.len() > 1 {
            candidates
                .retain(|(_, alternative)| !self.excludes(*alternative, case, Evidence::Tags));
        }

        let fragments = Fragments {
            reader: reader.show_keywords(id, &["anyOf", "oneOf"]),
            writer: writer.show(case.innermost()),
        };
        let covering = candidates
            .iter()
            .find(|(_, alternative)| self.quietly(|this| this.covers(*alternative, case)));
        if let Some((covering_index, _)) = covering {
            if keyword == "anyOf" {
                return true;
            }

            // With `oneOf`, no other alternative may accept a value of the case.
            let are_others_excluded = candidates
                .iter()
                .filter(|(index, _)| index != covering_index)
                .all(|(_, other)| self.excludes(*other, case, Evidence::Required));
            if are_others_excluded
                || case.parts.iter().any(|part| self.has_same_alternatives(id, *part))
            {
                return true;
            }
            let cure = "a value may match several alternatives; use anyOf, or give each alternative \
                        a required property with its own const";
            return self.report("COMBINED_TYPE_OVERLAPS", fragments, Cures::same(cure));
        }

        if candidates.len() > 1 {
            candidates
                .retain(|(_, alternative)| !self.excludes(*alternative, case, Evidence::Required));
        }
        if let [(index, alternative)] = candidates[..] {
            if self.is_quiet {
                return false;
            }
            // Only this alternative could match the case. Compare it again with findings enabled,
            // because they are more precise than a finding about the whole union.
            return self.descend(index, |this| this.covers(alternative, case));
        }

        let cures = Cures {
            backward: "keep an alternative that accepts these values",
            forward: "do not add this alternative",
        };
        self.report("SUM_TYPE_NARROWED", fragments, cures)
    }

    /// Whether a subschema of `schema` accepts the value. It is false if the steps run out.
    fn accepts(&mut self, schema: &Json, id: Id, value: &Value) -> bool {
        self.spend(4 + size(value))
            && schema.validator.is_valid(id, value.clone(), &mut self.steps_left).unwrap_or(false)
    }

    fn is_lenient(&self) -> bool {
        self.findings.policy == Policy::Lenient
    }

    /// Returns whether any steps are left.
    fn spend(&mut self, steps: usize) -> bool {
        self.steps_left = self.steps_left.saturating_sub(steps);
        self.steps_left > 0
    }

    fn quietly(&mut self, attempt: impl FnOnce(&mut Self) -> bool) -> bool {
        let was_quiet = std::mem::replace(&mut self.is_quiet, true);
        let is_covered = attempt(self);
        self.is_quiet = was_quiet;
        is_covered
    }

    /// Runs `step` with `segment` appended to the path.
    fn descend(
        &mut self,
        segment: impl fmt::Display,
        step: impl FnOnce(&mut Self) -> bool,
    ) -> bool {
        let length = self.path.len();
        if !self.is_quiet {
            write!(self.path, "/{}", quote(segment)).expect("a string accepts all text");
        }
        let is_covered = step(self);
        self.path.truncate(length);
        is_covered
    }

    /// Adds a finding and returns `false`, the result of the check that has failed.
    fn report(
        &mut self,
        kind: &'static str,
        fragments: Fragments<impl fmt::Display, impl fmt::Display>,
        cures: Cures,
    ) -> bool {
        if !self.is_quiet && self.spend(FINDING_STEPS) {
            let cure = self.findings.by_direction(cures.backward, cures.forward);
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
fn or_absent(fragment: Option<impl fmt::Display>) -> impl fmt::Display {
    fmt::from_fn(move |f| fragment.as_ref().map_or(Ok(()), |fragment| write!(f, "{fragment}")))
}

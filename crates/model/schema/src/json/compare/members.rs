//! Compares the properties of objects and the items of arrays.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::case::Case;
use super::{Comparison, optional};
use crate::json::graph::{ANY, Id, NOTHING, Node};

impl Comparison<'_> {
    pub(super) fn covers_items(&mut self, id: Id, case: &Case) -> bool {
        let node = &self.reader[id];
        let writer = self.writer;
        if !node.has("items") && !node.has("prefixItems") {
            return true;
        }

        let parts = || case.parts.iter().map(|part| &writer[*part]);
        let item = |node: &Node, at: usize| {
            node.list("prefixItems").get(at).copied().or_else(|| node.one("items")).unwrap_or(ANY)
        };
        let listed =
            parts().chain([node]).map(|it| it.list("prefixItems").len()).max().unwrap_or(0);
        let count = parts().filter_map(|part| part.value("maxItems").and_then(Value::as_u64)).min();
        let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);

        let mut holds = true;
        // Position `listed` stands for all later ones.
        for at in (0..=listed).take(count) {
            let sources = parts().map(|part| item(part, at)).collect();
            let segment = if at == listed { "items".to_owned() } else { format!("items/{at}") };
            holds &= self.steps > 0 && self.at(segment, |it| it.check(item(node, at), sources));
        }
        holds
    }

    pub(super) fn covers_properties(&mut self, id: Id, case: &Case) -> bool {
        let node = &self.reader[id];
        let writer = self.writer;
        let mut holds = true;
        for name in node.required() {
            holds &=
                self.at(format_args!("properties/{name}"), |it| it.covers_required(id, case, name));
        }

        let keywords = ["properties", "patternProperties", "additionalProperties"];
        if !keywords.iter().any(|it| node.has(it)) {
            return holds;
        }

        let nodes = case.parts.iter().map(|part| &writer[*part]).chain([node]);
        let names: BTreeSet<_> = nodes.flat_map(|node| node.map("properties").keys()).collect();
        for name in names {
            holds &=
                self.at(format_args!("properties/{name}"), |it| it.covers_named(id, case, name));
        }
        holds & self.covers_unnamed(id, case)
    }

    fn covers_required(&mut self, id: Id, case: &Case, name: &str) -> bool {
        let reader = self.reader;
        let schema = reader[id].map("properties").get(name).copied().unwrap_or(ANY);
        let default = reader[schema].default.as_ref();
        if self.requires(case, name)
            || default.is_some_and(|it| self.accepts(self.schemas.0, schema, it))
        {
            return true;
        }

        let written = self.property(self.schemas.1, &case.parts, name);
        let is_new = !written.is_declared && written.schemas.contains(&NOTHING);
        let kind = if is_new {
            "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"
        } else {
            "REQUIRED_ATTRIBUTE_ADDED"
        };
        let cures = ("make the property optional", "keep the property and keep it required");
        self.report(kind, ("required", if written.is_declared { "optional" } else { "" }), cures)
    }

    fn covers_named(&mut self, id: Id, case: &Case, name: &str) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let read = self.property(self.schemas.0, &[id], name);
        let written = self.property(self.schemas.1, &case.parts, name);
        let check = |this: &mut Self| {
            read.schemas.iter().fold(true, |all, id| all & this.check(*id, written.schemas.clone()))
        };

        if !read.is_declared && read.schemas == [NOTHING] {
            let cures = (
                "keep the property as an optional one, or set the subject's policy to LENIENT",
                "the old schema is closed, so do not add the property, or set the subject's policy \
                 to LENIENT",
            );
            let fragments = ("", optional(written.schemas.first().map(|id| writer.show(*id))));
            return self.is_lenient()
                || self.quietly(check)
                || self.report("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", fragments, cures);
        }

        if !self.is_undeclared(&written) {
            return check(self);
        }
        if self.is_never_sent(case, name, &written) || self.quietly(check) {
            return true;
        }

        let cures = if self.is_lenient() {
            ("allow any value for this property", "keep the schema of this property")
        } else if case.parts.iter().any(|part| writer[*part].has("unevaluatedProperties")) {
            let cure = "the properties that unevaluatedProperties allows here depend on the value, so \
                        this change cannot be checked; set the subject's policy to LENIENT";
            (cure, cure)
        } else {
            (
                "the old schema is open, so old values may have this property with any content; set \
                 the subject's policy to LENIENT",
                "the new schema is open, so new values may have this property with any content; keep \
                 the property, or set the subject's policy to LENIENT",
            )
        };
        let fragments = (optional(read.schemas.first().map(|id| reader.show(*id))), "");
        self.report("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", fragments, cures)
    }

    /// Compares the properties that neither schema lists in `properties`.
    fn covers_unnamed(&mut self, id: Id, case: &Case) -> bool {
        let node = &self.reader[id];
        let writer = self.writer;
        let patterns = node.map("patternProperties");
        let mut holds = true;
        for (pattern, &target) in patterns {
            let parts = case.parts.iter().map(|part| writer[*part].map("patternProperties"));
            let same: Vec<Id> = parts.filter_map(|it| it.get(pattern).copied()).collect();
            let groups =
                if same.is_empty() { self.unnamed(case, &BTreeMap::new()) } else { vec![same] };
            for sources in groups {
                holds &= self.at(format_args!("patternProperties/{pattern}"), |it| {
                    it.check(target, sources)
                });
            }
        }

        let target = node.one("additionalProperties").unwrap_or(ANY);
        if target == ANY || (target == NOTHING && self.is_lenient()) {
            return holds;
        }

        let cures = (
            "keep the object open, or set the subject's policy to LENIENT",
            "keep the object closed, or set the subject's policy to LENIENT",
        );
        for sources in self.unnamed(case, patterns) {
            let fragments = ("false", optional(sources.first().map(|id| writer.show(*id))));
            holds &= self.at("additionalProperties", |it| match target {
                NOTHING => {
                    it.quietly(|it| it.check(target, sources))
                        || it.report("ADDITIONAL_PROPERTIES_REMOVED", fragments, cures)
                }
                _ => it.check(target, sources),
            });
        }
        holds
    }

    /// Lists of the writer's subschemas. A property that is not in `properties` and that matches none
    /// of the patterns in `except` is valid for all subschemas of at least one list.
    fn unnamed(&mut self, case: &Case, except: &BTreeMap<String, Id>) -> Vec<Vec<Id>> {
        let writer = self.writer;
        let parts = case.parts.iter().map(|part| &writer[*part]);
        let (patterned, plain): (Vec<&Node>, Vec<&Node>) =
            parts.partition(|it| it.has("patternProperties"));
        let common: Vec<Id> =
            plain.iter().filter_map(|it| it.one("additionalProperties")).collect();

        let Some(node) = patterned.first() else { return vec![common] };
        let patterns = node.map("patternProperties");
        if !self.spend((1 + patterns.len()) * case.parts.len()) {
            return Vec::new();
        }

        let matching = patterns.iter().filter(|it| !except.contains_key(it.0)).map(|it| *it.1);
        let all = matching.chain([node.one("additionalProperties").unwrap_or(ANY)]);
        all.map(|id| [&[id], &common[..]].concat()).collect()
    }
}

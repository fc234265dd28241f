//! Compares the properties of objects and the items of arrays.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::case::Case;
use super::{Comparison, Cures, or_absent};
use crate::finding::{ABSENT, Fragments};
use crate::json::graph::{ANY, Id, NOTHING, Node};

impl Comparison<'_> {
    pub(super) fn covers_items(&mut self, id: Id, case: &Case) -> bool {
        let node = &self.reader[id];
        let writer = self.writer;
        if !node.has("items") && !node.has("prefixItems") {
            return true;
        }

        let parts = || case.parts.iter().map(|part| &writer[*part]);
        let item_schema = |node: &Node, index: usize| {
            node.list("prefixItems")
                .get(index)
                .copied()
                .or_else(|| node.one("items"))
                .unwrap_or(ANY)
        };
        let prefix_length =
            parts().chain([node]).map(|it| it.list("prefixItems").len()).max().unwrap_or(0);
        let items_max = parts()
            .filter_map(|part| part.value("maxItems").and_then(Value::as_u64))
            .min()
            .and_then(|items_max| usize::try_from(items_max).ok())
            .unwrap_or(usize::MAX);

        let mut is_covered = true;
        // All items from `prefix_length` on have the same subschemas, so only the first of them is
        // compared.
        for index in (0..=prefix_length).take(items_max) {
            if self.steps_left == 0 {
                return false;
            }
            let sources = parts().map(|part| item_schema(part, index)).collect();
            let segment =
                if index == prefix_length { "items".to_owned() } else { format!("items/{index}") };
            is_covered &=
                self.descend(segment, |this| this.check(item_schema(node, index), sources));
        }
        is_covered
    }

    pub(super) fn covers_properties(&mut self, id: Id, case: &Case) -> bool {
        let node = &self.reader[id];
        let writer = self.writer;
        let mut is_covered = true;
        for name in node.required() {
            is_covered &= self.descend(format_args!("properties/{name}"), |this| {
                this.covers_required(id, case, name)
            });
        }

        let keywords = ["properties", "patternProperties", "additionalProperties"];
        if !keywords.iter().any(|it| node.has(it)) {
            return is_covered;
        }

        let nodes = case.parts.iter().map(|part| &writer[*part]).chain([node]);
        let names: BTreeSet<_> = nodes.flat_map(|node| node.map("properties").keys()).collect();
        for name in names {
            is_covered &= self.descend(format_args!("properties/{name}"), |this| {
                this.covers_named(id, case, name)
            });
        }
        is_covered &= self.covers_unnamed(id, case);
        is_covered
    }

    fn covers_required(&mut self, id: Id, case: &Case, name: &str) -> bool {
        let reader = self.reader;
        let schema = reader[id].map("properties").get(name).copied().unwrap_or(ANY);
        let default = reader[schema].default.as_ref();
        if self.requires(case, name)
            || default.is_some_and(|it| self.accepts(self.reader_schema, schema, it))
        {
            return true;
        }

        let written = self.property(self.writer_schema, &case.parts, name);
        let is_new = !written.is_declared && written.schemas.contains(&NOTHING);
        let kind = if is_new {
            "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"
        } else {
            "REQUIRED_ATTRIBUTE_ADDED"
        };
        let cures = Cures {
            backward: "make the property optional",
            forward: "keep the property and keep it required",
        };
        let presence = if written.is_declared { "optional" } else { ABSENT };
        self.report(kind, Fragments { reader: "required", writer: presence }, cures)
    }

    fn covers_named(&mut self, id: Id, case: &Case, name: &str) -> bool {
        let reader = self.reader;
        let writer = self.writer;
        let read = self.property(self.reader_schema, &[id], name);
        let written = self.property(self.writer_schema, &case.parts, name);
        let check = |this: &mut Self| {
            let mut is_covered = true;
            for id in &read.schemas {
                is_covered &= this.check(*id, written.schemas.clone());
            }
            is_covered
        };

        if !read.is_declared && read.schemas == [NOTHING] {
            if self.is_lenient() || self.quietly(check) {
                return true;
            }
            let cures = Cures {
                backward: "keep the property as an optional one, or set the subject's policy to \
                           LENIENT",
                forward: "the old schema is closed, so do not add the property, or set the \
                          subject's policy to LENIENT",
            };
            let fragments = Fragments {
                reader: ABSENT,
                writer: or_absent(written.schemas.first().map(|id| writer.show(*id))),
            };
            return self.report("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", fragments, cures);
        }

        if !self.is_undeclared(&written) {
            return check(self);
        }
        if self.is_never_sent(case, name, &written) || self.quietly(check) {
            return true;
        }

        let cures = if self.is_lenient() {
            Cures {
                backward: "allow any value for this property",
                forward: "keep the schema of this property",
            }
        } else if case.parts.iter().any(|part| writer[*part].has("unevaluatedProperties")) {
            let cure = "the properties that unevaluatedProperties allows here depend on the value, so \
                        this change cannot be checked; set the subject's policy to LENIENT";
            Cures::same(cure)
        } else {
            Cures {
                backward: "the old schema is open, so old values may have this property with any \
                           content; set the subject's policy to LENIENT",
                forward: "the new schema is open, so new values may have this property with any \
                          content; keep the property, or set the subject's policy to LENIENT",
            }
        };
        let fragments = Fragments {
            reader: or_absent(read.schemas.first().map(|id| reader.show(*id))),
            writer: ABSENT,
        };
        self.report("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", fragments, cures)
    }

    /// Compares the properties that neither schema lists in `properties`.
    fn covers_unnamed(&mut self, id: Id, case: &Case) -> bool {
        let node = &self.reader[id];
        let writer = self.writer;
        let patterns = node.map("patternProperties");
        let mut is_covered = true;
        for (pattern, &target) in patterns {
            let parts = case.parts.iter().map(|part| writer[*part].map("patternProperties"));
            let same_pattern: Vec<Id> = parts.filter_map(|it| it.get(pattern).copied()).collect();
            let source_lists = if same_pattern.is_empty() {
                self.unnamed_sources(case, &BTreeMap::new())
            } else {
                vec![same_pattern]
            };
            for sources in source_lists {
                is_covered &= self.descend(format_args!("patternProperties/{pattern}"), |this| {
                    this.check(target, sources)
                });
            }
        }

        let target = node.one("additionalProperties").unwrap_or(ANY);
        if target == ANY || (target == NOTHING && self.is_lenient()) {
            return is_covered;
        }

        let cures = Cures {
            backward: "keep the object open, or set the subject's policy to LENIENT",
            forward: "keep the object closed, or set the subject's policy to LENIENT",
        };
        for sources in self.unnamed_sources(case, patterns) {
            let fragments = Fragments {
                reader: "false",
                writer: or_absent(sources.first().map(|id| writer.show(*id))),
            };
            is_covered &= self.descend("additionalProperties", |this| {
                if target != NOTHING {
                    return this.check(target, sources);
                }
                if this.quietly(|this| this.check(target, sources)) {
                    return true;
                }
                this.report("ADDITIONAL_PROPERTIES_REMOVED", fragments, cures)
            });
        }
        is_covered
    }

    /// Lists of the writer's subschemas. A property that is not in `properties` and that matches none
    /// of the patterns in `except` is valid for all subschemas of at least one list.
    fn unnamed_sources(&mut self, case: &Case, except: &BTreeMap<String, Id>) -> Vec<Vec<Id>> {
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

        patterns
            .iter()
            .filter(|(pattern, _)| !except.contains_key(*pattern))
            .map(|(_, id)| *id)
            .chain([node.one("additionalProperties").unwrap_or(ANY)])
            .map(|id| [&[id], &common[..]].concat())
            .collect()
    }
}

//! Recognizes unchanged subschemas, whatever keywords they use.

use std::collections::HashSet;

use super::Comparison;
use super::case::Case;
use crate::json::graph::{Argument, Id};

impl Comparison<'_> {
    /// Whether the reader's `id` and the writer's `source` have the same keywords at every level.
    pub(super) fn is_equal(&mut self, id: Id, source: Id) -> bool {
        if let Some(is_equal) = self.equal.get(&(id, source)) {
            return *is_equal;
        }

        // Each pair is listed with the position of the pair that contains it.
        let mut pairs = vec![((id, source), None)];
        let mut seen = HashSet::from([(id, source)]);
        let mut index = 0;
        while let Some(&(pair, _)) = pairs.get(index) {
            let children = match self.equal.get(&pair) {
                Some(true) => Some(Vec::new()),
                Some(false) => None,
                None => self.children(pair),
            };
            let Some(children) = children else {
                // Every pair that contains this one differs too.
                let mut ancestor = Some(index);
                while let Some(ancestor_index) = ancestor {
                    let (pair, parent) = pairs[ancestor_index];
                    self.equal.insert(pair, false);
                    ancestor = parent;
                }
                return false;
            };
            for child in children {
                if seen.insert(child) {
                    pairs.push((child, Some(index)));
                }
            }
            index += 1;
        }

        self.equal.extend(seen.into_iter().map(|pair| (pair, true)));
        true
    }

    /// Whether a part of the case has these keywords exactly as the reader's `id` has them.
    pub(super) fn has_equal(&mut self, id: Id, keywords: &[&str], case: &Case) -> bool {
        case.parts.iter().any(|part| {
            let children = self.children_under((id, *part), keywords.iter().copied());
            children.is_some_and(|pairs| {
                pairs.into_iter().all(|(id, source)| self.is_equal(id, source))
            })
        })
    }

    /// Whether the reader's `id` and the writer's `source` have the same `oneOf`, in any order.
    pub(super) fn has_same_alternatives(&mut self, id: Id, source: Id) -> bool {
        let read = self.reader[id].list("oneOf");
        let written = self.writer[source].list("oneOf");
        if read.len() != written.len() || !self.spend(read.len()) {
            return false;
        }

        let mut unmatched = written.to_vec();
        for id in read {
            let counterpart =
                unmatched.iter().position(|other| self.spend(1) && self.is_equal(*id, *other));
            let Some(index) = counterpart else { return false };
            unmatched.remove(index);
        }
        true
    }

    /// The corresponding subschemas of a pair. `None` if the pair differs in anything else.
    fn children(&mut self, (id, source): (Id, Id)) -> Option<Vec<(Id, Id)>> {
        let read = &self.reader[id].keywords;
        let written = &self.writer[source].keywords;
        if read.len() == written.len() {
            self.children_under((id, source), read.keys().copied())
        } else {
            None
        }
    }

    fn children_under<'k>(
        &mut self,
        (id, source): (Id, Id),
        keywords: impl Iterator<Item = &'k str>,
    ) -> Option<Vec<(Id, Id)>> {
        let read = &self.reader[id].keywords;
        let written = &self.writer[source].keywords;
        let mut children = Vec::new();
        for keyword in keywords {
            let (read, written) = match (read.get(keyword), written.get(keyword)) {
                (None, None) => continue,
                (Some(read), Some(written)) => (read, written),
                (Some(_), None) | (None, Some(_)) => return None,
            };

            if !self.spend(read.size()) {
                return None;
            }
            let is_same_shape = match (read, written) {
                (Argument::Value(read), Argument::Value(written)) => read == written,
                (Argument::One(_), Argument::One(_)) => true,
                (Argument::List(read), Argument::List(written)) => read.len() == written.len(),
                (Argument::Map(read), Argument::Map(written)) => read.keys().eq(written.keys()),
                _ => false,
            };
            if !is_same_shape {
                return None;
            }
            children.extend(read.children().into_iter().zip(written.children()));
        }
        Some(children)
    }
}

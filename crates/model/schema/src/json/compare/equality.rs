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
        let mut at = 0;
        while let Some(&(pair, _)) = pairs.get(at) {
            let children = match self.equal.get(&pair) {
                Some(is_equal) => is_equal.then(Vec::new),
                None => self.children(pair),
            };
            let Some(children) = children else {
                let mut different = Some(at);
                while let Some((pair, parent)) = different.map(|at| pairs[at]) {
                    self.equal.insert(pair, false);
                    different = parent;
                }
                return false;
            };
            pairs.extend(
                children.into_iter().filter(|it| seen.insert(*it)).map(|it| (it, Some(at))),
            );
            at += 1;
        }

        self.equal.extend(seen.into_iter().map(|pair| (pair, true)));
        true
    }

    /// Whether a part of the case has these keywords exactly as the reader's `id` has them.
    pub(super) fn has_equal(&mut self, id: Id, keywords: &[&str], case: &Case) -> bool {
        case.parts.iter().any(|part| {
            let children = self.children_under((id, *part), keywords.iter().copied());
            children.is_some_and(|pairs| pairs.into_iter().all(|(id, it)| self.is_equal(id, it)))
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
        read.iter().all(|id| {
            let found = unmatched.iter().position(|it| self.spend(1) && self.is_equal(*id, *it));
            found.map(|at| unmatched.remove(at)).is_some()
        })
    }

    /// The corresponding subschemas of a pair. `None` if the pair differs in anything else.
    fn children(&mut self, pair: (Id, Id)) -> Option<Vec<(Id, Id)>> {
        let read = &self.reader[pair.0].keywords;
        let written = &self.writer[pair.1].keywords;
        if read.len() == written.len() {
            self.children_under(pair, read.keys().copied())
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
                (read, written) => read.zip(written)?,
            };

            let is_same_shape = self.spend(read.size())
                && match (read, written) {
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

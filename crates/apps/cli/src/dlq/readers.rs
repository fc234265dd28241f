//! Filters out dead letters whose source is not accepted, or whose events no consumer would handle.
//! These dead letters stay open and do not block the remaining ones.

use std::collections::{BTreeMap, BTreeSet};

use quipu_worker::{DeadLetter, Unread};

use crate::exit::{Failure, NOT_FOUND};

pub(super) struct Readers<'a> {
    readers: quipu_worker::Readers<'a>,
    /// The number of dead letters that stay open, by reason.
    open_by_reason: BTreeMap<String, usize>,
    /// What to do about them.
    hints: BTreeSet<&'static str>,
}

impl<'a> Readers<'a> {
    pub(super) fn new(readers: quipu_worker::Readers<'a>) -> Self {
        Self { readers, open_by_reason: BTreeMap::new(), hints: BTreeSet::new() }
    }

    /// Returns the dead letters whose events a consumer would handle. The others count as open.
    pub(super) async fn with_reader(
        &mut self,
        letters: &[DeadLetter],
    ) -> anyhow::Result<Vec<DeadLetter>> {
        let mut deliverable = Vec::new();
        let reasons = self.readers.why_each_unread(letters).await?;
        for (letter, reason) in letters.iter().zip(reasons) {
            match reason {
                None => deliverable.push(letter.clone()),
                Some(why) => {
                    *self.open_by_reason.entry(why.to_string()).or_default() += 1;
                    self.hints.insert(hint(&why));
                }
            }
        }
        Ok(deliverable)
    }

    /// The number of dead letters that stay open.
    pub(super) fn open_count(&self) -> usize {
        self.open_by_reason.values().sum()
    }

    /// Returns an error that says how many dead letters stay open and why, if there are any.
    pub(super) fn fail_if_any_left(&self) -> anyhow::Result<()> {
        if self.open_by_reason.is_empty() {
            return Ok(());
        }
        let reasons = self
            .open_by_reason
            .iter()
            .map(|(why, count)| format!("{count} dead letters stay open: {why}"));
        let hints: Vec<&str> = self.hints.iter().copied().collect();
        let text = format!("{}. {}", reasons.collect::<Vec<_>>().join("; "), hints.join(". "));
        Err(Failure::with_code(NOT_FOUND, text))
    }
}

const fn hint(why: &Unread) -> &'static str {
    match why {
        Unread::OtherSource { .. } | Unread::NotInSource { .. } => {
            "Check them with `quipu dlq show`, and then accept their source (--source TOPIC) or \
             discard them"
        }
        Unread::NoGroup { .. } | Unread::NoMembers { .. } => {
            "Specify the group or queue that should handle them (--group NAME, or --for-all)"
        }
    }
}

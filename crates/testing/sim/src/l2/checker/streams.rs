//! Checks that each stream is linearizable. A write takes effect when a replica first applies it,
//! so every response must describe a state between those at its request and at its arrival.

use std::collections::BTreeMap;

use quipu_proto::v1::{AppendStreamResponse, ReadStreamResponse};
use quipu_types::record::ValidatedBatch;
use quipu_types::stream::{Entry, Expected};

#[derive(Debug, Default)]
pub(in crate::l2) struct History {
    /// The id and the offset of each revision. An event's value is its id.
    events: Vec<(String, u64)>,
    /// The writes that may still be stored, by their ids.
    pub(in crate::l2) open: BTreeMap<Vec<String>, Expected>,
}

impl super::Checker {
    pub(in crate::l2) fn stream(&mut self, name: &str) -> &mut History {
        self.streams.entry(name.to_owned()).or_default()
    }

    pub(in crate::l2) fn stream_appended(
        &mut self,
        base: u64,
        batch: &ValidatedBatch,
    ) -> Result<(), String> {
        let records: Vec<_> = batch.records_of(batch.section()).flatten().collect();
        let entries: Vec<_> = records.iter().filter_map(|(_, record)| Entry::of(record)).collect();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let name = text(entries.first().ok_or("an append has no revision")?.stream);
        let ids: Vec<_> = entries.iter().map(|it| text(it.id)).collect();
        let history = self.stream(&name);
        let (head, expected) = (history.head(), history.open.remove(&ids));
        let is_dense = entries.iter().zip(head + 1..).all(|(it, next)| it.head.revision == next);
        if !is_dense || !expected.is_some_and(|it| it.holds(head)) {
            let first = entries[0].head.revision;
            return Err(format!(
                "{name} is at {head}, and stores {ids:?} at {first}; the open write expects {expected:?}"
            ));
        }
        history.events.extend(ids.into_iter().zip(base..));
        Ok(())
    }
}

impl History {
    pub(in crate::l2) fn head(&self) -> u64 {
        self.events.len() as u64
    }

    fn revisions(&self) -> impl Iterator<Item = (u64, &[u8], u64)> {
        (1..).zip(&self.events).map(|(revision, (id, offset))| (revision, id.as_bytes(), *offset))
    }

    pub(in crate::l2) fn explains_ack(&self, ids: &[String], it: &AppendStreamResponse) -> bool {
        self.revisions().any(|event| event == (it.first_revision, ids[0].as_bytes(), it.offset))
            && it.last_revision + 1 == it.first_revision + ids.len() as u64
    }

    /// `before` is the head at the request.
    pub(in crate::l2) fn explains_conflict(
        &self,
        before: u64,
        id: &str,
        expected: Expected,
        actual: u64,
    ) -> bool {
        let is_duplicate = self.revisions().any(|it| it.0 <= actual && it.1 == id.as_bytes());
        (before..=self.head()).contains(&actual) && !expected.holds(actual) && !is_duplicate
    }

    pub(in crate::l2) fn explains_read(
        &self,
        before: u64,
        from: Option<u64>,
        read: &ReadStreamResponse,
    ) -> bool {
        let wanted = from.unwrap_or(read.head)..=read.head;
        let found = read.events.iter().map(|it| (it.revision, it.value(), it.offset));
        (before..=self.head()).contains(&read.head)
            && self.revisions().filter(|it| wanted.contains(&it.0)).take(1_000).eq(found)
    }
}

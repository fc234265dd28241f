//! Finds the first unread record of a reader whose position may be in the archive.
//!
//! An estimate is not enough: a reader that has only markers left in an idle partition would appear
//! to lag forever. Each such position is therefore searched once, in the background.

use std::collections::HashMap;
use std::sync::Arc;

use quipu_partition::PartitionHandle;
use quipu_runtime::OnExit;
use quipu_types::{Offset, PartitionId, TimestampMs};

use crate::first_record::{RecordSearch, first_record};
use crate::{ColdReader, Node};

/// Maximum number of searches in progress. Other positions are searched at a later call.
const RUNNING_MAX: usize = 256;
/// Maximum number of remembered positions, which take about 15 MiB. At the limit all are forgotten,
/// because readers have left most of them.
const POSITIONS_MAX: usize = 200_000;

type Position = (PartitionId, Offset);

/// The searches that began in the archive.
#[derive(Default)]
pub(crate) struct ArchiveSearches {
    /// `None` while the search is in progress.
    results: HashMap<Position, Option<RecordSearch>>,
    running: usize,
}

impl ArchiveSearches {
    /// Returns whether the caller must search this position, and then call [`Self::finish`].
    fn claim(&mut self, position: Position) -> bool {
        if self.running == RUNNING_MAX || self.results.contains_key(&position) {
            return false;
        }
        if self.results.len() >= POSITIONS_MAX {
            self.results.retain(|_, result| result.is_none());
        }

        self.results.insert(position, None);
        self.running += 1;
        true
    }

    /// Without a result, the position can be claimed again.
    fn finish(&mut self, position: Position, result: Option<RecordSearch>) {
        self.running -= 1;
        if result.is_some() {
            self.results.insert(position, result);
        } else {
            self.results.remove(&position);
        }
    }

    fn result(&self, position: Position) -> Option<RecordSearch> {
        *self.results.get(&position)?
    }
}

impl Node {
    /// Like [`first_record`], but a position in the archive gets an estimate only until its search
    /// has ended. Blocks on the disk, and never waits for the archive.
    pub fn first_unread(
        self: &Arc<Self>,
        handle: &PartitionHandle,
        position: Option<Offset>,
    ) -> (Offset, Option<TimestampMs>) {
        let Some(position) = position else { return first_record(handle, None) };
        let mut from = position.max(handle.progress().log_start());

        while from < handle.released_end() && from < handle.last_stable() {
            let result = self.archive_searches.lock().result((handle.id(), from));
            let Some(search) = result else {
                self.start_archive_search(handle.clone(), from);
                break;
            };
            if search.written_at.is_some() {
                return (search.next, search.written_at);
            }
            // The log had no further record when it was searched.
            from = search.next;
        }
        first_record(handle, Some(from))
    }

    fn start_archive_search(self: &Arc<Self>, handle: PartitionHandle, from: Offset) {
        let position = (handle.id(), from);
        if !self.archive_searches.lock().claim(position) {
            return;
        }

        let node = Arc::clone(self);
        let mut search = RecordSearch::new(from);
        let read = move || search.run(&handle).map(|()| search);
        self.tasks.spawn("first-unread", OnExit::Log, async move {
            // After a failure the estimate remains. The loader reports the state of the archive.
            let result = node.read(&ColdReader::random("lag"), None, read).await.ok();
            let progress = result.filter(|it| it.written_at.is_some() || it.next > from);
            node.archive_searches.lock().finish(position, progress);
        });
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn a_position_is_searched_again_only_after_a_failure() {
        let partition = PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(0));
        let position = (partition, Offset::new(7));
        let mut searches = ArchiveSearches::default();

        assert!(searches.claim(position));
        assert!(!searches.claim(position), "the search is in progress");

        searches.finish(position, None);
        assert!(searches.claim(position));

        searches.finish(position, Some(RecordSearch::new(Offset::new(8))));
        assert!(!searches.claim(position));
        assert_eq!(searches.result(position).unwrap().next, Offset::new(8));
    }
}

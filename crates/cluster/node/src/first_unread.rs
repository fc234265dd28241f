//! Finds the first unread record of a reader whose position may be in the archive.
//!
//! An estimate is not enough: a reader that has only markers left in an idle partition would appear
//! to lag forever. Each such position is therefore searched once, in the background.

use std::sync::Arc;

use quipu_partition::PartitionHandle;
use quipu_runtime::OnExit;
use quipu_types::{Offset, TimestampMs};

use crate::first_record::{RecordSearch, first_record};
use crate::{ColdReader, Node};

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

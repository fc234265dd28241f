//! Post-flush work: recording positions in the indexes, invoking callbacks and releasing memory.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Writer;
use crate::group::{Evictable, RaftGroup};
use crate::queue::{Batch, Op};
use crate::width::to_u64;

/// Entries that are not yet applied may use this multiple of the normal memory limit. A leader has
/// several bundles in flight for each shard, and on a slow disk those bundles exceed the normal
/// limit.
const UNAPPLIED_FACTOR: usize = 4;

impl Writer {
    /// Records the entries' positions in their Raft groups, then invokes the callbacks in order.
    pub(super) fn complete_batch(&mut self, batch: Batch) {
        let is_durable = self.active.is_durable();
        let mut remaining_positions = self.entry_positions.as_slice();
        let mut callbacks = Vec::with_capacity(batch.ops.len());
        for op in batch.ops {
            match op {
                Op::Append { group, entries, on_flushed: callback } => {
                    let (positions, rest) = remaining_positions.split_at(entries.len());
                    remaining_positions = rest;
                    if let Some(first) = entries.first() {
                        let mut inner = group.lock();
                        inner.mark_written(first.id.index, positions);
                        if is_durable {
                            inner.mark_flushed();
                        }
                    }
                    let count = to_u64(entries.len());
                    self.shared.counters.entries.fetch_add(count, Ordering::Relaxed);
                    callbacks.push((callback, Ok(())));
                }
                Op::Truncate { group, .. } => group.lock().mark_truncation_written(),
                Op::Vote { on_flushed: callback, .. } | Op::Barrier { on_flushed: callback } => {
                    callbacks.push((callback, Ok(())));
                }
                Op::Refused { error, on_flushed: callback } => {
                    callbacks.push((callback, Err(error)));
                }
                Op::Purge { .. } | Op::Remove { .. } => {}
            }
        }

        if is_durable && self.interval().is_some() {
            self.mark_groups_flushed();
        }

        quipu_failpoint::hit("journal.callback.before");
        for (callback, result) in callbacks {
            callback(result);
        }
        self.evict();
    }

    /// Marks the entries of all earlier batches as durable in their Raft groups.
    pub(super) fn mark_groups_flushed(&mut self) {
        for group in self.shared.all_groups() {
            group.lock().mark_flushed();
        }
    }

    /// Keeps the in-memory payloads within their limit. Eviction starts with the Raft group that
    /// holds the most, so that one busy Raft group does not push out the others. Entries that are
    /// not yet applied are kept, up to [`UNAPPLIED_FACTOR`] times the limit, because they would
    /// otherwise have to be read from a disk that is already overloaded.
    fn evict(&self) {
        let bytes_max = self.config.tail_bytes_max;
        self.evict_above(bytes_max, Evictable::Applied);
        self.evict_above(bytes_max.saturating_mul(UNAPPLIED_FACTOR), Evictable::All);
    }

    fn evict_above(&self, bytes_max: usize, evictable: Evictable) {
        let total_bytes = &self.shared.tail_bytes;
        if total_bytes.load(Ordering::Relaxed) <= bytes_max {
            return;
        }

        // Evict a little more than necessary, to leave space for the next batches.
        let target_bytes = bytes_max - bytes_max / 8;
        let mut groups: Vec<(usize, Arc<RaftGroup>)> = self
            .shared
            .all_groups()
            .into_iter()
            .map(|group| {
                let bytes = group.lock().tail_bytes();
                (bytes, group)
            })
            .collect();
        groups.sort_by_key(|(bytes, _)| Reverse(*bytes));

        for (_, group) in groups {
            let excess_bytes = total_bytes.load(Ordering::Relaxed).saturating_sub(target_bytes);
            if excess_bytes == 0 {
                return;
            }
            group.lock().evict(excess_bytes, evictable);
        }
    }
}

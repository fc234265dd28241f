//! How far a queue has come in the log and in the index. The order of fields is persisted.

use std::ops::Range;

use quipu_types::queue::QueueId;
use quipu_types::{Offset, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::marker::{Mark, Payload};
use crate::waiting::{Delays, DueKey};

/// Number of resets that a queue tells apart.
pub(crate) const REPLAYS_KEPT: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The id by which markers name the queue. A restore does not change it.
    pub(crate) first_id: QueueId,
    pub(crate) cursor: Offset,
    /// Of the two cursors, the one that passes a delayed record last admits it.
    pub(crate) due_cursor: DueKey,
    pub(crate) delays: Option<Delays>,
    /// The records that are due by this time can no longer be cancelled. Only they are admitted.
    pub(crate) fence: TimestampMs,
    /// The queue's own markers, and the cancellations up to its fence, are below this offset.
    pub(crate) markers_end: Offset,
    /// Includes every record that has a [`Mark`] of this queue.
    pub(crate) marked: Range<Offset>,
    /// For each reset, its target and the end of the log at that time. Both ascend.
    pub(crate) replays: Vec<Range<Offset>>,
    pub(crate) purged: Purged,
}

/// The delays below `end` that purges have dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Purged {
    pub(crate) end: Offset,
    /// Those that were published with a due time up to this one.
    pub(crate) due_by: TimestampMs,
    /// Those that were postponed by a marker below this offset.
    pub(crate) markers_end: Offset,
}

impl Position {
    /// Whether a delay below the cursor may have ended.
    pub(crate) fn has_due(&self, now: TimestampMs) -> bool {
        self.delays.is_some_and(|delays| delays.next.time <= now)
    }

    /// Whether the due cursor has yet to admit a delay with this key.
    pub(crate) fn is_pending(&self, key: DueKey) -> bool {
        key >= self.due_cursor && self.is_among_delays(key.offset)
    }

    pub(crate) fn may_be_postponed(&self, offset: Offset) -> bool {
        self.marked.contains(&offset) && self.is_among_delays(offset)
    }

    pub(crate) fn is_among_delays(&self, offset: Offset) -> bool {
        self.delays.is_some_and(|delays| (delays.from..self.cursor).contains(&offset))
    }

    /// Whether only the fence keeps a delay from being admitted.
    pub(crate) fn is_fenced(&self, now: TimestampMs) -> bool {
        self.has_due(now) && !self.has_due(self.fence)
    }

    /// The fence stays until the due cursor has reached it. The index thus has a fixed offset to
    /// reach, however many cancellations follow.
    pub(crate) fn raise_fence(&mut self, now: TimestampMs, markers_end: Offset) {
        if self.is_fenced(now) {
            self.fence = now;
            self.markers_end = markers_end;
        }
    }

    /// Notes marks that will be appended at the offset `marker`.
    pub(crate) fn mark(&mut self, marks: Vec<(Offset, Mark)>, marker: Offset) -> Payload {
        for (offset, _) in &marks {
            widen(&mut self.marked, *offset);
        }
        self.markers_end = marker.plus(1);
        Payload::Marked(self.first_id, marks)
    }

    /// Moves the cursor back to the start of `offsets`, which end with the log.
    pub(crate) fn replay(&mut self, offsets: Range<Offset>) {
        self.cursor = offsets.start;
        self.purged.end = self.purged.end.min(offsets.start);

        self.replays.retain(|earlier| earlier.start < offsets.start);
        self.replays.push(offsets);
        if self.replays.len() > REPLAYS_KEPT {
            // Joining two resets can repeat a record, but cannot lose one.
            let oldest = self.replays.remove(0);
            self.replays[0].start = oldest.start;
        }
    }

    /// Whether a reset has included a record since the marker at `marker`.
    pub(crate) fn is_replayed(&self, offset: Offset, marker: Offset) -> bool {
        self.replays.iter().any(|replay| replay.start <= offset && marker < replay.end)
    }

    pub(crate) fn is_consistent(&self, log_end: Offset) -> bool {
        self.markers_end <= log_end && self.replays.len() <= REPLAYS_KEPT
    }
}

/// Extends a range so that it includes `offset`.
pub(crate) fn widen(range: &mut Range<Offset>, offset: Offset) {
    range.start = if range.start < range.end { range.start.min(offset) } else { offset };
    range.end = range.end.max(offset.plus(1));
}

//! Where the records are that the cursor has passed over. The order of fields is persisted.

use quipu_types::{Offset, TimestampMs};
use serde::{Deserialize, Serialize};

/// The position of a delay in the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct DueKey {
    pub(crate) time: TimestampMs,
    pub(crate) offset: Offset,
}

/// Lower bounds on the pending delays below a queue's cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delays {
    /// The delays below this offset are not the queue's, or are settled.
    pub(crate) from: Offset,
    /// No pending delay has a lower key.
    pub(crate) next: DueKey,
}

/// The records of one key that wait in the log, from `next` up to `end` or the cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Parked {
    pub(crate) next: Offset,
    pub(crate) end: Offset,
    /// It is only reported. It is too high if some of the records were erased, trimmed or purged.
    pub(crate) count: u64,
    /// Whether a trim has moved `next`. The records that the sweep does not find are then lost.
    pub(crate) is_trimmed: bool,
}

impl DueKey {
    /// Above the key of every record.
    pub(crate) const END: Self =
        Self { time: TimestampMs::new(i64::MAX), offset: Offset::new(u64::MAX) };

    pub(crate) fn successor(self) -> Self {
        Self { offset: self.offset.plus(1), ..self }
    }
}

impl Delays {
    pub(crate) fn of(key: DueKey) -> Self {
        Self { from: key.offset, next: key }
    }

    /// Lowers `bounds` so that they include these delays.
    pub(crate) fn add_to(self, bounds: &mut Option<Self>) {
        let bounds = bounds.get_or_insert(self);
        bounds.from = bounds.from.min(self.from);
        bounds.next = bounds.next.min(self.next);
    }
}

impl Parked {
    pub(crate) fn of(offset: Offset) -> Self {
        Self { next: offset, end: offset.plus(1), count: 1, is_trimmed: false }
    }

    /// The records from `next` on, if there are any.
    pub(crate) fn advanced_to(self, next: Offset) -> Option<Self> {
        (next < self.end).then_some(Self { next, ..self })
    }
}

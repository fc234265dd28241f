//! Where the records are that the cursor has passed over. The order of fields is persisted.

use quipu_types::{Offset, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::command::Admitted;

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
    pub(crate) count: u32,
    /// The number of offsets by which trims have moved `next`.
    pub(crate) trimmed: u32,
    /// The start of the age of the first record, or of the last one that was admitted, in seconds.
    pub(crate) since: u32,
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
    pub(crate) fn of(Admitted { offset, since, .. }: Admitted) -> Self {
        Self { next: offset, end: offset.plus(1), count: 1, trimmed: 0, since }
    }

    /// Notes that the offsets from `next` up to `log_start` were deleted.
    pub(crate) fn trimmed_to(self, log_start: Offset) -> Self {
        let offsets = u32::try_from(log_start.get() - self.next.get()).unwrap_or(u32::MAX);
        Self { trimmed: self.trimmed.saturating_add(offsets), ..self }
    }

    /// At the key's end, the records that were not found and that a trim can have deleted. The
    /// others were erased or purged.
    pub(crate) fn lost(self) -> u64 {
        self.count.min(self.trimmed).into()
    }

    /// The records from `next` on, if there are any.
    pub(crate) fn advanced_to(self, next: Offset) -> Option<Self> {
        (next < self.end).then_some(Self { next, ..self })
    }
}

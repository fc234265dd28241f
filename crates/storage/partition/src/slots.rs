//! The state with which apply verifies that a stream is unchanged since its leader checked it
//! (docs/adr/2026-12-30-workflows.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use quipu_types::Offset;

/// Number of slots per partition. Each stream is hashed to a slot, and streams that share one are
/// appended to one at a time. Persisted; never change.
const SLOTS: u32 = 1_024;

/// The position of a stream in its partition's table of last appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot(u32);

impl Slot {
    /// The slot of a stream.
    #[must_use]
    pub fn of(stream: &str) -> Self {
        Self(crc32c::crc32c(stream.as_bytes()) % SLOTS)
    }

    /// The slot with this number, if there is one.
    #[must_use]
    pub fn new(number: u32) -> Option<Self> {
        (number < SLOTS).then_some(Self(number))
    }

    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

/// The condition of an append: no stream of the slot has a record at or after `checked_at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotCheck {
    pub slot: Slot,
    /// The end of the log that the leader's decision is based on.
    pub checked_at: Offset,
}

/// For each slot that was ever used, the offset after its last append.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Slots {
    ends: Arc<BTreeMap<Slot, Offset>>,
}

impl Slots {
    pub(crate) const BYTES_MAX: usize = SLOTS as usize * (size_of::<u32>() + size_of::<u64>());

    pub(crate) fn satisfies(&self, check: SlotCheck, high_watermark: Offset) -> bool {
        let slot_end = self.ends.get(&check.slot).copied().unwrap_or(Offset::ZERO);
        (slot_end..=high_watermark).contains(&check.checked_at)
            || quipu_failpoint::is_planted("plant.streams.slot-unchecked")
    }

    pub(crate) fn record(&mut self, slot: Slot, end: Offset) {
        Arc::make_mut(&mut self.ends).insert(slot, end);
    }

    /// Returns `None` if no slot was ever used.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        for (slot, end) in self.ends.iter() {
            bytes.put_u32(slot.get());
            bytes.put_u64(end.get());
        }
        if bytes.is_empty() { None } else { Some(bytes) }
    }

    pub(crate) fn decode(mut bytes: &[u8], high_watermark: Offset) -> Option<Self> {
        let mut ends = BTreeMap::new();
        // An empty table is never encoded, so at least one slot must follow.
        while ends.is_empty() || bytes.has_remaining() {
            let slot = Slot::new(bytes.try_get_u32().ok()?)?;
            let end = Offset::new(bytes.try_get_u64().ok()?);
            if end > high_watermark || ends.contains_key(&slot) {
                return None;
            }
            ends.insert(slot, end);
        }
        Some(Self { ends: Arc::new(ends) })
    }
}

//! The bounds on the state of a partition. Tests use smaller ones, so that they reach them.

use quipu_types::limits::{
    PARTITION_QUEUE_ENTRIES_MAX, QUEUE_CALL_ITEMS_MAX, QUEUE_ENTRIES_RESERVED,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The entries and parked keys of a partition at which admission stops.
    pub(crate) entries: usize,
    /// The entries that each queue may have even then.
    pub(crate) reserved: usize,
    /// The further entries that only operators may add.
    pub(crate) operators: usize,
    /// The most entries that one admission adds, and the ready entries at which none starts.
    pub(crate) admitted: usize,
    /// The entries of one key at which it is parked.
    pub(crate) per_key: usize,
    /// The blocked entries of a partition at which a key is parked at its first entry.
    pub(crate) blocked: usize,
    /// The most parked keys that one source of an admission changes. It bounds the command.
    pub(crate) changed_keys: usize,
    /// The entries of a partition above which long pauses are postponed.
    pub(crate) crowded: usize,
    /// The fewest records that one marker postpones.
    pub(crate) postponed_min: usize,
    /// A pause is long if more than this remains of it.
    pub(crate) long_pause_ms: i64,
}

impl Bounds {
    pub(crate) const DEFAULT: Self = Self {
        entries: PARTITION_QUEUE_ENTRIES_MAX,
        reserved: QUEUE_ENTRIES_RESERVED,
        operators: QUEUE_CALL_ITEMS_MAX,
        admitted: QUEUE_CALL_ITEMS_MAX,
        per_key: 32,
        blocked: 10_000,
        changed_keys: 4_000,
        crowded: 24_000,
        postponed_min: QUEUE_ENTRIES_RESERVED / 2,
        long_pause_ms: 60_000,
    };
}

impl Default for Bounds {
    fn default() -> Self {
        Self::DEFAULT
    }
}

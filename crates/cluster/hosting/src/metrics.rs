//! All metrics of this crate.

use metrics::counter;

const MOVES: &str = "quipu_node_partition_moves_total";
const MOVED_BYTES: &str = "quipu_node_partition_moved_bytes_total";
const SCRUBS: &str = "quipu_node_scrubs_total";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    use metrics::{Unit, describe_counter};
    describe_counter!(MOVES, Unit::Count, "Partitions moved to shards that this node led.");
    describe_counter!(
        MOVED_BYTES,
        Unit::Bytes,
        "Bytes of batches copied for partition moves to shards that this node led."
    );
    describe_counter!(
        SCRUBS,
        Unit::Count,
        "Completed scrub passes, which read all stored data to find corruption."
    );
    // Initializes counters, so that the rate of an event that never happened is 0 instead of
    // missing.
    for name in [MOVES, MOVED_BYTES, SCRUBS] {
        counter!(name).increment(0);
    }
}

/// Counts a completed scrub pass.
pub(crate) fn scrubbed() {
    counter!(SCRUBS).increment(1);
}

/// Counts a completed partition move.
pub(crate) fn partition_moved() {
    counter!(MOVES).increment(1);
}

/// Counts bytes copied for a partition move.
pub(crate) fn moved(bytes: usize) {
    counter!(MOVED_BYTES).increment(u64::try_from(bytes).unwrap_or(u64::MAX));
}

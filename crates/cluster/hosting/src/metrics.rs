//! All metrics of this crate.

use metrics::counter;

const LAST_BACKUP: &str = "quipu_backup_last_success_timestamp_seconds";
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
    metrics::describe_gauge!(
        LAST_BACKUP,
        Unit::Seconds,
        "Time of the cluster's last complete backup, since 1970; 0 if there is none."
    );

    // Initializes counters, so that the rate of an event that never happened is 0 instead of
    // missing.
    for name in [MOVES, MOVED_BYTES, SCRUBS] {
        counter!(name).increment(0);
    }
}

pub(crate) fn set_last_backup(taken_at_ms: Option<i64>) {
    metrics::gauge!(LAST_BACKUP).set(taken_at_ms.unwrap_or(0) as f64 / 1e3);
}

/// Counts a completed scrub pass.
pub(crate) fn count_scrub() {
    counter!(SCRUBS).increment(1);
}

/// Counts a completed partition move.
pub(crate) fn count_move() {
    counter!(MOVES).increment(1);
}

/// Counts bytes copied for a partition move.
pub(crate) fn count_moved_bytes(bytes: usize) {
    counter!(MOVED_BYTES).increment(u64::try_from(bytes).unwrap_or(u64::MAX));
}

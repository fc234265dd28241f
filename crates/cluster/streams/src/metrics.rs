//! All metrics of this crate.

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

const CONFLICTS: &str = "quipu_stream_conflicts_total";
const INDEX_LAG: &str = "quipu_stream_index_lag";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_counter!(
        CONFLICTS,
        Unit::Count,
        "Writes to a stream that was not at the expected revision."
    );
    describe_gauge!(
        INDEX_LAG,
        Unit::Count,
        "Records of stores that this node has not indexed yet."
    );
    counter!(CONFLICTS).increment(0);
    set_index_lag(0);
}

pub(crate) fn count_conflict() {
    counter!(CONFLICTS).increment(1);
}

pub(crate) fn set_index_lag(records: u64) {
    gauge!(INDEX_LAG).set(records as f64);
}

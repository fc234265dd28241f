//! All metrics of this crate.

use metrics::{Unit, counter, describe_counter};

const CONFLICTS: &str = "quipu_stream_conflicts_total";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_counter!(
        CONFLICTS,
        Unit::Count,
        "Writes to a stream that was not at the expected revision."
    );
    counter!(CONFLICTS).increment(0);
}

pub(crate) fn count_conflict() {
    counter!(CONFLICTS).increment(1);
}

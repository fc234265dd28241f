//! All metrics of this crate.

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

use crate::kind::Kind;

const STREAM_LAG: &str = "quipu_stream_index_lag";
const DELAY_LAG: &str = "quipu_delay_index_lag";
const FAILURES: &str = "quipu_index_failures_total";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_gauge!(
        STREAM_LAG,
        Unit::Count,
        "Records of stores that this node has not indexed yet."
    );
    describe_gauge!(
        DELAY_LAG,
        Unit::Count,
        "Records of partitions with delays or withdrawals that this node has not indexed yet."
    );
    describe_counter!(
        FAILURES,
        Unit::Count,
        "Failed attempts to update the index of streams or of delays. The log has the reasons."
    );

    counter!(FAILURES).increment(0);
    for kind in Kind::ALL {
        set_lag(kind, 0);
    }
}

pub(crate) fn count_failure() {
    counter!(FAILURES).increment(1);
}

pub(crate) fn set_lag(kind: Kind, records: u64) {
    let name = match kind {
        Kind::Streams => STREAM_LAG,
        Kind::Delays => DELAY_LAG,
    };
    gauge!(name).set(records as f64);
}

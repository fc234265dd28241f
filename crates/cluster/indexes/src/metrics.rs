//! All metrics of this crate.

use metrics::{Unit, describe_gauge, gauge};

use crate::kind::Kind;

const STREAM_LAG: &str = "quipu_stream_index_lag";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_gauge!(
        STREAM_LAG,
        Unit::Count,
        "Records of stores that this node has not indexed yet."
    );

    for kind in Kind::ALL {
        set_lag(kind, 0);
    }
}

pub(crate) fn set_lag(kind: Kind, records: u64) {
    let name = match kind {
        Kind::Streams => STREAM_LAG,
    };
    gauge!(name).set(records as f64);
}

//! All metrics of this crate.

use metrics::{Unit, counter, describe_counter};

const INVALID_RECORDS: &str = "quipu_invalid_records_total";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_counter!(
        INVALID_RECORDS,
        Unit::Count,
        "Records that schema validation rejected, by reason: no-schema, unknown-schema, subject, type, \
         value."
    );
    for reason in ["no-schema", "unknown-schema", "subject", "type", "value"] {
        counter!(INVALID_RECORDS, "reason" => reason).increment(0);
    }
}

/// Counts a record that schema validation rejected.
pub(crate) fn invalid_record(reason: &'static str) {
    counter!(INVALID_RECORDS, "reason" => reason).increment(1);
}

//! All metrics of this crate. No label has values that depend on users' data, so the number of
//! series is bounded.

use metrics::counter;

use crate::AppendRefused;

const DUPLICATES: &str = "quipu_partition_duplicates_total";
const REFUSED: &str = "quipu_partition_refused_total";
const FORGOTTEN: &str = "quipu_partition_producers_forgotten_total";

const OUT_OF_ORDER: &str = "out_of_order";
const FENCED: &str = "fenced";
const UNKNOWN_PRODUCER: &str = "unknown_producer";
const OLD_DUPLICATE: &str = "old_duplicate";
const SLOT_CHANGED: &str = "slot_changed";
const NO_TRANSACTION: &str = "no_transaction";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    use metrics::{Unit, describe_counter};
    describe_counter!(DUPLICATES, Unit::Count, "Duplicate batches that had already been appended.");
    describe_counter!(REFUSED, Unit::Count, "Batches refused at apply, by reason.");
    describe_counter!(
        FORGOTTEN,
        Unit::Count,
        "Producers evicted because a partition's producer table was full."
    );

    counter!(DUPLICATES).increment(0);
    counter!(FORGOTTEN).increment(0);
    for reason in
        [OUT_OF_ORDER, FENCED, UNKNOWN_PRODUCER, OLD_DUPLICATE, SLOT_CHANGED, NO_TRANSACTION]
    {
        counter!(REFUSED, "reason" => reason).increment(0);
    }
}

pub(crate) fn count_duplicate() {
    counter!(DUPLICATES).increment(1);
}

pub(crate) fn count_refused(refused: &AppendRefused) {
    let reason = match refused {
        AppendRefused::OutOfOrderSequence { .. } => OUT_OF_ORDER,
        AppendRefused::ProducerFenced { .. } => FENCED,
        AppendRefused::UnknownProducer => UNKNOWN_PRODUCER,
        AppendRefused::DuplicateSequence => OLD_DUPLICATE,
        AppendRefused::SlotChanged => SLOT_CHANGED,
        AppendRefused::NotInTransaction => NO_TRANSACTION,
    };
    counter!(REFUSED, "reason" => reason).increment(1);
}

pub(crate) fn count_forgotten() {
    counter!(FORGOTTEN).increment(1);
}

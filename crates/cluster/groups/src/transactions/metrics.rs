//! The metrics of transactions.

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use quipu_types::ShardId;
use quipu_types::transaction::TransactionResult;

const ENDED: &str = "quipu_transactions_total";
const OLDEST: &str = "quipu_transaction_oldest_seconds";

/// The value of the label `result` for a transaction that its coordinator has aborted.
pub(super) const TIMEOUT: &str = "timeout";

pub(crate) fn describe() {
    describe_counter!(ENDED, Unit::Count, "Ended transactions, by result: commit, abort, timeout.");
    describe_gauge!(
        OLDEST,
        Unit::Seconds,
        "Age of the oldest unfinished transaction that this node coordinates, by shard."
    );
    for result in [TransactionResult::Commit.name(), TransactionResult::Abort.name(), TIMEOUT] {
        counter!(ENDED, "result" => result).increment(0);
    }
}

pub(super) fn count_ended(result: &'static str) {
    counter!(ENDED, "result" => result).increment(1);
}

pub(super) fn set_oldest(shard: ShardId, age_ms: i64) {
    gauge!(OLDEST, "shard" => shard.to_string()).set(age_ms as f64 / 1_000.0);
}

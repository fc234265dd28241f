//! ListTransactions: the transactional ids that a node coordinates (KIP-664).

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the ids that match all filters. An empty filter matches all ids.
    ListTransactionsRequest {
        state_filters: Vec<String>,
        producer_id_filters: Vec<i64>,
        /// Matches transactions that began more than this many milliseconds ago; -1 matches all.
        duration_filter: i64 [first 1] = -1,
    }

    /// The matching ids.
    ListTransactionsResponse {
        throttle_time_ms: i32,
        error_code: KafkaError,
        unknown_state_filters: Vec<String>,
        transaction_states: Vec<TransactionState>,
    }

    /// One transactional id.
    TransactionState {
        transactional_id: String,
        producer_id: i64,
        transaction_state: String,
    }
}

//! DescribeTransactions: the state of transactional ids (KIP-664).

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the state of the listed ids from their coordinator.
    DescribeTransactionsRequest {
        transactional_ids: Vec<String>,
    }

    /// The result for each id of the request.
    DescribeTransactionsResponse {
        throttle_time_ms: i32,
        transaction_states: Vec<DescribedTransaction>,
    }

    /// One transactional id, and its latest transaction.
    DescribedTransaction {
        error_code: KafkaError,
        transactional_id: String,
        transaction_state: String,
        transaction_timeout_ms: i32,
        /// When its unfinished transaction began; -1 without one.
        transaction_start_time_ms: i64,
        producer_id: i64,
        producer_epoch: i16,
        topics: Vec<DescribedTransactionTopic>,
    }

    /// The partitions of one topic that are in the transaction.
    DescribedTransactionTopic {
        topic: String,
        partitions: Vec<i32>,
    }
}

//! InitProducerId: assigns an id and an epoch to an idempotent producer (KIP-98).

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests a producer id. From version 3, it names the producer's previous id (KIP-360).
    InitProducerIdRequest {
        /// Null unless the producer uses transactions.
        transactional_id: Option<String>,
        transaction_timeout_ms: i32,
        producer_id: i64 [first 3] = -1,
        producer_epoch: i16 [first 3] = -1,
    }

    /// The id and the epoch that the producer writes into its batches.
    InitProducerIdResponse {
        throttle_time_ms: i32,
        error_code: KafkaError,
        producer_id: i64 = -1,
        producer_epoch: i16,
    }
}

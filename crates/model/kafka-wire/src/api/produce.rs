//! Produce: appends record batches to partitions.

use bytes::Bytes;

use crate::field::Field;
use crate::message::message;
use crate::reader::Reader;
use crate::{KafkaError, RequestHeader};

impl ProduceRequest {
    /// Reads `acks` from the start of a Produce frame without its length. `None` if the bytes end
    /// before that field, or are malformed.
    #[must_use]
    pub fn acks_of(start: Bytes) -> Option<i16> {
        let mut reader = Reader::new(start);
        let header = RequestHeader::read(&mut reader).ok()?;
        if header.version >= 3 {
            let _transactional_id = Option::<String>::read(&mut reader).ok()?;
        }
        i16::read(&mut reader).ok()
    }
}

message! {
    /// Appends one batch to each of the listed partitions.
    ProduceRequest {
        transactional_id: Option<String> [first 3],
        /// 0: no response; 1: the leader has the batch; -1: all in-sync replicas have it.
        acks: i16,
        timeout_ms: i32,
        topic_data: Vec<TopicProduceData>,
    }

    /// The batches for one topic.
    TopicProduceData {
        name: String,
        partition_data: Vec<PartitionProduceData>,
    }

    /// The batch for one partition.
    PartitionProduceData {
        index: i32,
        /// Not validated. From version 3, it must be exactly one batch.
        records: Option<Bytes>,
    }

    /// The result for each partition of the request.
    ProduceResponse {
        responses: Vec<TopicProduceResponse>,
        throttle_time_ms: i32 [first 1],
    }

    /// The results for one topic.
    TopicProduceResponse {
        name: String,
        partition_responses: Vec<PartitionProduceResponse>,
    }

    /// The result for one partition.
    PartitionProduceResponse {
        index: i32,
        error_code: KafkaError,
        /// The offset of the first record; -1 with an error.
        base_offset: i64,
        /// -1 unless the topic uses the time of the append.
        log_append_time_ms: i64 [first 2] = -1,
        log_start_offset: i64 [first 5] = -1,
        record_errors: Vec<BatchIndexAndErrorMessage> [first 8],
        error_message: Option<String> [first 8],
    }

    /// A record that caused the batch to be rejected (KIP-467).
    BatchIndexAndErrorMessage {
        /// The index of the record in its batch.
        batch_index: i32,
        batch_index_error_message: Option<String>,
    }
}

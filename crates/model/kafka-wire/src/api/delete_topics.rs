//! DeleteTopics: deletes topics.

use uuid::Uuid;

use crate::KafkaError;
use crate::message::message;

message! {
    /// Deletes topics by name or, from version 6, by name or id.
    DeleteTopicsRequest {
        topics: Vec<DeleteTopicState> [first 6],
        topic_names: Vec<String> [last 5],
        timeout_ms: i32,
    }

    /// A topic, by name or by id.
    DeleteTopicState {
        name: Option<String>,
        topic_id: Uuid,
    }

    /// The result for each topic of the request.
    DeleteTopicsResponse {
        throttle_time_ms: i32,
        responses: Vec<DeletableTopicResult>,
    }

    /// The result for one topic.
    DeletableTopicResult {
        name: Option<String> [null 6],
        topic_id: Uuid [first 6],
        error_code: KafkaError,
        error_message: Option<String> [first 5],
    }
}

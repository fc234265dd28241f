//! ConsumerGroupHeartbeat: a consumer joins a group, stays in it, or leaves it (KIP-848).

use uuid::Uuid;

use crate::field::Field;
use crate::message::message;
use crate::reader::Reader;
use crate::writer::Writer;
use crate::{DecodeError, KafkaError};

message! {
    /// The state of a member. A field that is null or -1 has not changed since the last request.
    ConsumerGroupHeartbeatRequest {
        group_id: String,
        /// The client chooses it. In version 0, it may leave that to the coordinator.
        member_id: String,
        /// 0 to join, -1 to leave, and -2 for a static member that will return.
        member_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        rebalance_timeout_ms: i32 = -1,
        subscribed_topic_names: Option<Vec<String>>,
        /// An empty expression ends the subscription by expression.
        subscribed_topic_regex: Option<String> [first 1],
        server_assignor: Option<String>,
        /// The partitions that the member owns.
        topic_partitions: Option<Vec<HeartbeatTopicPartitions>>,
    }

    /// Partitions of one topic.
    HeartbeatTopicPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    /// The member's epoch and its partitions.
    ConsumerGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: KafkaError,
        error_message: Option<String>,
        member_id: Option<String>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        /// Null if it has not changed.
        assignment: Option<HeartbeatAssignment>,
    }

    /// The partitions that the member may use. It must release all others.
    HeartbeatAssignment {
        topic_partitions: Vec<HeartbeatTopicPartitions>,
    }
}

/// A structure that can be null starts with one byte, which is negative for null (KIP-893).
impl Field for Option<HeartbeatAssignment> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        if i8::read(reader)? < 0 {
            return Ok(None);
        }
        HeartbeatAssignment::read(reader).map(Some)
    }

    fn write(&self, writer: &mut Writer) {
        let presence: i8 = if self.is_some() { 1 } else { -1 };
        presence.write(writer);
        if let Some(assignment) = self {
            assignment.write(writer);
        }
    }
}

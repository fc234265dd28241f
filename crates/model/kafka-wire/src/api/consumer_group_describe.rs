//! ConsumerGroupDescribe: the state and the members of groups of the type `consumer` (KIP-848).

use uuid::Uuid;

use crate::KafkaError;
use crate::message::message;

message! {
    /// Requests the listed groups.
    ConsumerGroupDescribeRequest {
        group_ids: Vec<String>,
        include_authorized_operations: bool,
    }

    /// One entry for each group of the request.
    ConsumerGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedConsumerGroup>,
    }

    /// One group.
    DescribedConsumerGroup {
        error_code: KafkaError,
        error_message: Option<String>,
        group_id: String,
        /// `Empty`, `Assigning`, `Reconciling`, `Stable` or `Dead`.
        group_state: String,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: String,
        members: Vec<DescribedConsumer>,
        /// A bit per permitted ACL operation; `i32::MIN` if not reported.
        authorized_operations: i32 = i32::MIN,
    }

    /// One member.
    DescribedConsumer {
        member_id: String,
        instance_id: Option<String>,
        rack_id: Option<String>,
        member_epoch: i32,
        client_id: String,
        client_host: String,
        subscribed_topic_names: Vec<String>,
        subscribed_topic_regex: Option<String>,
        assignment: DescribedAssignment,
        target_assignment: DescribedAssignment,
        /// 0 for the classic protocol, 1 for the consumer protocol, and -1 if it is unknown.
        member_type: i8 [first 1] = -1,
    }

    /// The partitions of one member.
    DescribedAssignment {
        topic_partitions: Vec<DescribedTopicPartitions>,
    }

    /// Partitions of one topic.
    DescribedTopicPartitions {
        topic_id: Uuid,
        topic_name: String,
        partitions: Vec<i32>,
    }
}

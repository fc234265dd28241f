//! Client requests.

use serde::{Deserialize, Serialize};

use super::Partition;

/// One record: its globally unique id and the checksum of its bytes, written `[id, sum]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value(pub u64, pub u32);

/// The acknowledgement level of an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Acks {
    /// The client does not wait for a response.
    None,
    /// The leader has the batch on disk.
    Leader,
    /// A quorum has the batch on disk.
    #[default]
    Quorum,
}

/// The idempotence key of a batch's first record. The following records have consecutive sequence
/// numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stamp {
    /// Producer id.
    pub id: u64,
    /// Producer epoch.
    pub epoch: u16,
    /// Sequence of the first record.
    pub sequence: i32,
}

impl Stamp {
    /// The key of the record `count` positions later. Sequence numbers wrap to 0 after `i32::MAX`.
    #[must_use]
    pub fn after(self, count: usize) -> Self {
        let wrapped = (i64::from(self.sequence) + i64::try_from(count).unwrap_or(i64::MAX))
            .rem_euclid(1 << 31);
        Self { sequence: i32::try_from(wrapped).unwrap_or_default(), ..self }
    }
}

/// Where a group without a committed offset starts reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Starts {
    /// At the first retained record.
    #[default]
    Earliest,
    /// At the end.
    Latest,
}

/// How the id of a member on the Kafka port starts.
pub const KAFKA_MEMBER: &str = "kafka-";

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// The group's name.
    pub group: String,
    /// The member's id.
    pub member: String,
    /// The group epoch the member knows.
    #[serde(default)]
    pub epoch: u64,
}

impl Membership {
    /// Whether the member uses the Kafka port.
    #[must_use]
    pub fn is_kafka(&self) -> bool {
        self.member.starts_with(KAFKA_MEMBER)
    }
}

/// A client request. One client process may have several calls in flight.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Call {
    /// Appends one batch.
    Append {
        /// The partition to append to.
        partition: Partition,
        /// Acknowledgement level.
        #[serde(default)]
        acks: Acks,
        /// Idempotence key of the first record.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        producer: Option<Stamp>,
        /// Whether the client may retry automatically even though the producer is not idempotent.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        resends: bool,
        /// The records. A repeat of the same values with the same idempotence key is a retry.
        values: Vec<Value>,
    },
    /// Assigns partitions and start offsets manually, without a consumer group.
    Assign {
        /// Partitions and the offsets to begin at.
        partitions: Vec<(Partition, u64)>,
    },
    /// Reads from the offsets in `reads`, or otherwise from the process's current positions.
    Poll {
        /// Set when a member of a group reads.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        by: Option<Membership>,
        /// The offsets for a plain fetch.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        reads: Vec<(Partition, u64)>,
    },
    /// Requests the log start and end. The response is linearizable.
    ListOffsets {
        /// The partition to query.
        partition: Partition,
    },
    /// Moves the log start.
    DeleteRecords {
        /// The partition to delete records from.
        partition: Partition,
        /// The first offset to keep.
        before: u64,
    },
    /// Requests a producer id.
    InitProducer {},
    /// Creates a topic.
    CreateTopic {
        /// The topic, written as in partition names.
        topic: String,
    },
    /// Deletes a topic.
    DeleteTopic {
        /// The topic, written as in partition names.
        topic: String,
    },
    /// Joins a group.
    Join {
        /// The member that joins.
        by: Membership,
        /// The instance id, if the member is static.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        instance: Option<String>,
        /// Where to start reading if the group has no committed offset.
        #[serde(default)]
        starts: Starts,
    },
    /// Leaves a group.
    Leave {
        /// The member that leaves.
        by: Membership,
    },
    /// Commits offsets: for each partition, the next offset to read.
    Commit {
        /// The member that commits.
        by: Membership,
        /// Whether this is an automatic commit by the client library.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        auto: bool,
        /// The offsets to commit.
        offsets: Vec<(Partition, u64)>,
    },
    /// Acknowledges one record. Success means that an offset past the record is committed.
    Ack {
        /// The member that acknowledges.
        by: Membership,
        /// The record's partition.
        partition: Partition,
        /// The record's offset.
        offset: u64,
    },
    /// Requests committed offsets.
    FetchCommitted {
        group: String,
        /// The partitions to query.
        partitions: Vec<Partition>,
    },
    /// Requests a group's epoch and partition owners.
    Describe { group: String },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_wrap_to_zero_behind_the_greatest() {
        let stamp = Stamp { id: 7, epoch: 1, sequence: i32::MAX };
        assert_eq!(stamp.after(0), stamp);
        assert_eq!(stamp.after(1), Stamp { sequence: 0, ..stamp });
        assert_eq!(stamp.after(3), Stamp { sequence: 2, ..stamp });
    }
}

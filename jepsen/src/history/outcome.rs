//! Responses to clients.

use serde::{Deserialize, Serialize};

use super::{Partition, Stamp, Value};

/// Consecutive records as a reader received them. Records below the requested offset are omitted,
/// and the offset and idempotence key are those of the first listed record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    /// Offset of the first record.
    pub offset: u64,
    /// Idempotence key of the first record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producer: Option<Stamp>,
    /// The records.
    pub values: Vec<Value>,
}

/// The result of a poll for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Polled {
    pub partition: Partition,
    /// The log start in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_start: Option<u64>,
    /// The high watermark in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub high_watermark: Option<u64>,
    /// Batches in the order they were delivered.
    #[serde(default)]
    pub batches: Vec<Batch>,
}

/// The response to a successful call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Outcome {
    /// The response to an append. It has no offset if no acknowledgement was requested.
    Appended {
        /// Offset of the first record.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        offset: Option<u64>,
    },
    /// The response to a poll.
    Polled {
        /// The result for each partition in the response.
        partitions: Vec<Polled>,
    },
    /// The response to a request for a partition's offsets.
    Offsets {
        /// The first retained offset.
        log_start: u64,
        /// Next offset to assign.
        high_watermark: u64,
    },
    /// The response to a deletion of records.
    Deleted {
        /// The first retained offset.
        log_start: u64,
    },
    /// The response to a request for a producer id.
    Producer {
        /// Producer id.
        id: u64,
        /// Producer epoch.
        epoch: u16,
    },
    /// The response to the creation of a topic.
    Created {
        /// The topic's id.
        id: String,
    },
    /// The response to joining a group.
    Joined {
        /// The group's epoch.
        epoch: u64,
    },
    /// The response to an offset commit.
    Committed {
        /// The partitions whose commit was rejected.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        refused: Vec<Partition>,
    },
    /// The response to a request for committed offsets. Null means that no offset is committed.
    Positions {
        /// The committed offsets.
        offsets: Vec<(Partition, Option<u64>)>,
    },
    /// The response to a request to describe a group.
    Described {
        /// The group's epoch.
        epoch: u64,
        /// The owner of each partition. Null means that it has no owner.
        owners: Vec<(Partition, Option<String>)>,
        /// Records not yet committed, over all partitions.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lag: Option<u64>,
    },
    /// The response to any other call.
    Done {},
}

/// Whether a failed call may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// The call did not take effect.
    None,
    /// The call may have taken effect, or may still do so.
    Maybe,
}

/// The response to a failed call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Failure {
    /// Wire name of the error.
    pub code: String,
    /// Whether the call may have taken effect.
    pub effect: Effect,
    /// Log start named by the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_start: Option<u64>,
    /// High watermark named by the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub high_watermark: Option<u64>,
}

impl Failure {
    /// Creates an error without log bounds.
    #[must_use]
    pub fn new(code: &str, effect: Effect) -> Self {
        Self { code: code.to_owned(), effect, log_start: None, high_watermark: None }
    }
}

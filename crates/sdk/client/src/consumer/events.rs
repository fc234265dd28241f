//! The states and notifications that a consumer reports in addition to its messages.

use std::sync::Arc;
use std::time::Instant;

use crate::error::{Corrupt, OffsetOutOfRange};
use crate::reader::cursor::Undecodable;
use crate::record::TopicPartition;

/// The state of a consumer's group membership.
///
/// ```
/// use quipu_client::ConsumerState;
///
/// fn is_reading(state: &ConsumerState) -> bool {
///     matches!(state, ConsumerState::Stable { .. } | ConsumerState::Revoking)
/// }
/// # assert!(!is_reading(&ConsumerState::Joining));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerState {
    /// The coordinator has not accepted the member yet.
    Joining,
    /// The consumer is a member of the group.
    Stable {
        /// The membership's epoch: it grows when the assignment changes.
        epoch: u64,
    },
    /// The consumer is a member and is releasing revoked partitions.
    Revoking,
    /// The stream to the coordinator failed. Reading continues until the session timeout.
    Reconnecting {
        /// When the stream failed.
        since: Instant,
        /// The most recent error.
        why: Arc<str>,
    },
    /// The consumer is no longer a member and has dropped all its partitions. It rejoins the group;
    /// after a processing timeout it does so on the next call.
    Rejoining,
    /// The consumer is closed.
    Closed,
}

/// A change to the partitions of a consumer. The listener is called from the consumer's background
/// task, so it must return quickly and must not block.
///
/// ```
/// use quipu_client::Rebalance;
///
/// fn show(change: &Rebalance) -> String {
///     match change {
///         Rebalance::Assigned(partitions) => format!("{} more", partitions.len()),
///         Rebalance::Revoked(partitions) => format!("{} less", partitions.len()),
///         Rebalance::Lost(partitions) => format!("{} gone", partitions.len()),
///     }
/// }
/// # assert_eq!(show(&Rebalance::Lost(vec![])), "0 gone");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rebalance {
    /// The partitions are now assigned to this member.
    Assigned(Vec<TopicPartition>),
    /// The partitions are revoked, and are reassigned once their delivered messages are
    /// acknowledged or dropped. Messages that are acknowledged until then are committed.
    Revoked(Vec<TopicPartition>),
    /// The partitions were lost. Messages that were not committed are delivered again to their new
    /// owners.
    Lost(Vec<TopicPartition>),
}

/// Reports that the consumer could not read at a position and continued at another position,
/// according to its policy.
///
/// ```
/// use quipu_client::{ConsumerEvent, TopicPartition};
///
/// let event = ConsumerEvent::BelowStart {
///     partition: TopicPartition::new("fees", 0),
///     position: 3,
///     log_start: 10,
/// };
/// let ConsumerEvent::BelowStart { position, log_start, .. } = event else { unreachable!() };
/// assert_eq!(log_start - position, 7, "so many events were removed before they were read");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerEvent {
    /// Retention removed events before they were read.
    BelowStart {
        /// The partition.
        partition: TopicPartition,
        /// The offset that was to be read.
        position: u64,
        /// First kept offset.
        log_start: u64,
    },
    /// The position is beyond the end of the partition.
    AboveEnd {
        /// The partition.
        partition: TopicPartition,
        /// The offset that was to be read.
        position: u64,
        /// Next offset to be written.
        high_watermark: u64,
    },
    /// Events were skipped because no reader can decode them. A `quipu_worker::Worker` stores a
    /// dead letter that records their location.
    Undecodable {
        /// The partition.
        partition: TopicPartition,
        /// The offset of the first skipped event.
        offset: u64,
        /// The offset of the first event after them.
        next: u64,
        /// What is wrong.
        reason: Arc<str>,
    },
}

impl ConsumerEvent {
    pub(super) fn undecodable(undecodable: &Undecodable) -> Self {
        let Corrupt { topic, partition, offset, reason, .. } = &*undecodable.corrupt;
        Self::Undecodable {
            partition: TopicPartition::new(topic.clone(), *partition),
            offset: *offset,
            next: undecodable.next,
            reason: reason.as_str().into(),
        }
    }

    pub(super) fn out_of_range(reason: &OffsetOutOfRange) -> Self {
        let partition = TopicPartition::new(reason.topic.clone(), reason.partition);
        let position = reason.offset;
        if reason.is_below_start() {
            Self::BelowStart { partition, position, log_start: reason.log_start }
        } else {
            Self::AboveEnd { partition, position, high_watermark: reason.high_watermark }
        }
    }
}

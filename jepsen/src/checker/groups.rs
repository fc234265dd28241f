//! Checks for consumer groups: one owner per partition, durable committed offsets and at-least-once
//! delivery.

mod delivery;
mod healing;
mod kafka;
mod ownership;
mod positions;
mod statics;

pub(crate) use delivery::Delivery;
pub(crate) use healing::Healing;
pub(crate) use kafka::KafkaMembers;
pub(crate) use ownership::Ownership;
pub(crate) use positions::Positions;
pub(crate) use statics::Statics;

use crate::history::Partition;

/// A group and a partition it reads.
type GroupPartition = (String, Partition);

/// Formats a group and partition for messages.
fn shown(group: &str, partition: &Partition) -> String {
    format!("{group}: {partition}")
}

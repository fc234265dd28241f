//! The range assignor, which gives the members, in order, contiguous blocks of each topic.

use std::collections::BTreeMap;

use quipu_types::{PartitionId, PartitionIndex, TopicId};

use super::Target;
use crate::MemberId;
use crate::member::Member;

pub(super) fn assign(
    members: &BTreeMap<MemberId, Member>,
    topics: &BTreeMap<TopicId, u32>,
) -> Target {
    let mut sorted_members: Vec<&Member> = members.values().collect();
    sorted_members
        .sort_by(|one, other| (one.sort_key(), one.id()).cmp(&(other.sort_key(), other.id())));

    let mut target = Target::new();
    for (topic, subscribers) in super::subscribers(sorted_members.iter().copied(), topics) {
        let partition_count = topics[&topic];
        let Ok(subscriber_count) = u32::try_from(subscribers.len()) else { continue };
        let partitions_each = partition_count / subscriber_count;
        let remainder = partition_count % subscriber_count;

        let mut start = 0;
        for (rank, subscriber) in (0..).zip(subscribers) {
            let end = if rank < remainder {
                start + partitions_each + 1
            } else {
                start + partitions_each
            };
            for index in start..end {
                let partition = PartitionId::new(topic, PartitionIndex::new(index));
                target.insert(partition, sorted_members[subscriber].id().clone());
            }
            start = end;
        }
    }
    target
}

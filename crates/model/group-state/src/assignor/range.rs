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
    let mut order: Vec<&Member> = members.values().collect();
    order.sort_by(|one, other| (one.sort_key(), one.id()).cmp(&(other.sort_key(), other.id())));

    let mut target = Target::new();
    for (topic, readers) in super::readers(order.iter().copied(), topics) {
        let count = topics[&topic];
        let Ok(shares) = u32::try_from(readers.len()) else { continue };
        let share = count / shares;
        let rest = count % shares;

        let mut next = 0;
        for (place, reader) in (0..).zip(readers) {
            let end = next + share + u32::from(place < rest);
            for index in next..end {
                let partition = PartitionId::new(topic, PartitionIndex::new(index));
                target.insert(partition, order[reader].id().clone());
            }
            next = end;
        }
    }
    target
}

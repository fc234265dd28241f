//! Partition assignment strategies. They are pure functions of the members, the topics and the
//! previous assignment.

mod range;
mod uniform;

use std::collections::BTreeMap;

use quipu_types::{PartitionId, TopicId};

use crate::MemberId;
use crate::command::Assignor;
use crate::member::Member;

/// The target assignment: the member that should read each partition.
pub(crate) type Target = BTreeMap<PartitionId, MemberId>;

/// Computes the target assignment. Every partition of a topic with subscribers is assigned to
/// exactly one of its subscribers.
pub(crate) fn assign(
    assignor: Assignor,
    members: &BTreeMap<MemberId, Member>,
    topics: &BTreeMap<TopicId, u32>,
    previous: &Target,
) -> Target {
    let target = match assignor {
        Assignor::Uniform => uniform::assign(members, topics, previous),
        Assignor::Range => range::assign(members, topics),
    };
    debug_assert_eq!(
        target.len() as u64,
        subscribers(members.values(), topics)
            .keys()
            .map(|topic| u64::from(topics[topic]))
            .sum::<u64>(),
        "every partition with a subscriber is assigned"
    );
    target
}

/// The subscribers of each existing topic, as ascending indexes into `members`.
fn subscribers<'a>(
    members: impl Iterator<Item = &'a Member>,
    topics: &BTreeMap<TopicId, u32>,
) -> BTreeMap<TopicId, Vec<usize>> {
    let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for (member_index, member) in members.enumerate() {
        for topic in member.resolved().iter().filter(|topic| topics.contains_key(*topic)) {
            let topic_subscribers = subscribers.entry(*topic).or_default();
            if topic_subscribers.last() != Some(&member_index) {
                topic_subscribers.push(member_index);
            }
        }
    }
    subscribers
}

/// The assignor that most members request. Ties go to the first in declaration order.
pub(crate) fn chosen<'a>(members: impl Iterator<Item = &'a Member>) -> Assignor {
    let mut votes: BTreeMap<Assignor, usize> = BTreeMap::new();
    for member in members {
        *votes.entry(member.assignor).or_default() += 1;
    }
    // `max_by_key` returns the last of equal elements, hence the reversal.
    let best = votes.into_iter().rev().max_by_key(|(_, count)| *count);
    best.map_or_else(Assignor::default, |(assignor, _)| assignor)
}

#[cfg(test)]
mod tests;

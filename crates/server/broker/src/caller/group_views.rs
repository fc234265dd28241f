//! Removes the topics that a caller may not see from the descriptions of groups.

use quipu_access::Action;
use quipu_groups::DescribedGroup;
use quipu_groups::classic::{Description, consumer};
use quipu_types::{PartitionId, TopicName};

use super::Rights;

impl Rights<'_> {
    fn sees_topic(&self, topic: &TopicName) -> bool {
        self.allow(Action::Describe, topic.as_str())
    }

    /// A deleted topic has no name, so its positions reveal nothing.
    fn sees_partition(&self, partition: PartitionId) -> bool {
        self.name_of(partition.topic).is_none_or(|name| self.allow(Action::Describe, name))
    }

    pub(super) fn visible_group(&self, mut group: DescribedGroup) -> DescribedGroup {
        let listed = |group: &DescribedGroup| {
            group.partitions.len() + group.members.iter().map(|it| it.topics.len()).sum::<usize>()
        };
        let before = listed(&group);
        group.partitions.retain(|it| it.topic.as_ref().is_none_or(|name| self.sees_topic(name)));
        for member in &mut group.members {
            member.topics.retain(|topic| self.sees_topic(topic));
            member.assigned.retain(|partition| self.sees_partition(*partition));
            member.revoking.retain(|partition| self.sees_partition(*partition));
        }

        if listed(&group) < before {
            // These texts may name a topic that was removed.
            group.last_change.clear();
            for member in &mut group.members {
                member.patterns.clear();
            }
        }
        group
    }

    /// The subscription and the assignment of a member are encoded again only if they name a hidden
    /// topic, because that drops their user data. Those of other protocols cannot be decoded.
    pub(super) fn visible_classic_group(&self, mut group: Description) -> Description {
        if group.protocol_type != consumer::PROTOCOL_TYPE || !self.is_enforced() {
            return group;
        }
        for member in &mut group.members {
            let mut topics = consumer::subscribed_topics(&member.metadata).unwrap_or_default();
            let mut owned = consumer::assigned_partitions(&member.assignment).unwrap_or_default();
            if !topics.iter().chain(owned.keys()).all(|topic| self.sees_topic(topic)) {
                topics.retain(|topic| self.sees_topic(topic));
                owned.retain(|topic, _| self.sees_topic(topic));
                member.metadata = consumer::subscription(&topics);
                member.assignment = consumer::assignment(&owned);
            }
        }
        group
    }
}

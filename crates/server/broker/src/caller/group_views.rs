//! Removes the topics that a caller may not see from the descriptions of groups.

use quipu_access::Action;
use quipu_groups::DescribedGroup;
use quipu_groups::classic::{Description, consumer};
use quipu_types::{PartitionId, TopicName};

use super::Rights;

impl Rights<'_> {
    fn may_see_topic(&self, topic: &TopicName) -> bool {
        self.allows(Action::Describe, topic.as_str())
    }

    /// Whether the caller has `describe` on the partition's topic. A partition of a deleted topic
    /// is visible, because it has no name that it could reveal.
    fn may_see_partition(&self, partition: PartitionId) -> bool {
        self.name_of(partition.topic).is_none_or(|name| self.allows(Action::Describe, name))
    }

    pub(super) fn visible_group(&self, mut group: DescribedGroup) -> DescribedGroup {
        let mentions_before = count_topic_mentions(&group);
        group.partitions.retain(|partition| {
            partition.topic.as_ref().is_none_or(|name| self.may_see_topic(name))
        });
        for member in &mut group.members {
            member.topics.retain(|topic| self.may_see_topic(topic));
            member.assigned.retain(|partition| self.may_see_partition(*partition));
            member.revoking.retain(|partition| self.may_see_partition(*partition));
        }

        if count_topic_mentions(&group) < mentions_before {
            // The reason for the last change and the members' patterns may contain the name of a
            // topic that was hidden above.
            group.last_change.clear();
            for member in &mut group.members {
                member.patterns.clear();
            }
        }
        group
    }

    /// Removes the topics that the caller may not see from each member's subscription and
    /// assignment. Encoding them again drops their user data, so that is done only if they name a
    /// hidden topic. Bytes that are not valid in Kafka's consumer protocol are not searched for
    /// names.
    pub(super) fn visible_classic_group(&self, mut group: Description) -> Description {
        if group.protocol_type != consumer::PROTOCOL_TYPE || !self.is_enforced() {
            return group;
        }
        for member in &mut group.members {
            let mut topics = consumer::subscribed_topics(&member.metadata).unwrap_or_default();
            let mut assigned =
                consumer::assigned_partitions(&member.assignment).unwrap_or_default();
            if !topics.iter().chain(assigned.keys()).all(|topic| self.may_see_topic(topic)) {
                topics.retain(|topic| self.may_see_topic(topic));
                assigned.retain(|topic, _| self.may_see_topic(topic));
                member.metadata = consumer::subscription(&topics);
                member.assignment = consumer::assignment(&assigned);
            }
        }
        group
    }
}

fn count_topic_mentions(group: &DescribedGroup) -> usize {
    let subscribed: usize = group.members.iter().map(|member| member.topics.len()).sum();
    group.partitions.len() + subscribed
}

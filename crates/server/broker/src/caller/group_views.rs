//! Removes the topics that a caller may not see from the descriptions of groups.

use bytes::Bytes;
use quipu_access::Action;
use quipu_groups::DescribedGroup;
use quipu_groups::classic::{Description, consumer};
use quipu_groups::heartbeat::KafkaGroup;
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

    pub(super) fn visible_kafka_group(&self, mut group: KafkaGroup) -> KafkaGroup {
        let mut has_hidden = false;
        let mut keep = |is_visible: bool| {
            has_hidden |= !is_visible;
            is_visible
        };
        for member in &mut group.members {
            member.topics.retain(|topic| keep(self.may_see_topic(topic)));
            member.assigned.retain(|partition| keep(self.may_see_partition(*partition)));
            member.target.retain(|partition| keep(self.may_see_partition(*partition)));
        }

        if has_hidden {
            for member in &mut group.members {
                member.regex = None;
            }
        }
        group
    }

    /// Removes the topics that the caller may not see from each member's subscription and
    /// assignment.
    pub(super) fn visible_classic_group(&self, mut group: Description) -> Description {
        if group.protocol_type != consumer::PROTOCOL_TYPE || !self.is_enforced() {
            return group;
        }
        for member in &mut group.members {
            hide_topics(&mut member.metadata, &mut member.assignment, |it| self.may_see_topic(it));
        }
        group
    }
}

/// Bytes that are not valid in Kafka's consumer protocol may name any topic, so they are removed.
/// Encoding the others again drops their user data, so that is done only if something is hidden.
fn hide_topics(
    subscription: &mut Bytes,
    assignment: &mut Bytes,
    may_see: impl Fn(&TopicName) -> bool,
) {
    let topics = consumer::subscribed_topics(subscription);
    let assigned = consumer::assigned_partitions(assignment);
    let is_subscription_visible = match &topics {
        Some(topics) => topics.iter().all(&may_see),
        None => subscription.is_empty(),
    };
    let is_assignment_visible = match &assigned {
        Some(assigned) => assigned.keys().all(&may_see),
        None => assignment.is_empty(),
    };
    if is_subscription_visible && is_assignment_visible {
        return;
    }

    subscription.clear();
    if let Some(mut topics) = topics {
        topics.retain(&may_see);
        *subscription = consumer::subscription(&topics);
    }

    assignment.clear();
    if let Some(mut assigned) = assigned {
        assigned.retain(|topic, _| may_see(topic));
        *assignment = consumer::assignment(&assigned);
    }
}

fn count_topic_mentions(group: &DescribedGroup) -> usize {
    let subscribed: usize = group.members.iter().map(|member| member.topics.len()).sum();
    group.partitions.len() + subscribed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visible(mut subscription: Bytes, mut assignment: Bytes) -> [Bytes; 2] {
        hide_topics(&mut subscription, &mut assignment, |topic| topic.as_str() == "fees");
        [subscription, assignment]
    }

    #[test]
    fn undecodable_bytes_are_removed() {
        let truncated = Bytes::from_static(b"\0\0\0\0\0\x02\0\x06secret");
        assert_eq!(visible(truncated.clone(), Bytes::new()), [Bytes::new(), Bytes::new()]);
        assert_eq!(visible(Bytes::new(), truncated), [Bytes::new(), Bytes::new()]);
    }

    #[test]
    fn an_empty_assignment_stays_empty() {
        let with_user_data = Bytes::from_static(b"\0\0\0\0\0\x01\0\x04fees\0\0\0\x01x");
        assert_eq!(visible(with_user_data.clone(), Bytes::new()), [with_user_data, Bytes::new()]);

        let topics = ["fees", "secret"].map(|name| TopicName::new(name).unwrap());
        let filtered = visible(consumer::subscription(&topics), Bytes::new());
        assert_eq!(filtered, [consumer::subscription(&topics[..1]), Bytes::new()]);
    }
}

//! Deletes single positions of a group of either kind.

use std::collections::{BTreeMap, BTreeSet};

use quipu_group_state::{Command, Refusal};
use quipu_runtime::Deadline;
use quipu_types::{PartitionId, TopicId, dead_letters};

use super::{Leadership, check_empty};
use crate::command::{decode_outcome, encode_in_term};
use crate::{Coordinator, GroupError};

impl Coordinator {
    /// Deletes the positions in partitions whose topic no member subscribes to. Returns one result
    /// per partition, in order. Dropping the future does not cancel the operation.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`, or `GROUP_NOT_EMPTY` if the group has members that are not consumers.
    pub async fn delete_offsets(
        &self,
        group: &str,
        partitions: &[PartitionId],
        deadline: Deadline,
    ) -> Result<Vec<Result<(), GroupError>>, GroupError> {
        if group == dead_letters::GROUP {
            return Err(GroupError::Reserved { group: dead_letters::GROUP });
        }
        let (name, shard) = self.coordinated_with_quorum(group)?;
        let known = self.node.image_with_partitions(partitions.iter().copied(), deadline).await;

        self.wait_for_members(&shard, &name, deadline).await?;
        let native_topics: BTreeSet<TopicId> = shard.groups().read(|groups| {
            groups
                .group(&name)
                .into_iter()
                .flat_map(|native| native.topics().keys().copied())
                .collect()
        });

        let leadership = Leadership::of(&shard);
        let (results, has_members, proposal) =
            self.classic.update((leadership, &name), |group| {
                let subscribed = group.subscribed_topics();
                if subscribed.is_none() {
                    // The members are not consumers, so they may be using any position.
                    check_empty(&name, group)?;
                }
                let classic_topics = subscribed.unwrap_or_default();

                let mut deleted = BTreeMap::<_, BTreeSet<_>>::new();
                let mut results = Vec::with_capacity(partitions.len());
                for id in partitions {
                    if let Err(error) = known.route(id.topic, id.index) {
                        results.push(Err(GroupError::from(error)));
                    } else if let Some(topic) = known.image.topic_by_id(&id.topic)
                        && (native_topics.contains(&id.topic)
                            || classic_topics.contains(&topic.name))
                    {
                        results.push(Err(GroupError::Subscribed { topic: topic.name.clone() }));
                    } else {
                        deleted.entry(id.topic).or_default().insert(id.index.get());
                        results.push(Ok(()));
                    }
                }

                let command = Command::DeleteOffsets { group: name.clone(), partitions: deleted };
                let encoded = encode_in_term(leadership.term, command)?;
                let proposal = shard.change_groups(encoded, deadline);
                Ok((results, group.member_count() > 0, proposal))
            })?;

        match decode_outcome(&proposal.await?) {
            // A classic group has no positions before its first offset commit.
            Err(GroupError::Refused(Refusal::UnknownGroup { .. })) if has_members => Ok(results),
            outcome => outcome.map(|_| results),
        }
    }
}

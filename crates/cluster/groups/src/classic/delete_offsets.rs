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
        let native: BTreeSet<TopicId> = shard.groups().read(|groups| {
            groups.group(&name).into_iter().flat_map(|it| it.topics().keys().copied()).collect()
        });

        let leadership = Leadership::of(&shard);
        let (results, has_members, proposed) =
            self.classic.update((leadership, &name), |group| {
                let classic = group.subscribed_topics();
                if classic.is_none() {
                    check_empty(&name, group)?;
                }
                let classic = classic.unwrap_or_default();

                let mut deleted = BTreeMap::<_, BTreeSet<_>>::new();
                let check = |id: &PartitionId| {
                    known.route(id.topic, id.index)?;
                    if let Some(topic) = known.image.topic_by_id(&id.topic)
                        && (native.contains(&id.topic) || classic.contains(&topic.name))
                    {
                        return Err(GroupError::Subscribed { topic: topic.name.clone() });
                    }
                    deleted.entry(id.topic).or_default().insert(id.index.get());
                    Ok(())
                };
                let results: Vec<_> = partitions.iter().map(check).collect();

                let command = Command::DeleteOffsets { group: name.clone(), partitions: deleted };
                let command = encode_in_term(leadership.term, command)?;
                let proposed = shard.change_groups(command, deadline);
                Ok((results, group.member_count() > 0, proposed))
            })?;

        match decode_outcome(&proposed.await?) {
            // A classic group has no positions before its first offset commit.
            Err(GroupError::Refused(Refusal::UnknownGroup { .. })) if has_members => Ok(results),
            outcome => outcome.map(|_| results),
        }
    }
}

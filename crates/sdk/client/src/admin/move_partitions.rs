//! Moving partitions of a topic to other shards.

use std::collections::BTreeMap;

use quipu_proto::v1;
use quipu_types::ShardId;

use super::{Admin, TopicDescription, require_description};
use crate::Result;

impl Admin {
    /// Starts moving partitions of `topic`, given by index, to other shards with the same number of
    /// replicas. Returns the updated topic. The partitions stay available for writes and reads
    /// during the move, except for a brief pause at the end, during which clients wait.
    ///
    /// Moving a partition to its current shard cancels its move.
    ///
    /// ```no_run
    /// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
    /// use quipu_client::ShardId;
    ///
    /// let to = [(0, ShardId::new(5))].into();
    /// let topic = client.admin().move_partitions("fees", &to).await?;
    /// assert_eq!(topic.partitions[0].moving_to, Some(5));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `UNKNOWN_SHARD`; `INVALID_PLACEMENT` for a shard with
    /// another number of replicas.
    pub async fn move_partitions(
        &self,
        topic: &str,
        to: &BTreeMap<u32, ShardId>,
    ) -> Result<TopicDescription> {
        let to_shards = to.iter().map(|(index, shard)| (*index, shard.get())).collect();
        let request = v1::MovePartitionsRequest { to_shards, ..<_>::default() };
        self.send_move(format!("move partitions of topic {topic:?}"), topic, request).await
    }

    /// Changes the number of replicas of `topic`: its partitions start moving to shards with that
    /// many replicas. Returns the updated topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `INVALID_REPLICATION` for more replicas than there are nodes;
    /// `INVALID_CONFIG` for fewer replicas than the topic's min-insync.
    pub async fn set_replication(&self, topic: &str, replicas: u32) -> Result<TopicDescription> {
        let request = v1::MovePartitionsRequest { replication: Some(replicas), ..<_>::default() };
        self.send_move(format!("set the replication of topic {topic:?}"), topic, request).await
    }

    /// What [`Self::set_replication`] would do, as far as the responding node knows.
    ///
    /// # Errors
    /// As [`Self::set_replication`].
    pub async fn preview_set_replication(
        &self,
        topic: &str,
        replicas: u32,
    ) -> Result<TopicDescription> {
        let replication = Some(replicas);
        let request =
            v1::MovePartitionsRequest { replication, validate_only: true, ..<_>::default() };
        self.send_move(format!("preview the replication of topic {topic:?}"), topic, request).await
    }

    async fn send_move(
        &self,
        action: String,
        topic: &str,
        request: v1::MovePartitionsRequest,
    ) -> Result<TopicDescription> {
        let request = v1::MovePartitionsRequest { name: topic.to_owned(), ..request };
        let response = self.shared.call(action, request).await?;
        Ok(TopicDescription::from_proto(require_description(response.topic)?))
    }
}

//! Creates and deletes topics, seals segments, trims logs and moves partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_metadata::erasures::ErasureChange;
use quipu_metadata::placement::Rule;
use quipu_metadata::{Command, NewTopic};
use quipu_runtime::Rng;
use quipu_shard::PartitionControl;
use quipu_types::{PartitionId, ShardId};

use super::env::ArchiveSimEnv;
use super::plan::{REPLICATION, SCRATCH, Topic, all_partitions};
use super::route::{Target, deadline, take_any};
use crate::commands::{one_in, pick};
use crate::l1::host::Host;

/// Maximum pause between two operations.
const PAUSE_MS: u64 = 250;

/// Its errors are failed requests, which may have taken effect.
pub(super) struct Operator {
    pub(super) env: ArchiveSimEnv,
    pub(super) hosts: Arc<Vec<Host>>,
    pub(super) rng: Rng,
}

impl Operator {
    /// Never ends.
    pub(super) async fn work(mut self) {
        loop {
            self.pause().await;

            let partition = pick(&mut self.rng, &all_partitions());
            let result = match self.rng.below(100) {
                // No segment reaches the lowest `segment-bytes`.
                0..75 => self.control(PartitionControl::Cut { partition }).await,
                75..89 => self.trim(partition).await,
                89..99 => self.move_partition(partition).await,
                _ => self.delete_topic(SCRATCH).await,
            };
            if let Err(error) = result {
                self.env.context.note(format_args!("an operation has failed: {error}"));
            }
        }
    }

    async fn pause(&mut self) {
        tokio::time::sleep(Duration::from_millis(1 + self.rng.below(PAUSE_MS))).await;
    }

    pub(super) async fn create_topic(&mut self, topic: Topic) -> Result<(), String> {
        let topic = NewTopic {
            name: topic.name(),
            id: topic.id,
            partitions: topic.partition_count,
            replication: Some(REPLICATION),
            config: self.env.plan.topic_settings(),
            requested_by: None,
        };
        let rule = Rule::LeastLoaded;
        self.propose(Command::CreateTopic { topic, rule, down: <_>::default(), name_rule: None })
            .await
    }

    /// Succeeds if the topic is deleted already.
    pub(super) async fn delete_topic(&mut self, topic: Topic) -> Result<(), String> {
        if !self.env.bucket.is_of_copy {
            self.env.checker().allow_deletion(topic);
        }
        let result = self.propose(Command::DeleteTopic { name: topic.name(), id: None }).await;

        let lacks_topic = |host: &Host| {
            let archiving = host.process().and_then(|process| process.archiving());
            archiving.is_some_and(|it| it.node.image().topic_by_id(&topic.id).is_none())
        };
        if self.hosts.iter().all(lacks_topic) { Ok(()) } else { result }
    }

    /// Usually deletes only a few records, and sometimes overtakes the uploads.
    async fn trim(&mut self, partition: PartitionId) -> Result<(), String> {
        let start = self.env.checker().log(partition).start;
        let end = self.env.checker().log(partition).end;
        let count = if one_in(&mut self.rng, 10) { end.get() } else { 1 + self.rng.below(12) };
        let to = start.plus(count).min(end);

        self.env.checker().allow_trim(partition, to);
        self.control(PartitionControl::Trim { partition, to }).await?;

        // This makes the leader rewrite the object that has the log start.
        let trimmed = ErasureChange::Trimmed { partition, before: to };
        self.propose(Command::ChangeErasure(trimmed)).await
    }

    /// Moves a partition to the other shard. A move back soon afterwards may cancel that.
    async fn move_partition(&mut self, partition: PartitionId) -> Result<(), String> {
        let from = self.leader(partition)?.shard.id();
        let move_to = |shard| Command::MovePartitions {
            topic: partition.topic,
            to: BTreeMap::from([(partition.index, shard)]),
        };

        let other = ShardId::new(from.get() % self.env.plan.cluster.storage.shards + 1);
        self.propose(move_to(other)).await?;
        if one_in(&mut self.rng, 3) {
            self.pause().await;
            self.propose(move_to(from)).await?;
        }
        Ok(())
    }

    pub(super) async fn control(&mut self, command: PartitionControl) -> Result<(), String> {
        let leader = self.leader(command.partition())?;
        let request = Box::pin(leader.shard.control_as_leader(command, deadline(&leader.node)));

        let result = leader.response(request).await.ok_or("the replica has ended")?;
        result.map(drop).map_err(|error| error.to_string())
    }

    fn leader(&mut self, partition: PartitionId) -> Result<Target, String> {
        let leader = Target::leader(&self.hosts, partition, &mut self.rng);
        leader.ok_or_else(|| format!("partition {partition} has no leader"))
    }

    async fn propose(&mut self, command: Command) -> Result<(), String> {
        let processes: Vec<_> = self.hosts.iter().filter_map(Host::process).collect();
        let process = take_any(&mut self.rng, processes).ok_or("all nodes are down")?;
        let node = process.archiving().ok_or("the node is starting")?.node;

        self.env.context.note(format_args!("node {} proposes {command:?}", node.id));
        let request = Box::pin(node.metadata.propose(command, deadline(&node)));
        let result = process.life().unless_over(request).await.ok_or("the node has crashed")?;
        result.map(drop).map_err(|error| error.to_string())
    }
}

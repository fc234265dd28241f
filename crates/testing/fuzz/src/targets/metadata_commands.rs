//! Commands of the metadata group, decoded and applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quipu_access::{Change, Principal};
use quipu_consensus::{AppliedState, Payload, SnapshotCursor, SnapshotSource, StateMachine};
use quipu_kv::{SimTables, Store};
use quipu_metadata::placement::Rule;
use quipu_metadata::{
    Command, ConfigKey, Founder, Image, Images, MetadataStateMachine, NewTopic, NodeRegistration,
    Setting,
};
use quipu_types::{
    ClusterId, DirectoryId, FormatLevel, Incarnation, LevelRange, MoveId, NodeId, PartitionIndex,
    ShardId, StartHistory, StartId, TopicName,
};

use crate::{Seed, Verdict, samples};

/// Maximum number of commands per input.
const COMMANDS_MAX: usize = 16;
/// Limits on shards per node and on partitions in this target. The limits in the configuration and
/// the state machine are much higher.
const SHARDS_MAX: u32 = 4;
const PARTITIONS_MAX: u32 = 200;

/// The input is commands, one per line. They are applied to an unformed cluster and to a cluster of
/// three nodes.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let mut fresh = Replica::fresh();
    fresh.run(input);
    fresh.finish();
    let mut formed = Replica::formed();
    let before = formed.applied;
    formed.run(input);
    formed.finish();
    Verdict::when(formed.applied > before)
}

/// A replica of the metadata group on in-memory tables.
pub(super) struct Replica {
    tables: SimTables,
    machine: MetadataStateMachine,
    images: Images,
    pub(super) applied: u64,
}

impl Replica {
    pub(super) fn fresh() -> Self {
        let tables = SimTables::new(Arc::new(|_| Ok(())));
        Self::on(tables).expect("empty tables open")
    }

    /// A cluster of three nodes with shards.
    pub(super) fn formed() -> Self {
        let mut replica = Self::fresh();
        forming().iter().for_each(|command| replica.apply(command));
        replica
    }

    /// Opens a replica from the contents of the tables.
    pub(super) fn on(tables: SimTables) -> Option<Self> {
        let store = Store::simulated(&tables).expect("the tables have no faults");
        let (machine, images) = MetadataStateMachine::open(store).ok()?;
        let applied = machine.applied_state().applied.map_or(0, |id| id.index.get());
        Some(Self { tables, machine, images, applied: applied.min(1 << 40) })
    }

    pub(super) fn image(&self) -> Arc<Image> {
        self.images.image()
    }

    /// Whether the numbers of shards and nodes are within the limits of this target.
    pub(super) fn is_within_limits(&self) -> bool {
        self.image().shards_per_node <= SHARDS_MAX && self.image().nodes.len() <= 100
    }

    /// Applies the lines that are valid commands.
    pub(super) fn run(&mut self, lines: &[u8]) {
        for line in lines.split(|byte| *byte == b'\n').take(COMMANDS_MAX) {
            match Command::decode(line) {
                Ok(command) => {
                    assert_eq!(
                        Command::decode(&command.encode()).expect("the command was just encoded"),
                        command
                    );
                    if is_within_limits(&command) {
                        self.apply(&command);
                    }
                }
                Err(refused) => assert!(!refused.to_string().is_empty()),
            }
        }
    }

    pub(super) fn apply(&mut self, command: &Command) {
        self.applied += 1;
        let id = samples::entry(1, self.applied);
        let applied = self.machine.apply(id, Payload::Command(command.encode()));
        assert!(!applied.expect("a command that decodes can be applied").0.is_empty());
        self.machine.end_of_round();
        self.check_image();
    }

    /// Checks that every partition is in the shard that its topic lists.
    fn check_image(&self) {
        let image = self.image();
        let listed: usize = image.topics.values().map(|topic| topic.partitions.len()).sum();
        assert_eq!(listed, image.partitions_total());
        for topic in image.topics.values() {
            assert!(image.topic_by_id(&topic.id).is_some_and(|known| known == topic));
            for (partition, shard) in topic.placed() {
                assert_eq!(image.shard_of(partition), Some(shard));
            }
        }
    }

    pub(super) fn snapshot(&mut self) -> Arc<dyn SnapshotSource> {
        self.machine.snapshot().expect("the snapshot is in memory")
    }

    /// Checks that rows and snapshots capture the complete state.
    pub(super) fn finish(&mut self) {
        let applied = Some(samples::entry(1, self.applied));
        let state = AppliedState { applied, membership: Bytes::from_static(b"members") };
        self.machine.checkpoint(state.clone()).expect("the tables have no faults");
        let again = Self::on(self.tables.clone()).expect("the stored rows can be read");
        assert_eq!(again.image(), self.image());
        assert_eq!(again.machine.applied_state(), state);
        let source = self.snapshot();
        let mut other = Self::fresh();
        let mut receiver =
            other.machine.receiver(source.manifest()).expect("the manifest is valid");
        let (have, mut cursor) = (receiver.have(), SnapshotCursor::default());
        while let Some(chunk) = source.chunk(&have, &mut cursor).expect("the snapshot is in memory")
        {
            receiver.write(chunk).expect("the chunk is valid");
        }
        receiver.finish().expect("all chunks were written");
        other.machine.install(state, receiver).expect("the snapshot is valid");
        assert_eq!(other.image(), self.image());
    }
}

fn is_within_limits(command: &Command) -> bool {
    match command {
        Command::FormCluster { shards_per_node, .. } => *shards_per_node <= SHARDS_MAX,
        Command::CreateTopic { topic, .. } => {
            topic.partitions <= PARTITIONS_MAX || topic.partitions > 10_000
        }
        Command::AddPartitions { total, .. } => *total <= PARTITIONS_MAX || *total > 10_000,
        Command::RegisterNode(_)
        | Command::CreateShards { .. }
        | Command::DeleteTopic { .. }
        | Command::AlterTopic { .. }
        | Command::ApproveTopic { .. }
        | Command::ChangeQueue { .. }
        | Command::Restore(_)
        | Command::SetPolicy(_)
        | Command::DeletePolicy { .. }
        | Command::SetNodeState { .. }
        | Command::DrainNode { .. }
        | Command::Shrink { .. }
        | Command::Scale { .. }
        | Command::RemoveNode { .. }
        | Command::RemoveShard { .. }
        | Command::RebuildNode(_)
        | Command::ChangeAccess(_)
        | Command::ChangeSchemas(_)
        | Command::ChangeNames(_)
        | Command::ExpelNode { .. }
        | Command::JoinNode { .. }
        | Command::AdvertiseKafka { .. }
        | Command::Announce { .. }
        | Command::ChangeErasure(_)
        | Command::ChangeArchive(_)
        | Command::RecordAuditHead(_)
        | Command::RecordBackup { .. }
        | Command::MoveReplicas(_)
        | Command::SettleShard { .. }
        | Command::PlanMoves(_)
        | Command::SetLeaderRacks(_)
        | Command::MovePartitions { .. }
        | Command::FinishPartitionMove { .. }
        | Command::SetReplication { .. }
        | Command::FinalizeLevel { .. } => true,
    }
}

fn directory(node: u8) -> DirectoryId {
    DirectoryId::from_bytes([node; 16])
}

fn register(node: u8) -> Command {
    Command::RegisterNode(NodeRegistration {
        node: NodeId::new(node.into()),
        directory: directory(node),
        incarnation: Incarnation::new(1),
        starts: StartHistory::first(StartId::from_bytes([node; 16])),
        address_client: format!("host-{node}:9192"),
        address_peer: format!("host-{node}:9292"),
        rack: format!("rack-{}", node % 2),
        version: "0.1.0".to_owned(),
        levels: LevelRange::default(),
        has_archive: false,
    })
}

/// The commands that form a new cluster.
pub(super) fn forming() -> Vec<Command> {
    let founder = |node: u8| Founder { node: NodeId::new(node.into()), directory: directory(node) };
    let founders = [1, 2, 3].map(founder).to_vec();
    let cluster = ClusterId::from_bytes([9; 16]);
    let mut commands = vec![Command::FormCluster {
        cluster,
        founders,
        shards_per_node: 2,
        level: FormatLevel::FIRST,
    }];
    commands.extend([1, 2, 3].map(register));
    commands.push(Command::CreateShards { replication_factor: 3, rule: Rule::LeastLoaded });
    commands
}

/// Later commands, for a cluster that has shards.
pub(super) fn later() -> Vec<Command> {
    let name = TopicName::new("fees").expect("valid");
    let (topic, rule) = (samples::topic(), Rule::LeastLoaded);
    let setting = |key, value| Setting::parse(key, value).expect("valid");
    let new = NewTopic {
        name: name.clone(),
        id: topic,
        partitions: 5,
        replication: Some(3),
        config: vec![setting("retention-time", "90d"), setting("max-batch-bytes", "2MiB")],
        requested_by: None,
    };
    let set = vec![setting("segment-bytes", "64MiB"), setting("min-acks", "quorum")];
    let (index, shard) = (PartitionIndex::new, ShardId::new);
    vec![
        Command::CreateTopic { topic: new, rule, name_rule: None, down: BTreeSet::new() },
        Command::AlterTopic { name: name.clone(), set, reset: vec![ConfigKey::RetentionTime] },
        Command::AddPartitions { topic, total: 9, rule, down: BTreeSet::new() },
        register(4),
        Command::CreateShards { replication_factor: 1, rule },
        Command::MovePartitions { topic, to: BTreeMap::from([(index(0), shard(2))]) },
        Command::FinishPartitionMove { topic, partition: index(0), by: MoveId::new(11) },
        Command::SetReplication { topic, replication: 1, rule, down: BTreeSet::new() },
        Command::FinalizeLevel { level: FormatLevel::FIRST },
        Command::DeleteTopic { name, id: Some(topic) },
    ]
}

fn access() -> Vec<Command> {
    let user = Principal::user("fees").expect("valid");
    let changes = vec![Change::SetUser(user.clone(), [].into()), Change::SetDisabled(user, true)];
    vec![Command::ChangeAccess(changes), Command::ExpelNode { node: NodeId::new(3) }]
}

pub(super) fn lines(commands: &[Command]) -> Vec<u8> {
    let lines: Vec<Bytes> = commands.iter().map(Command::encode).collect();
    lines.join(&b'\n')
}

pub(crate) fn seeds() -> Vec<Seed> {
    let life = [forming(), later()].concat();
    vec![
        ("ok-forming", lines(&forming())),
        ("ok-topic", lines(&later()[..3])),
        ("ok-later", lines(&later())),
        ("ok-life", lines(&life)),
        ("ok-access", lines(&access())),
    ]
}

//! Batches for partitions that are unknown to this node.

use std::future::{pending, ready};

use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_archive::{Archiver, ArchiverEnv};
use quipu_consensus::{AddressBook, Config, Consensus, PeerIdentity};
use quipu_groups::Coordinator;
use quipu_hosting::{Hosting, HostingEnv, OpenShard};
use quipu_metadata::sim::without_controller;
use quipu_node::{Node, NodeEnv};
use quipu_runtime::{Clock, Fatal, Rng, TaskGroup};
use quipu_shard::{LocalReplicasError, OpenError, Shard, Shards};
use quipu_types::record::{BatchBuilder, Record};
use quipu_types::{ClusterId, DirectoryId, Incarnation, NodeId, ReplicaId, StartHistory};

use super::*;

/// A stub for a node that has no peers and no shards.
struct Nothing;

impl AddressBook for Nothing {
    fn addresses(&self, _: NodeId) -> Vec<String> {
        Vec::new()
    }
}

impl OpenShard for Nothing {
    fn open(&self, _: ShardId, _: ReplicaId) -> BoxFuture<'static, Result<Shard, OpenError>> {
        pending().boxed()
    }

    fn evict(
        &self,
        _: ShardId,
        _: Vec<(PartitionId, Option<MoveId>)>,
    ) -> BoxFuture<'static, Result<(), LocalReplicasError>> {
        pending().boxed()
    }

    fn residents(
        &self,
    ) -> BoxFuture<'static, Result<Vec<(ShardId, ReplicaId)>, LocalReplicasError>> {
        ready(Ok(Vec::new())).boxed()
    }
}

pub(crate) fn broker() -> Broker {
    let (node, clock) = (NodeId::new(1), Clock::system());
    let tasks = TaskGroup::root("test", Fatal::new().0);
    let identity = PeerIdentity {
        cluster: ClusterId::from_bytes([1; 16]),
        node,
        directory: DirectoryId::from_bytes([1; 16]),
        incarnation: Incarnation::new(1),
        starts: StartHistory::default(),
        address: String::new(),
    };
    let consensus =
        Consensus::new(Config::default(), identity, Arc::new(Nothing), clock.clone(), &tasks);
    let node = Node::new(NodeEnv {
        id: node,
        metadata: without_controller(Image::default(), Arc::clone(&consensus), clock.clone()),
        consensus,
        shards: Shards::new(),
        clock,
        noted_time: None,
        bucket: None,
        archive_cache_bytes: 16 << 20,
        tasks,
    });
    let archiver_env = ArchiverEnv::new(Duration::from_secs(300), Rng::seeded(0));
    let archiver = Archiver::start(&node, archiver_env);
    let env = HostingEnv {
        archiver: Arc::clone(&archiver),
        opener: Arc::new(Nothing),
        retention_interval: Duration::from_secs(30),
        scrub_interval: Duration::ZERO,
        duties: Vec::new(),
    };
    let location = quipu_indexes::IndexLocation::Dir("never-opened".into());
    let indexes = quipu_indexes::Indexes::new(&node, location);
    let groups = Coordinator::new(&node, None, 45_000);
    let queues = quipu_queues::Queues::new(&node, &indexes);
    Broker::start(Arc::clone(&node), Hosting::start(&node, env), groups, queues, indexes, archiver)
}

#[tokio::test]
async fn a_batch_for_an_unknown_partition_fails_later_and_delays_no_request() {
    let broker = broker();
    // Simulate a request to the controller that is still in flight.
    let asking =
        broker.node.confirmation_turn().acquire().await.expect("the semaphore is never closed");
    let mut builder = BatchBuilder::new(TimestampMs::new(0));
    builder.push(&Record::default()).expect("small");
    let entry = ProduceEntry {
        topic: TopicId::from_bytes([7; 16]),
        partition: PartitionIndex::new(0),
        batch: builder.finish_plain(),
        corrects_max_timestamp: false,
    };
    let deadline = Deadline::after(broker.clock(), Duration::from_secs(60));
    let begun = broker.clock().monotonic();
    let command = ProduceCommand { acks: Acks::Quorum, deadline, begun, entries: vec![entry] };
    let admitted =
        broker.admit(command).now_or_never().expect("admission does not wait for the controller");
    let mut answers = broker.produce(admitted.expect("the queues have capacity"));
    let mut answer = answers.pop().expect("there is one future per batch");
    assert!(futures::poll!(&mut answer).is_pending());
    drop(asking);
    assert_eq!(answer.await, Err(RouteError::MetadataUnavailable.into()));
}

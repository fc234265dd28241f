//! Stands in for the metadata group: it declares and recreates queues, and moves partitions.

use std::sync::Arc;
use std::time::Duration;

use quipu_metadata::PartitionMove;
use quipu_runtime::Rng;
use quipu_types::queue::QueueChange;
use quipu_types::{MoveId, PartitionId, QueueId};
use tokio_util::sync::CancellationToken;

use super::changes::{UNREAD, change, change_queue};
use super::client_env::ClientEnv;
use super::trouble::Trouble;
use crate::commands::{one_in, pick};

/// The queues of each topic, with their `order`. The last one is recreated repeatedly.
pub(super) const QUEUES: [(&str, &str); 2] = [("ordered", "key"), ("replayed", "none")];
/// The time that a leader gets to create a queue before it is replaced.
const SYNC_WAIT: Duration = Duration::from_millis(150);
/// Maximum pause between two changes, in milliseconds.
const PAUSE_MS: u64 = 1_500;

/// Changes the metadata until cancelled.
pub(super) async fn run(env: ClientEnv, mut rng: Rng, stop: CancellationToken) {
    let latest = &env.broker_env.latest;
    for (topic, _) in env.broker_env.topics() {
        for (name, order) in QUEUES.into_iter().chain([(UNREAD, "none")]) {
            let settings = [("order", order), ("lock", "1s"), ("first-pause", "50ms")];
            let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            change_queue(latest, topic, name, |id| QueueChange::Declare {
                id,
                settings,
                starts: Vec::new(),
                may_recreate: false,
            });
        }
    }
    let mut trouble =
        Trouble { env: env.clone(), rng: Rng::seeded(rng.next_u64()), stop: stop.clone() };
    let recreate = |partition: PartitionId, name: &str| {
        change(latest, partition.topic, |topic, version| {
            let queue = topic.queues.get_mut(name).expect("it was declared");
            Arc::make_mut(queue).id = QueueId::new(version);
        });
    };
    loop {
        let pause = tokio::time::sleep(Duration::from_millis(rng.below(PAUSE_MS)));
        if stop.run_until_cancelled(pause).await.is_none() {
            return;
        }
        let partition = pick(&mut rng, &env.broker_env.all_partitions());
        if one_in(&mut rng, 3) {
            start_move(&env, partition);
        } else if one_in(&mut rng, 3) {
            recreate(partition, QUEUES[1].0);
        } else {
            // The next leader may find a queue in the partition that its image lacks.
            recreate(partition, UNREAD);
            tokio::time::sleep(SYNC_WAIT).await;
            trouble.hand_over().await;
        }
    }
}

/// Moves the partitions of the store until cancelled.
pub(super) async fn move_store(env: ClientEnv, mut rng: Rng, stop: CancellationToken) {
    while !stop.is_cancelled() {
        start_move(&env, pick(&mut rng, &env.broker_env.store_partitions()));
        tokio::time::sleep(Duration::from_millis(rng.below(4 * PAUSE_MS))).await;
    }
}

fn start_move(env: &ClientEnv, partition: PartitionId) {
    let from = env.broker_env.latest.image().shard_of(partition);
    let to = env.cluster_env.shards().find(|shard| Some(*shard) != from).expect("there are two");
    change(&env.broker_env.latest, partition.topic, |topic, version| {
        let moving = PartitionMove { id: MoveId::new(version), to };
        topic.moves.entry(partition.index).or_insert(moving);
    });
}

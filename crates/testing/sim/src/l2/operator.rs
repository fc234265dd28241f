//! An operator who revises, cancels, replays and purges the records of queues. The checker reads
//! the effects from the log, so the outcome of a call does not matter.

use std::time::Duration;

use quipu_client::Result;
use quipu_client::queue::{Delayed, Queues, Revision, Verb};
use quipu_runtime::Rng;
use tokio_util::sync::CancellationToken;

use super::client_env::ClientEnv;
use super::controller::QUEUES;
use super::network::Network;
use crate::commands::{one_in, pick};

/// The only topic that is reset and purged, because both can hide a lost record.
const REWOUND_TOPIC: &str = "mail";
/// How far before the end of the log a command starts.
const REACH: u64 = 24;
const REVISED_MAX: usize = 6;
const PAUSE_MS: u64 = 600;

/// Sends commands until cancelled.
pub(super) async fn run(env: ClientEnv, mut rng: Rng, stop: CancellationToken) {
    let queues = Network::new(&env, &mut rng).client().await.queues();
    while !stop.is_cancelled() {
        tokio::time::sleep(Duration::from_millis(rng.below(PAUSE_MS))).await;
        if let Err(error) = Box::pin(operate(&env, &queues, &mut rng)).await {
            env.cluster_env.context.note(format_args!("a call of the operator fails: {error}"));
        }
    }
}

async fn operate(env: &ClientEnv, queues: &Queues, rng: &mut Rng) -> Result<()> {
    let partition = pick(rng, &env.broker_env.all_partitions());
    let (topic, index) = (env.broker_env.topic_of(partition), partition.index.get());
    let (name, _) = pick(rng, &QUEUES);
    let queue = queues.get(topic, name).await?;
    let end = env.broker_env.checker().acked_end(partition);
    let start = end.saturating_sub(1 + rng.below(REACH));

    match (topic, rng.below(8)) {
        (REWOUND_TOPIC, 0..3) => queues.reset_partition(&queue, index, start).await.map(drop),
        (REWOUND_TOPIC, 3..5) => {
            queues.purge(topic, name, pick(rng, &[Delayed::Keep, Delayed::Drop])).await
        }
        (_, 5) => queues.cancel_range(topic, index, start..end).await.map(drop),
        _ => {
            // The receivers settle the dead letters when the operator's locks have expired.
            let verb = pick(rng, &[Verb::Drop, Verb::DeadLetter, Verb::Run]);
            let includes_locked = verb != Verb::Run && one_in(rng, 2);
            let offsets = Vec::from_iter((start..end).take(REVISED_MAX));
            let revision = Revision { verb, includes_locked };
            queues.revise(&queue, index, &offsets, revision).await.map(drop)
        }
    }
}

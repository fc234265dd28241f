//! An application that receives from a queue with the real client, and is sometimes slower than its
//! locks.

use std::time::Duration;

use quipu_client::queue::{Locked, Settlement};
use quipu_runtime::Rng;
use quipu_types::queue::{QueueId, SettleOutcome, Verdict};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client_env::ClientEnv;
use super::network::{Network, TIMEOUT};
use crate::commands::{one_in, pick};

const RECORDS_MAX: usize = 20;
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum time for which a receiver stalls, in milliseconds. It is several times the lock time.
const STALL_MS: u64 = 3_000;

/// Receives from the queue `name` of every topic. Once `calm` is cancelled, it acks everything.
pub(super) async fn run(env: ClientEnv, name: &'static str, mut rng: Rng, calm: CancellationToken) {
    let queues = Network::new(&env, &mut rng).client().await.queues();
    let (broker_env, context) = (&env.broker_env, &env.cluster_env.context);
    let mut receiver = queues.receiver(broker_env.topics().map(|(_, topic)| (topic.name, name)));
    loop {
        let records = match receiver.receive(RECORDS_MAX, TIMEOUT).await {
            Ok(records) => records,
            Err(error) if error.is_unavailable() => continue,
            Err(error) => return context.violated(format!("a receiver of {name} fails: {error}")),
        };
        let is_calm = calm.is_cancelled();
        if !is_calm {
            let is_stalled = one_in(&mut rng, 8);
            sleep(if is_stalled { Duration::from_millis(rng.below(STALL_MS)) } else { PAUSE })
                .await;
        }
        let mut settlements = Vec::new();
        for Locked { record, receipt, .. } in records {
            let partition = broker_env.partition(&receipt.topic, receipt.partition);
            let read =
                broker_env.checker().read(partition, receipt.offset..=receipt.offset, &record);
            context.expect(read);
            let other =
                pick(&mut rng, &[Verdict::Nack, Verdict::Defer, Verdict::Renew, Verdict::Reject]);
            let verdict = if !is_calm && one_in(&mut rng, 4) { other } else { Verdict::Ack };
            settlements.push(Settlement { receipt, verdict, pause: None });
        }
        let outcomes = queues.settle(&settlements).await;
        for (Settlement { receipt, verdict, .. }, outcome) in settlements.iter().zip(outcomes) {
            let partition = broker_env.partition(&receipt.topic, receipt.partition);
            let queue = (partition, QueueId::new(receipt.queue_id));
            if matches!((verdict, outcome), (Verdict::Ack, Ok(SettleOutcome::Done)))
                && !broker_env.checker().is_acked(queue, receipt.offset)
            {
                context.violated(format!("the ack of {receipt} succeeded, but is not in the log"));
            }
        }
    }
}

//! Aborts the transactions that time out, and resumes those that an earlier leader left ending.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quipu_group_state::transactions::TransactionCommand;
use quipu_group_state::{Command, GroupName};
use quipu_runtime::{Deadline, grid};
use quipu_shard::Shard;
use quipu_types::Term;
use quipu_types::transaction::TransactionKey;

use super::{TransactionState, metrics};
use crate::Coordinator;
use crate::classic::Leadership;

/// Interval between checks of the timeouts.
const TICK: Duration = Duration::from_millis(500);
/// Interval between checks for idle connections.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Resumes and times out a shard's transactions while this node is the leader, until cancelled.
pub(super) async fn run(coordinator: Arc<Coordinator>, shard: Shard) {
    let clock = &coordinator.node.clock;
    // When this leader first saw each open transaction. A new leader starts again, because it cannot
    // trust another node's clock, and an early abort would lose data that the producer relies on.
    let mut first_seen: BTreeMap<(Term, TransactionKey), Duration> = BTreeMap::new();
    let mut next_sweep = Deadline::after(clock, SWEEP_INTERVAL);
    loop {
        grid::sleep(TICK).await;

        let now = clock.monotonic();
        let term = Leadership::of(&shard).term;
        let previously_seen = std::mem::take(&mut first_seen);

        let mut ending = Vec::new();
        let mut overdue = Vec::new();
        let mut oldest_ms = 0;
        if shard.is_ready_leader() {
            shard.groups().read(|groups| {
                for (id, row, transaction) in groups.transactions().unfinished() {
                    oldest_ms = oldest_ms
                        .max(clock.cluster_ms().saturating_sub(transaction.began_at.get()));
                    let since =
                        previously_seen.get(&(term, transaction.key)).copied().unwrap_or(now);
                    first_seen.insert((term, transaction.key), since);
                    if transaction.state != TransactionState::Open {
                        ending.push(id.clone());
                    } else if now.saturating_sub(since).as_millis() >= row.timeout_ms.into() {
                        overdue.push((id.clone(), transaction.key));
                    }
                }
            });
        }

        coordinator.endings.show_oldest(shard.id(), oldest_ms);
        coordinator.endings.forget_exited(shard.id());
        for id in ending {
            coordinator.endings.ensure_task(&shard, &id, None);
        }

        join_all(overdue.into_iter().map(|(id, key)| abort(&coordinator, &shard, id, key))).await;

        if next_sweep.is_past(clock) {
            next_sweep = Deadline::after(clock, SWEEP_INTERVAL);
            coordinator.connections.forget_idle(now);
        }
    }
}

async fn abort(coordinator: &Coordinator, shard: &Shard, id: GroupName, key: TransactionKey) {
    let command = Command::Transaction {
        id: id.clone(),
        command: TransactionCommand::Abort { key: Some(key) },
    };
    if coordinator.propose_own(shard, &command).await.is_err() {
        // If the transaction is still open, the next tick retries.
        return;
    }

    tracing::info!(id = id.as_str(), "aborting a transaction that has timed out");
    coordinator.endings.ensure_task(shard, &id, Some(metrics::TIMEOUT));
}

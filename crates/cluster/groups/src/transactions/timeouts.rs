//! Aborts the transactions that time out, and resumes those that an earlier leader left ending.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quipu_group_state::Command;
use quipu_group_state::transactions::TransactionCommand;
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::Term;
use quipu_types::transaction::TransactionKey;

use super::ending::STEP_TIMEOUT;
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
    let mut seen: BTreeMap<(Term, TransactionKey), Duration> = BTreeMap::new();
    let mut sweep = Deadline::after(clock, SWEEP_INTERVAL);
    loop {
        tokio::time::sleep(TICK).await;

        let now = clock.monotonic();
        let term = Leadership::of(&shard).term;
        let before = std::mem::take(&mut seen);

        let mut ending = Vec::new();
        let mut overdue = Vec::new();
        let mut oldest_ms = 0;
        let is_leader = shard.is_ready_leader();
        shard.groups().read(|groups| {
            if !is_leader {
                return;
            }
            for (id, row, it) in groups.transactions().unfinished() {
                oldest_ms = oldest_ms.max(clock.cluster_ms().saturating_sub(it.began_at.get()));
                let since = before.get(&(term, it.key)).copied().unwrap_or(now);
                seen.insert((term, it.key), since);
                if it.state != TransactionState::Open {
                    ending.push(id.clone());
                } else if now.saturating_sub(since).as_millis() >= row.timeout_ms.into() {
                    overdue.push((id.clone(), it.key));
                }
            }
        });

        metrics::set_oldest(shard.id(), oldest_ms);
        coordinator.endings.forget_exited(shard.id());
        for id in ending {
            coordinator.endings.finish(&shard, &id, None);
        }

        let aborts = overdue.into_iter().map(async |(id, key)| {
            let command = TransactionCommand::Abort { key: Some(key) };
            let abort = Command::Transaction { id: id.clone(), command };
            let deadline = Deadline::after(clock, STEP_TIMEOUT);
            if coordinator.propose_group(&shard, &abort, deadline).await.is_ok() {
                tracing::info!(id = id.as_str(), "aborting a transaction that has timed out");
                coordinator.endings.finish(&shard, &id, Some(metrics::TIMEOUT));
            }
        });
        join_all(aborts).await;

        if sweep.is_past(clock) {
            sweep = Deadline::after(clock, SWEEP_INTERVAL);
            coordinator.connections.forget_idle(now);
        }
    }
}

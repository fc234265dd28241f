//! Shutdown, in reverse order of startup: transfer leaderships, stop accepting clients, stop Raft
//! groups, flush, close.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_consensus::MemberProgress;
use quipu_runtime::TaskGroup;
use quipu_types::ReplicaId;

use crate::config::Config;
use crate::startup::Node;
use crate::{log_filter, service_manager};

/// Timeout of one leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for all of the node's tasks to exit.
const TASKS_TIMEOUT: Duration = Duration::from_secs(10);

/// Stops the node. Acknowledged data is already on disk, so an orderly shutdown is needed only to
/// make failover quick.
pub(crate) async fn stop(node: Node, config: &Config, tasks: &TaskGroup) -> anyhow::Result<()> {
    service_manager::notify_stopping();
    close(node, config, tasks).await
}

/// As [`stop`], but the service manager is not notified, so the process may keep running.
pub(crate) async fn close(node: Node, config: &Config, tasks: &TaskGroup) -> anyhow::Result<()> {
    // Transfer the leaderships before closing the connections. A Kafka client looks up the leaders
    // when its connection closes, and if this node is still among them, librdkafka looks again only
    // a second or two later. After a timeout, the second attempt below transfers the remaining
    // leaderships.
    let _ = tokio::time::timeout(TRANSFER_TIMEOUT, transfer_leaderships(&node)).await;
    node.listeners.cancel();
    tracing::info!("clients are no longer accepted");

    node.broker.stop_audit().await;
    // The first attempt may have timed out, or the controller may have moved a leadership back.
    transfer_leaderships(&node).await;
    node.broker.audit().close().await;

    let Node { consensus, journal, checkpointing, spans, .. } = node;
    checkpointing.cancel();
    log_filter::silence_openraft(&config.log.filter);
    tracing::info!("groups are stopping");
    consensus.shutdown().await;
    tracing::info!("groups are stopped");

    let have_tasks_ended = tasks.stop(TASKS_TIMEOUT).await;
    if !have_tasks_ended {
        tracing::warn!("some tasks did not end in time");
    }

    // A task that did not exit still holds the journal, in which case the journal cannot be closed.
    // Acknowledged data is on disk regardless.
    match std::sync::Arc::into_inner(journal) {
        Some(journal) => tokio::task::spawn_blocking(|| journal.close()).await??,
        None => tracing::warn!("the journal is still in use; what it acknowledged is on disk"),
    }
    tokio::task::spawn_blocking(|| spans.stop()).await?;
    tracing::info!("stopped");
    Ok(())
}

/// Transfers the leadership of each Raft group that this node leads to the most up-to-date other
/// voter.
async fn transfer_leaderships(node: &Node) {
    for group in node.consensus.groups() {
        if group.leadership().is_none() {
            continue;
        }

        let own_replica = group.replica();
        let voters: BTreeSet<ReplicaId> = group
            .members()
            .into_iter()
            .filter(|member| member.is_voter)
            .map(|member| member.replica)
            .collect();
        let target = group
            .replication()
            .into_iter()
            .filter(|member| member.replica != own_replica && node.consensus.is_mutual(member.node))
            .filter(|member| voters.contains(&member.replica))
            .max_by_key(|member| member.matched);
        let Some(MemberProgress { replica, node: to, .. }) = target else { continue };

        let transfer = tokio::time::timeout(TRANSFER_TIMEOUT, group.transfer_leadership(replica));
        match transfer.await {
            Ok(Ok(())) => tracing::info!(shard = %group.shard(), %to, "leadership handed over"),
            Ok(Err(error)) => {
                tracing::warn!(shard = %group.shard(), %error, "leadership transfer failed")
            }
            Err(_) => tracing::warn!(shard = %group.shard(), "leadership transfer timed out"),
        }
    }
}

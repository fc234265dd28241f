//! Shutdown, in reverse order of startup: transfer leaderships, stop accepting clients, stop Raft
//! groups, flush, close.

use std::time::Duration;

use futures::future::join_all;
use quipu_consensus::RaftGroup;
use quipu_runtime::TaskGroup;
use rustix::process::{Signal, getpid, kill_process};
use tokio::time::Instant;

use crate::config::Config;
use crate::startup::Node;
use crate::{log_filter, service_manager};

/// Timeout of all leadership transfers together. It allows for two votes on slow disks. A transfer
/// that makes no progress fails earlier.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for all of the node's tasks to exit.
const TASKS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the process may live after a signal. It is below the 90 s that systemd allows.
const EXIT_TIMEOUT: Duration = Duration::from_secs(80);

/// Kills the process after [`EXIT_TIMEOUT`]. A timeout around [`stop`] would not suffice, because
/// destructors also wait for the disk.
#[expect(clippy::disallowed_methods, reason = "the thread must outlive the runtime")]
pub(crate) fn start_watchdog() {
    let started = std::thread::Builder::new().name("watchdog".to_owned()).spawn(|| {
        std::thread::sleep(EXIT_TIMEOUT);
        tracing::error!("the shutdown hangs, so the node kills itself: check its disk");
        // This has no effect on the first process of a container, which aborts instead.
        let _ = kill_process(getpid(), Signal::KILL);
        std::process::abort();
    });
    if let Err(error) = started {
        tracing::warn!(%error, "the shutdown has no time limit");
    }
}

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
    // a second or two later.
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    transfer_leaderships(&node, deadline).await;
    // Any earlier, the controller would start transfers that compete with those above.
    node.consensus.announce_stop();
    node.listeners.cancel();
    tracing::info!("clients are no longer accepted");

    node.broker.stop_audit().await;
    // The first attempt may have failed, or the controller may have moved a leadership back.
    transfer_leaderships(&node, deadline).await;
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

/// Transfers all leaderships of this node at once, so that their votes share flushes.
async fn transfer_leaderships(node: &Node, deadline: Instant) {
    let groups = node.consensus.groups();
    join_all(groups.into_iter().map(|group| hand_over(group, deadline))).await;
}

async fn hand_over(group: RaftGroup, deadline: Instant) {
    let shard = group.shard();
    match tokio::time::timeout_at(deadline, group.hand_over()).await {
        Ok(Ok(Some(to))) => tracing::info!(%shard, %to, "leadership handed over"),
        Ok(Ok(None)) => {}
        Ok(Err(error)) => tracing::warn!(%shard, %error, "leadership transfer failed"),
        Err(_) => tracing::warn!(%shard, "leadership transfer timed out"),
    }
}

//! Waits for background operations of the cluster, and shows a progress bar.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quipu_client::{Admin, ClusterDescription, NodeId, ShardId, TopicDescription, stop_signal};
use quipu_types::health::Problem;

use crate::exit::{FAILED, Failure};
use crate::output;

/// Poll interval.
const INTERVAL: Duration = Duration::from_millis(300);
/// Number of consecutive responses that must report no remaining work.
const CONSECUTIVE_OK_MIN: u32 = 3;
/// Number of consecutive requests that may fail. The queried node may be the one that is being
/// removed.
const FAILURES_MAX: u32 = 100;

/// The work that an operation still has to do.
pub(crate) struct Remaining {
    /// The number of steps, for the progress bar.
    pub(crate) count: usize,
    pub(crate) message: String,
}

/// Waits until no move is in progress or planned, or no move of the shard `only`.
pub(crate) async fn for_moves(admin: &Admin, only: Option<u32>) -> anyhow::Result<()> {
    let is_awaited = |shard| only.is_none_or(|it| it == shard);
    let remaining = |cluster: &ClusterDescription| {
        let moving = cluster
            .shards
            .iter()
            .filter(|it| is_awaited(it.shard) && !it.leaving.is_empty())
            .count();
        let queued = cluster.planned_moves.iter().filter(|it| is_awaited(it.shard)).count();
        let count = moving + queued;
        if count == 0 {
            return None;
        }
        let message =
            format!("{moving} shards moving, {queued} queued{}", format_stalled_moves(cluster));
        Some(Remaining { count, message })
    };

    wait_until_done(|| admin.describe_cluster(), remaining).await?;
    output::note(if only.is_some() { "the move is done" } else { "all moves are done" });
    Ok(())
}

/// Waits until a node is removed. Queries the nodes in `others` round-robin, because the removed
/// node itself may never report its removal, and exits.
pub(crate) async fn for_removal(admin: &Admin, node: u64, others: &[NodeId]) -> anyhow::Result<()> {
    let mut round_robin = others.iter().cycle();
    let request = || {
        let other = round_robin.next().copied();
        async move {
            match other {
                Some(other) => admin.describe_cluster_at(other).await,
                None => admin.describe_cluster().await,
            }
        }
    };

    let remaining = |cluster: &ClusterDescription| {
        if cluster.removed_nodes.contains(&node) {
            return None;
        }
        let held_shards = cluster
            .shards
            .iter()
            .filter(|shard| shard.shard != ShardId::METADATA.get())
            .filter(|shard| shard.replicas.contains(&node) || shard.leaving.contains(&node))
            .count();
        let mut message = format!("node {node} holds replicas of {held_shards} shards");
        // List nodes that are down, which may be what blocks the removal: replicas never move to
        // such a node.
        for down_node in cluster.nodes.iter().filter(|it| !it.is_alive && it.node_id != node) {
            message.push_str(&format!("; node {} does not respond", down_node.node_id));
        }
        // The removal itself is the last step.
        Some(Remaining { count: held_shards + 1, message })
    };

    wait_until_done(request, remaining).await?;
    output::note(&format!("node {node} is removed: stop it and delete its data"));
    Ok(())
}

/// Waits until no partition of a topic is moving.
pub(crate) async fn for_partitions(admin: &Admin, topic: &str) -> anyhow::Result<()> {
    let request = || async {
        // A failure of this request only shortens the progress message.
        let stalled =
            admin.describe_cluster().await.map(|it| format_stalled_moves(&it)).unwrap_or_default();
        Ok((admin.describe_topic(topic).await?, stalled))
    };
    let remaining = |(topic, stalled): &(TopicDescription, String)| {
        let moving = topic.partitions.iter().filter(|it| it.moving_to.is_some()).count();
        if moving == 0 {
            return None;
        }
        Some(Remaining { count: moving, message: format!("{moving} partitions moving{stalled}") })
    };
    wait_until_done(request, remaining).await?;
    output::note(&format!("all partition moves of topic {topic} are complete"));
    Ok(())
}

/// The moves that wait for a node, as the end of a progress message.
fn format_stalled_moves(cluster: &ClusterDescription) -> String {
    cluster
        .problems
        .iter()
        .filter(|it| matches!(it, Problem::MoveStalled { .. }))
        .map(|it| format!("; {it}"))
        .collect()
}

/// Repeats `request` until `remaining` finds no work in its responses, and shows the progress.
///
/// # Errors
/// If too many requests fail, or if the user interrupts the wait. An interruption is an error so
/// that a step that depends on success, such as deleting a node's data, does not run.
pub(crate) async fn wait_until_done<T, F: Future<Output = quipu_client::Result<T>>>(
    mut request: impl FnMut() -> F,
    remaining: impl Fn(&T) -> Option<Remaining>,
) -> anyhow::Result<()> {
    let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr());
    bar.set_style(ProgressStyle::with_template("{bar:30} {pos}/{len}  {msg}  {elapsed}")?);

    let mut count_max = 0;
    let mut failures = 0;
    let mut consecutive_ok = 0;
    // Use one signal listener for the whole loop, so that a signal between two requests is not
    // missed.
    let mut interrupt = std::pin::pin!(stop_signal());
    loop {
        let response = tokio::select! {
            response = request() => response,
            () = &mut interrupt => {
                bar.finish_and_clear();
                let why = "stopped waiting: the operation continues in the background";
                return Err(Failure::with_code(FAILED, why));
            }
        };

        match response {
            Ok(response) => {
                failures = 0;
                let Some(Remaining { count, message }) = remaining(&response) else {
                    // Require several such responses in a row: if another node accepted the change,
                    // the responding node may not have seen it yet.
                    consecutive_ok += 1;
                    if consecutive_ok >= CONSECUTIVE_OK_MIN {
                        bar.finish_and_clear();
                        return Ok(());
                    }
                    tokio::time::sleep(INTERVAL).await;
                    continue;
                };

                consecutive_ok = 0;
                count_max = count_max.max(count);
                bar.set_length(u64::try_from(count_max)?);
                bar.set_position(u64::try_from(count_max - count)?);
                // Without a terminal there is no bar, and a log must still show what is awaited.
                if bar.is_hidden() && bar.message() != message {
                    output::note(&message);
                }
                bar.set_message(message);
            }
            Err(error) => {
                failures += 1;
                if failures > FAILURES_MAX {
                    return Err(error.into());
                }
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

//! The nodes, the shards that they hold, and the moves in progress.

use futures::future::join_all;
use maud::{Html, html};
use quipu_client::framework::leaders::NODE_WAIT;
use quipu_client::{ClusterDescription, DiskUsage, NodeDescription, NodeState, ShardDescription};
use quipu_gateway::Result;
use quipu_insight::doctor::outage;
use quipu_insight::history::Troubles;
use quipu_insight::summary::Summary;
use quipu_insight::text;
use quipu_types::{NodeId, ShardId};
use tokio::time::timeout;

use crate::parts::{self, Tone, figure, row};
use crate::viewer::{Reply, Viewer};
use crate::{chart, history, shown};

/// The number of problems that the page names.
const PROBLEMS_MAX: usize = 10;
/// A disk is low on space with less than this multiple of the required space, as in the metric
/// `quipu_disk_state`.
const LOW_SPACE_FACTOR: u64 = 2;
/// It is also low from this share on, as in the alert `DiskLow`.
const LOW_SPACE_USED_PERCENT: u64 = 85;

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let cluster = viewer.admin.describe_cluster().await?;
    let troubles = troubles(viewer, &cluster).await;
    let views = views(viewer, &cluster).await;
    let alive_count = cluster.nodes.iter().filter(|node| node.is_alive).count();
    let moving_count = cluster.shards.iter().filter(|shard| !shard.leaving.is_empty()).count();

    let mut shards =
        Vec::from_iter(cluster.shards.iter().map(|shard| (state(&cluster, shard), shard)));
    shards.sort_by_key(|((tone, _), _)| *tone == Tone::Good);
    let pager = parts::keep_page(viewer, &mut shards)?;
    let shard_rows = shards.into_iter().map(|((tone, state), shard)| {
        let replicas = shard.replicas.iter().map(|id| {
            html! {
                (shown::node(*id))
                @if !is_alive(&cluster, *id) {
                    span.broken { " (down)" }
                }
            }
        });
        row![
            html! {
                (shard.shard)
                @if shard.shard == ShardId::METADATA.get() {
                    span.muted { " metadata" }
                }
            },
            tone.status(state),
            shard.leader.map(shown::node).unwrap_or_default(),
            shown::list(replicas),
            shown::number(shard.partitions)
        ]
    });

    let columns = [
        "Node|s",
        "State|l",
        "Client address|mono",
        "Rack|s wide",
        "Release|s",
        "Leads|num s",
        "Share|m wide",
        "Replicas|num s",
    ];

    let controller = cluster.controller.map_or_else(|| Tone::Broken.status("None"), shown::node);
    let planned = format!("in progress, {} planned", cluster.planned_moves.len());
    let shard_columns = ["Shard|m", "State|l", "Leader|s", "Replicas", "Partitions|num s"];

    let node_rows = cluster.nodes.iter().map(|it| node_cells(&cluster, it, &troubles));
    let body = html! {
        (parts::header(None, "Nodes", "quipu cluster info", ""))
        (problems(&cluster, &views))
        div.figures {
            (figure(
                "Nodes up",
                format!("{alive_count} of {}", cluster.nodes.len()),
                html! { "as node " (cluster.answering_node) " sees it" },
            ))
            (figure("Controller", controller, "leads the metadata"))
            (figure("Shards", cluster.shards.len(), "replicated by Raft"))
            (figure("Moves", moving_count, planned))
        }
        (parts::table("Nodes", &columns, node_rows))
        h2 { "Disks" }
        (disks(&cluster, &views))
        h2 {
            "Shards"
            span.muted { "Each is one Raft group with its partitions." }
        }
        (parts::table("Shards", &shard_columns, shard_rows))
        (pager)
        p.progress {
            "Cluster "
            code { (cluster.cluster_id) }
            "format level " (cluster.format_level)
        }
    };
    Reply::live("Nodes", body)
}

/// The cluster as each node sees it that is up and responds. Only a node itself knows its disks.
async fn views(viewer: &Viewer, cluster: &ClusterDescription) -> Vec<ClusterDescription> {
    let alive = cluster.nodes.iter().filter(|node| node.is_alive);
    let queries = alive.map(|node| {
        timeout(NODE_WAIT, Box::pin(viewer.admin.describe_cluster_at(NodeId::new(node.node_id))))
    });
    join_all(queries).await.into_iter().flatten().flatten().collect()
}

fn problems(cluster: &ClusterDescription, views: &[ClusterDescription]) -> Html {
    let omitted_count = cluster.problems.len().saturating_sub(PROBLEMS_MAX);
    let list = Tone::Broken.notice(html! {
        @for problem in cluster.problems.iter().take(PROBLEMS_MAX) {
            (parts::sentence(&problem.to_string()))
        }
        @if omitted_count > 0 {
            p.muted { "And " (shown::counted(omitted_count, "more problem")) "." }
        }
    });

    html! {
        @if let Some(headline) = outage::headline(cluster, views.iter()) {
            (Tone::Broken.notice(html! { strong { (headline) } }))
            @if !cluster.problems.is_empty() {
                details.more {
                    summary { "Details" }
                    (list)
                }
            }
        } @else if !cluster.problems.is_empty() {
            (list)
        }
    }
}

fn disks(cluster: &ClusterDescription, views: &[ClusterDescription]) -> Html {
    let mut rows = Vec::new();
    for node in cluster.nodes.iter().map(|node| node.node_id) {
        let view = views.iter().find(|view| view.answering_node == node);
        match view.map(|view| (view.data_disk, view.journal_disk)) {
            Some((Some(data), Some(journal))) => {
                rows.push(disk_cells(node, "data", data));
                rows.push(disk_cells(node, "journal", journal));
            }
            Some((Some(both), None)) => rows.push(disk_cells(node, "data and journal", both)),
            Some((None, _)) | None => {
                let name = html! { strong { "node " (node) } };
                rows.push(row![name, Tone::Note.status("Unknown"), "", "", "", ""]);
            }
        }
    }

    let columns = ["Disk", "State|m", "Used|num s", "Share|m wide", "Free|num m", "Size|num m"];
    parts::table("Disks", &columns, rows)
}

fn disk_cells(node: u64, content: &str, disk: DiskUsage) -> Vec<Html> {
    let DiskUsage { free_bytes, required_bytes, total_bytes } = disk;
    let used_bytes = total_bytes.saturating_sub(free_bytes);
    let used_percent = used_bytes.saturating_mul(100) / total_bytes.max(1);
    let state = if free_bytes < required_bytes {
        Tone::Broken.status("Full")
    } else if free_bytes < required_bytes.saturating_mul(LOW_SPACE_FACTOR)
        || used_percent >= LOW_SPACE_USED_PERCENT
    {
        Tone::Warning.status("Low on space")
    } else {
        Tone::Good.status("Has space")
    };

    let name = html! { strong { "node " (node) } " " span.muted { (content) } };
    row![
        name,
        state,
        format!("{used_percent} %"),
        chart::meter(used_percent, 100),
        text::bytes(free_bytes),
        text::bytes(total_bytes)
    ]
}

fn is_alive(cluster: &ClusterDescription, id: u64) -> bool {
    cluster.nodes.iter().any(|node| node.node_id == id && node.is_alive)
}

fn state(cluster: &ClusterDescription, shard: &ShardDescription) -> (Tone, String) {
    if shard.leader.is_none() {
        return (Tone::Broken, "No leader".to_owned());
    }
    if let Some(node) = shard.leaving.first() {
        return (Tone::Note, format!("Moving off node {node}"));
    }

    let alive_count = shard.replicas.iter().filter(|id| is_alive(cluster, **id)).count();
    let replica_count = shard.replicas.len();
    if alive_count == replica_count {
        return (Tone::Good, "All replicas up".to_owned());
    }
    let tone = if 2 * alive_count > replica_count { Tone::Warning } else { Tone::Broken };
    (tone, format!("{alive_count} of {replica_count} replicas up"))
}

/// Since when nodes have been down. The page does not wait long for it.
async fn troubles(viewer: &Viewer, cluster: &ClusterDescription) -> Troubles {
    if cluster.nodes.iter().all(|node| node.is_alive) {
        return Troubles::default();
    }
    timeout(NODE_WAIT, Summary::troubles(viewer.client())).await.unwrap_or_default()
}

fn node_cells(
    cluster: &ClusterDescription,
    node: &NodeDescription,
    troubles: &Troubles,
) -> Vec<Html> {
    // Do not count the metadata shard, so that the figures agree with `quipu node list`.
    let data_shards = || cluster.shards.iter().filter(|it| it.shard != ShardId::METADATA.get());
    let leads = data_shards().filter(|it| it.leader == Some(node.node_id)).count();
    let replicas = data_shards().filter(|it| it.replicas.contains(&node.node_id)).count();

    let state = if !node.is_alive {
        let since = troubles.nodes.get(&node.node_id).copied();
        html! { (Tone::Broken.status("Down")) (history::since("Down", "down", since)) }
    } else if node.state == NodeState::Active {
        Tone::Good.status("Up")
    } else {
        Tone::Note.status(format!("Up, {}", node.state))
    };
    let name = html! { strong id={ "node-" (node.node_id) } { "node " (node.node_id) } };
    row![
        name,
        state,
        node.address,
        node.rack,
        node.version,
        leads,
        chart::meter(leads as u64, data_shards().count() as u64),
        replicas
    ]
}

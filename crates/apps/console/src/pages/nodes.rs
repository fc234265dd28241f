//! The nodes, the shards that they hold, and the moves in progress.

use maud::{Markup, html};
use quipu_client::{ClusterDescription, NodeDescription, NodeState, ShardDescription};
use quipu_gateway::Result;
use quipu_types::ShardId;

use crate::parts::{self, Tone, figure, row};
use crate::viewer::{Reply, Viewer};
use crate::{chart, shown};

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let cluster = viewer.admin.describe_cluster().await?;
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

    let body = html! {
        (parts::header(None, "Nodes", "quipu cluster info", ""))
        @if !cluster.problems.is_empty() {
            (Tone::Broken.notice(html! {
                @for problem in cluster.problems.iter().take(10) {
                    (parts::sentence(&problem.to_string()))
                }
            }))
        }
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
        (parts::table("Nodes", &columns, cluster.nodes.iter().map(|it| node_cells(&cluster, it))))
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

fn node_cells(cluster: &ClusterDescription, node: &NodeDescription) -> Vec<Markup> {
    // Do not count the metadata shard, so that the figures agree with `quipu node list`.
    let data_shards = || cluster.shards.iter().filter(|it| it.shard != ShardId::METADATA.get());
    let leads = data_shards().filter(|it| it.leader == Some(node.node_id)).count();
    let replicas = data_shards().filter(|it| it.replicas.contains(&node.node_id)).count();

    let state = if !node.is_alive {
        Tone::Broken.status("Down")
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

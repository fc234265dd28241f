//! The nodes, the shards that they hold, and the moves in progress.

use maud::{Markup, html};
use quipu_client::{ClusterDescription, NodeDescription, ShardDescription};
use quipu_gateway::Result;

use crate::parts::{self, Tone, figure, row};
use crate::viewer::{Reply, Viewer};
use crate::{chart, shown};

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let cluster = viewer.admin.describe_cluster().await?;
    let alive = cluster.nodes.iter().filter(|node| node.is_alive).count();
    let moving = cluster.shards.iter().filter(|shard| !shard.leaving.is_empty()).count();

    let mut shards =
        Vec::from_iter(cluster.shards.iter().map(|shard| (state(&cluster, shard), shard)));
    shards.sort_by_key(|((tone, _), _)| *tone == Tone::Good);
    let pager = parts::paged(viewer, &mut shards)?;
    let shards = shards.into_iter().map(|((tone, state), it)| {
        let replicas = it.replicas.iter().map(|id| {
            html! {
                (shown::node(*id))
                @if !is_alive(&cluster, *id) {
                    span.broken { " (down)" }
                }
            }
        });
        row![
            html! {
                (it.shard)
                @if it.shard == 0 {
                    span.muted { " metadata" }
                }
            },
            tone.status(state),
            it.leader.map(shown::node).unwrap_or_default(),
            shown::list(replicas),
            shown::number(it.partitions)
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
                format!("{alive} of {}", cluster.nodes.len()),
                html! { "as node " (cluster.answering_node) " sees it" },
            ))
            (figure("Controller", controller, "leads the metadata"))
            (figure("Shards", cluster.shards.len(), "replicated by Raft"))
            (figure("Moves", moving, planned))
        }
        (parts::table("Nodes", &columns, cluster.nodes.iter().map(|it| node(&cluster, it))))
        h2 {
            "Shards"
            span.muted { "Each is one Raft group with its partitions." }
        }
        (parts::table("Shards", &shard_columns, shards))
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
    let alive = shard.replicas.iter().filter(|id| is_alive(cluster, **id)).count();
    let all = shard.replicas.len();
    match shard.leaving.first() {
        _ if shard.leader.is_none() => (Tone::Broken, "No leader".to_owned()),
        Some(node) => (Tone::Note, format!("Moving off node {node}")),
        None if alive == all => (Tone::Good, "All replicas up".to_owned()),
        None => (
            if 2 * alive > all { Tone::Warning } else { Tone::Broken },
            format!("{alive} of {all} replicas up"),
        ),
    }
}

fn node(cluster: &ClusterDescription, node: &NodeDescription) -> Vec<Markup> {
    // Without the metadata, as in `quipu node list`.
    let data = || cluster.shards.iter().filter(|it| it.shard != 0);
    let leads = data().filter(|it| it.leader == Some(node.node_id)).count();
    let replicas = data().filter(|it| it.replicas.contains(&node.node_id)).count();

    let state = match node.state {
        _ if !node.is_alive => Tone::Broken.status("Down"),
        "active" => Tone::Good.status("Up"),
        other => Tone::Note.status(format!("Up, {other}")),
    };
    let name = html! { strong id={ "node-" (node.node_id) } { "node " (node.node_id) } };
    row![
        name,
        state,
        node.address,
        node.rack,
        node.version,
        leads,
        chart::meter(leads as u64, data().count() as u64),
        replicas
    ]
}

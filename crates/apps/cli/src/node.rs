//! `quipu node`: lists, drains and decommissions nodes.

mod drain;
mod health;
mod log_level;

use quipu_client::{
    Admin, ClusterDescription, NodeChange, NodeDescription, NodeId, NodeState, ShardId,
};
use serde::Serialize;

use crate::args::{DecommissionArgs, Format, Global, NodeLeave, NodeVerb};
use crate::confirm::confirm;
use crate::connect::FindOwnNode;
use crate::{connect, output, racks, waiting};

/// Runs the subcommand.
pub fn run(global: &Global, verb: NodeVerb, find_own_node: FindOwnNode) -> anyhow::Result<()> {
    connect::block_on(async {
        match verb {
            NodeVerb::List => list(global, &admin(global).await?.describe_cluster().await?),
            NodeVerb::Health(args) => health::run(global, args, find_own_node).await,
            NodeVerb::Drain(args) => drain::run(global, args, find_own_node).await,
            NodeVerb::LogLevel(args) => log_level::run(global, args).await,
            NodeVerb::Undrain { node } => {
                let admin = admin(global).await?;
                admin.change_node(NodeId::new(node), NodeChange::Activate).await?;
                output::note(&format!("node {node} is active again"));
                Ok(())
            }
            NodeVerb::Decommission(DecommissionArgs { lower_replication, leave }) => {
                let change =
                    if lower_replication { NodeChange::Shrink } else { NodeChange::Decommission };
                remove(&admin(global).await?, leave, change).await
            }
            NodeVerb::Replace { leave, force } => {
                let change = if force { NodeChange::Expel } else { NodeChange::Replace };
                remove(&admin(global).await?, leave, change).await
            }
        }
    })
}

async fn admin(global: &Global) -> anyhow::Result<Admin> {
    Ok(connect::client(global).await?.admin())
}

async fn remove(admin: &Admin, leave: NodeLeave, change: NodeChange) -> anyhow::Result<()> {
    let NodeLeave { node, no_wait, yes } = leave;
    let cluster = admin.describe_cluster().await?;
    if cluster.removed_nodes.contains(&node) {
        output::note(&format!("node {node} is removed already"));
        return Ok(());
    }

    let remaining_nodes: Vec<&NodeDescription> = cluster
        .nodes
        .iter()
        .filter(|it| it.node_id != node && it.state != NodeState::Decommissioning)
        .collect();
    match remaining_nodes.len() {
        1 => output::note("warning: only one node would remain, so a disk failure would lose data"),
        2 => output::note(
            "warning: only two nodes would remain. Topics with two replicas accept writes only while \
             both are running, and topics and nodes can be changed only while the node that votes \
             in the metadata group is running. With a third node, any one node may fail",
        ),
        _ => {}
    }
    racks::warn_of_removal(admin, &[node], &[]).await;

    confirm(&node.to_string(), yes, "removes the node from the cluster permanently")?;
    if let Err(error) = admin.change_node(NodeId::new(node), change).await {
        if change == NodeChange::Expel {
            output::note(
                "the node was not expelled. To cut it off now, run `quipu cert revoke` on its \
                 certificate and copy the list to every node",
            );
        }
        return Err(error.into());
    }
    if no_wait {
        return Ok(());
    }

    let alive_nodes: Vec<NodeId> =
        remaining_nodes.iter().filter(|it| it.is_alive).map(|it| NodeId::new(it.node_id)).collect();
    waiting::for_removal(admin, node, &alive_nodes).await
}

/// A node's row in the listing.
#[derive(Serialize)]
struct Row<'a> {
    node_id: u64,
    is_alive: bool,
    state: NodeState,
    drained_until_ms: Option<u64>,
    drained_until_restart: bool,
    is_controller: bool,
    replicas: usize,
    leads: usize,
    rack: &'a str,
    address: &'a str,
    version: &'a str,
}

fn list(global: &Global, cluster: &ClusterDescription) -> anyhow::Result<()> {
    crate::cluster::warn_if_isolated(cluster);
    let data_shards =
        || cluster.shards.iter().filter(|shard| shard.shard != ShardId::METADATA.get());
    let rows: Vec<Row<'_>> = cluster
        .nodes
        .iter()
        .map(|node| {
            let id = node.node_id;
            let held_shards =
                data_shards().filter(|it| it.replicas.contains(&id) || it.leaving.contains(&id));
            Row {
                node_id: id,
                is_alive: node.is_alive,
                state: node.state,
                drained_until_ms: node.drained_until_ms,
                drained_until_restart: node.drained_until_restart,
                is_controller: cluster.controller == Some(id),
                replicas: held_shards.count(),
                leads: data_shards().filter(|shard| shard.leader == Some(id)).count(),
                rack: &node.rack,
                address: &node.address,
                version: &node.version,
            }
        })
        .collect();

    match global.output {
        Format::Json => output::json(&rows),
        Format::Raw => rows.iter().try_for_each(|row| output::line(&row.node_id.to_string())),
        Format::Table => {
            let cells = rows.iter().map(|row| {
                let alive_text = if row.is_alive { "yes" } else { "no" };
                let controller_text = if row.is_controller { "yes" } else { "" };
                vec![
                    row.node_id.to_string(),
                    row.state.to_string(),
                    alive_text.to_owned(),
                    row.replicas.to_string(),
                    row.leads.to_string(),
                    controller_text.to_owned(),
                    row.rack.to_owned(),
                    row.address.to_owned(),
                    row.version.to_owned(),
                ]
            });
            let header = [
                "node",
                "state",
                "alive",
                "replicas",
                "leads",
                "controller",
                "rack",
                "address",
                "version",
            ];
            output::table(&header, cells)
        }
    }
}

//! `quipu node`: lists, drains and decommissions nodes.

mod drain;
mod health;
mod log_level;

use quipu_client::{Admin, ClusterDescription, NodeChange, NodeDescription, NodeId};
use serde::Serialize;

use crate::args::{DecommissionArgs, Format, Global, NodeLeave, NodeVerb};
use crate::confirm::confirm;
use crate::connect::OwnNode;
use crate::{connect, output, waiting};

/// Runs the subcommand.
pub fn run(global: &Global, verb: NodeVerb, own_node: OwnNode) -> anyhow::Result<()> {
    connect::block_on(async {
        match verb {
            NodeVerb::List => list(global, &admin(global).await?.describe_cluster().await?),
            NodeVerb::Health(args) => health::run(global, args, own_node).await,
            NodeVerb::Drain(args) => drain::run(global, args, own_node).await,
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

    let stays = |it: &&NodeDescription| it.node_id != node && it.state != "decommissioning";
    let others: Vec<&NodeDescription> = cluster.nodes.iter().filter(stays).collect();
    match others.len() {
        1 => output::note("warning: only one node would remain, so a disk failure would lose data"),
        2 => output::note(
            "warning: only two nodes would remain. Topics with two replicas accept writes only while \
             both are running, and topics and nodes can be changed only while the node that votes \
             in the metadata group is running. With a third node, any one node may fail",
        ),
        _ => {}
    }

    confirm(&node.to_string(), yes, "removes the node from the cluster permanently")?;
    let is_untrusted = matches!(change, NodeChange::Expel);
    admin.change_node(NodeId::new(node), change).await.inspect_err(|_| {
        if is_untrusted {
            output::note(
                "the node was not expelled. To cut it off now, run `quipu cert revoke` on its \
                 certificate and copy the list to every node",
            );
        }
    })?;

    let alive = others.iter().filter(|other| other.is_alive);
    let others: Vec<NodeId> = alive.map(|other| NodeId::new(other.node_id)).collect();
    if no_wait { Ok(()) } else { waiting::for_removal(admin, node, &others).await }
}

/// A node's row in the listing.
#[derive(Serialize)]
struct Row<'a> {
    node_id: u64,
    is_alive: bool,
    state: &'a str,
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
    let data = || cluster.shards.iter().filter(|shard| shard.shard != 0);
    let rows = cluster.nodes.iter().map(|node| {
        let id = node.node_id;
        let holds = data().filter(|it| it.replicas.contains(&id) || it.leaving.contains(&id));
        Row {
            node_id: id,
            is_alive: node.is_alive,
            state: node.state,
            drained_until_ms: node.drained_until_ms,
            drained_until_restart: node.drained_until_restart,
            is_controller: cluster.controller == Some(id),
            replicas: holds.count(),
            leads: data().filter(|shard| shard.leader == Some(id)).count(),
            rack: &node.rack,
            address: &node.address,
            version: &node.version,
        }
    });
    let rows: Vec<Row<'_>> = rows.collect();

    match global.output {
        Format::Json => output::json(&rows),
        Format::Raw => rows.iter().try_for_each(|row| output::line(&row.node_id.to_string())),
        Format::Table => {
            let cells = rows.iter().map(|row| {
                let alive_text = if row.is_alive { "yes" } else { "no" };
                let controls = if row.is_controller { "yes" } else { "" };
                vec![
                    row.node_id.to_string(),
                    row.state.to_owned(),
                    alive_text.to_owned(),
                    row.replicas.to_string(),
                    row.leads.to_string(),
                    controls.to_owned(),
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

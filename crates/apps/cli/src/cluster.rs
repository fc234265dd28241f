//! `quipu cluster`: describes the cluster, checks its health, applies declared topics and policies,
//! and upgrades it.

mod apply;
mod check;
mod health;
mod name_rule;
mod plan;
mod quota_spec;
pub(crate) mod scale;
mod topology;
mod upgrade;

pub(crate) use apply::{EarlierDeletion, apply, read};
pub use check::CheckTopicSetting;
pub(crate) use check::check_topology;

use crate::args::{ClusterVerb, Format, Global, LeaderRacksVerb};
use crate::confirm::confirm;
use crate::connect::FindOwnNode;
use crate::output::optional;
use crate::{connect, output, waiting};
use quipu_client::{Admin, ClusterDescription, NodeState, ReplicaMove};
use quipu_insight::doctor::builds::{self, Builds};

/// Runs the subcommand.
pub fn run(global: &Global, verb: ClusterVerb, find_own_node: FindOwnNode) -> anyhow::Result<()> {
    let admin = async || anyhow::Ok(connect::client(global).await?.admin());
    connect::block_on(async {
        match verb {
            ClusterVerb::Info => info(global, &admin().await?).await,
            ClusterVerb::Health { watch } => match admin().await {
                Ok(admin) => health::run(global, &admin, watch).await,
                Err(error) => Err(Box::pin(health::explain(error, find_own_node)).await),
            },
            ClusterVerb::Rebalance { dry_run: true, .. } => {
                show_moves(global, &admin().await?.preview_rebalance().await?)
            }
            ClusterVerb::Rebalance { cancel: true, .. } => {
                let cancelled_moves = admin().await?.cancel_moves().await?;
                output::note(&format!("cancelled {} planned moves", cancelled_moves.len()));
                show_moves(global, &cancelled_moves)
            }
            ClusterVerb::Rebalance { concurrency, no_wait, yes, .. } => {
                let flags = RebalanceFlags { concurrency, no_wait, yes };
                rebalance(global, &admin().await?, flags).await
            }
            ClusterVerb::Scale(args) => scale::run(global, args).await,
            ClusterVerb::Export(args) => apply::export(global, &admin().await?, &args).await,
            ClusterVerb::Apply(args) => {
                apply(global, &admin().await?, &args, EarlierDeletion::Confirm, None).await
            }
            ClusterVerb::LeaderRacks(verb) => leader_racks(global, &admin().await?, verb).await,
            ClusterVerb::TopicNameRule(verb) => name_rule::run(global, &admin().await?, verb).await,
            ClusterVerb::Upgrade(verb) => upgrade::run(global, &admin().await?, verb).await,
        }
    })
}

struct RebalanceFlags {
    concurrency: u32,
    no_wait: bool,
    yes: bool,
}

async fn rebalance(
    global: &Global,
    admin: &Admin,
    RebalanceFlags { concurrency, no_wait, yes }: RebalanceFlags,
) -> anyhow::Result<()> {
    let preview = admin.preview_rebalance().await?;
    if preview.is_empty() {
        output::note("the cluster is balanced: nothing to move");
        return if global.output == Format::Json { show_moves(global, &[]) } else { Ok(()) };
    }

    if !yes {
        show_moves(global, &preview)?;
    }
    confirm("rebalance", yes, "moves the replicas of these shards")?;

    let moves = admin.rebalance(concurrency).await?;
    if yes {
        show_moves(global, &moves)?;
    }
    if no_wait { Ok(()) } else { waiting::for_moves(admin, None).await }
}

async fn leader_racks(global: &Global, admin: &Admin, verb: LeaderRacksVerb) -> anyhow::Result<()> {
    match verb {
        LeaderRacksVerb::Show => {
            let racks = admin.leader_racks().await?;
            if global.output == Format::Json {
                return output::json(&serde_json::json!({ "racks": racks }));
            }
            if racks.is_empty() {
                output::note("no leader racks are set");
            }
            racks.iter().try_for_each(|rack| output::line(rack))?;
        }
        LeaderRacksVerb::Set { racks } => {
            admin.set_leader_racks(racks).await?;
            output::note("the leader racks are set: `quipu cluster rebalance` applies them now");
        }
        LeaderRacksVerb::Remove => {
            admin.set_leader_racks(Vec::new()).await?;
            output::note("the preference is removed: `quipu cluster rebalance` spreads leaders");
        }
    }
    Ok(())
}

fn show_moves(global: &Global, moves: &[ReplicaMove]) -> anyhow::Result<()> {
    if global.output == Format::Json {
        return output::json(&moves);
    }
    let rows = moves
        .iter()
        .map(|planned| vec![planned.shard.to_string(), join(&planned.from), join(&planned.to)]);
    output::rows(global, &["shard", "from", "to"], rows)
}

async fn info(global: &Global, admin: &Admin) -> anyhow::Result<()> {
    let mut cluster = admin.describe_cluster().await?;
    warn_if_isolated(&cluster);
    quipu_client::framework::leaders::complete_shards(admin, &mut cluster).await;
    if global.output == Format::Raw {
        return output::line(&cluster.cluster_id);
    }

    let builds = Builds::collect(admin, &cluster.nodes).await;
    if global.output == Format::Json {
        let mut document = serde_json::to_value(&cluster)?;
        for (index, node) in cluster.nodes.iter().enumerate() {
            document["nodes"][index]["build_digest"] = builds.of(node.node_id).into();
        }
        document["build_mismatch"] = builds.mismatch().into();
        return output::json(&document);
    }

    print_info_tables(&cluster, &builds)?;
    if let Some(mismatch) = builds.mismatch() {
        output::note(&format!("warning: {mismatch}"));
    }
    Ok(())
}

fn print_info_tables(cluster: &ClusterDescription, builds: &Builds) -> anyhow::Result<()> {
    output::line(&format!(
        "cluster {}   controller {}   {}, {}",
        cluster.cluster_id,
        optional(cluster.controller),
        output::counted(cluster.topics, "topic"),
        output::counted(cluster.partitions, "partition")
    ))?;

    let nodes = cluster.nodes.iter().map(|node| {
        let liveness = if node.is_alive { "alive" } else { "down" };
        let state = if node.state == NodeState::Active {
            liveness.to_owned()
        } else {
            format!("{liveness}, {}", node.state)
        };
        vec![
            node.node_id.to_string(),
            state,
            node.address.clone(),
            node.rack.clone(),
            node.version.clone(),
            optional(builds.of(node.node_id).map(builds::short)),
        ]
    });
    output::table(&["node", "state", "address", "rack", "version", "build"], nodes)?;

    let shards = cluster.shards.iter().map(|shard| {
        vec![
            shard.shard.to_string(),
            optional(shard.leader),
            shard.term.to_string(),
            if shard.leaving.is_empty() {
                join(&shard.replicas)
            } else {
                format!("{} (leaving: {})", join(&shard.replicas), join(&shard.leaving))
            },
            shard.partitions.to_string(),
            optional(shard.committed_index),
            optional(shard.applied_index),
        ]
    });
    let header = ["shard", "leader", "term", "replicas", "partitions", "committed", "applied"];
    output::table(&header, shards)
}

/// Warns that a description is not the view of the cluster's majority.
pub(crate) fn warn_if_isolated(cluster: &ClusterDescription) {
    if cluster.is_isolated {
        output::note(&format!(
            "warning: no node with a majority responded. This is the view of node {}, so nodes \
             that are shown as down may be running",
            cluster.answering_node
        ));
    }
}

/// Ids separated by commas.
pub(crate) fn join(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    #[test]
    fn topologies_that_are_shown_are_topologies() {
        let found = quipu_testkit::document::blocks_in("yaml");
        // The Helm chart's values are checked by the chart's own test suite.
        for (place, block) in found.iter().filter(|(place, _)| !place.starts_with("deploy/helm/")) {
            let text = &block.text;
            if text.starts_with("sinks:") {
                assert_eq!(quipu_sinks::Config::parse(text).err(), None, "{place}");
            }
            let first_line = text.lines().find(|line| !line.starts_with('#')).unwrap_or_default();
            let error = if text.starts_with("sinks:") {
                None
            } else if first_line.starts_with("- ") {
                quipu_workflow::rules::Rules::parse(text).err().map(|it| it.to_string())
            } else if text.lines().any(|line| line.starts_with("flow:")) {
                quipu_workflow::Definition::parse(text).err().map(|it| it.to_string())
            } else {
                super::topology::Topology::parse(text).err().map(|it| it.to_string())
            };
            assert_eq!(error, None, "{place}");
        }
        assert!(!found.is_empty());
    }
}

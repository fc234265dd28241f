//! `quipu node drain`: moves leaderships off a node before it is stopped.

mod left;

use std::cell::RefCell;
use std::time::Duration;

use anyhow::Context;
use quipu_client::{Admin, ClusterDescription, NodeChange, NodeId};

use crate::args::{DrainArgs, Global};
use crate::connect::OwnNode;
use crate::exit::{Failure, UNAVAILABLE};
use crate::{connect, context, output, start_point, waiting};
use left::RemainingLeaderships;

/// Default duration of a drain, in case the operator forgets to end it.
const SPAN: Duration = Duration::from_secs(3600);
/// Default duration of a drain until restart. If no restart follows, the node becomes active again
/// after this time. It is longer than the time that a node is given to stop.
const SPAN_UNTIL_RESTART: Duration = Duration::from_secs(15 * 60);

/// The node to drain, and the servers to send the request to.
struct Target {
    node: NodeId,
    cluster: connect::Target,
    /// Whether the node is on this machine and receives the request itself.
    is_local: bool,
}

/// Runs the subcommand.
pub(super) async fn run(global: &Global, args: DrainArgs, own_node: OwnNode) -> anyhow::Result<()> {
    let limit = args.timeout.as_deref().map(start_point::duration).transpose();
    let limit = limit.context("--timeout")?;
    let change = change(&args)?;
    let target = target(global, &args, own_node)?;
    let left = RefCell::new(None);
    let drained = drained(&target, change, args.no_wait, &left);
    let Some(limit) = limit else { return drained.await };
    match tokio::time::timeout(limit, drained).await {
        Ok(ended) => ended,
        Err(_) => Err(late(target.node, limit, left.take().as_ref())),
    }
}

/// The node change that the arguments request.
fn change(args: &DrainArgs) -> anyhow::Result<NodeChange> {
    let span = args.span.as_deref().map(start_point::duration).transpose().context("--for")?;
    Ok(if args.until_restart {
        NodeChange::DrainUntilRestart(span.unwrap_or(SPAN_UNTIL_RESTART))
    } else {
        NodeChange::Drain(span.unwrap_or(SPAN))
    })
}

fn target(global: &Global, args: &DrainArgs, own_node: OwnNode) -> anyhow::Result<Target> {
    let Some(node) = args.node else {
        let (node, cluster) = own_node(&args.settings)?;
        return Ok(Target { node, cluster, is_local: true });
    };
    Ok(Target { node: NodeId::new(node), cluster: context::target(global)?, is_local: false })
}

/// Drains the node and waits, and keeps `noted` updated with the remaining leaderships.
async fn drained(
    target: &Target,
    change: NodeChange,
    is_decision_enough: bool,
    noted: &RefCell<Option<RemainingLeaderships>>,
) -> anyhow::Result<()> {
    let admin = connect::to(&target.cluster).await?.admin();
    let node = target.node.get();
    if target.is_local && !is_drain_useful(&admin, target.node).await? {
        return Ok(());
    }
    if let Err(error) = admin.change_node(target.node, change).await {
        // The node may have been removed from the cluster since its last metadata update. A removed
        // node leads no shards.
        if target.is_local && admin.describe_cluster().await?.removed_nodes.contains(&node) {
            output::note(&format!("node {node} was removed: there is nothing to hand over"));
            return Ok(());
        }
        return Err(error.into());
    }
    if is_decision_enough {
        return Ok(());
    }
    let look = |cluster: &ClusterDescription| {
        let left = RemainingLeaderships::of(cluster, node);
        let words = || format!("node {node} leads {}", left::named(&left.pending));
        let pending = (!left.pending.is_empty()).then(|| (left.pending.len(), words()));
        noted.replace(Some(left));
        pending
    };
    let waited = if target.is_local {
        waiting::wait_until_done(|| admin.describe_cluster_at(target.node), look).await
    } else {
        waiting::wait_until_done(|| admin.describe_cluster(), look).await
    };
    waited.with_context(|| format!("node {node} may still lead some shards"))?;
    output::note(&format!(
        "node {node} leads no shard that another node could lead: it may be stopped"
    ));
    let skipped = noted.borrow().as_ref().map(RemainingLeaderships::skipped).unwrap_or_default();
    skipped.iter().for_each(|sentence| output::note(sentence));
    Ok(())
}

/// Whether the node is a member of the cluster and another node could take over its leaderships.
/// Otherwise a drain has no benefit.
async fn is_drain_useful(admin: &Admin, node: NodeId) -> anyhow::Result<bool> {
    let cluster = match admin.describe_cluster_at(node).await {
        Ok(cluster) => cluster,
        Err(error) if error.is_unavailable() => return Err(error.into()),
        // The cluster does not list the node, or a different node responds at its address.
        Err(error) => {
            let cluster = admin.describe_cluster().await?;
            if cluster.nodes.iter().any(|known| known.node_id == node.get()) {
                return Err(error.into());
            }
            cluster
        }
    };
    let useless = left::why_useless(&cluster, node.get());
    if let Some(why) = &useless {
        output::note(&format!("{why}: there is nothing to hand over"));
    }
    Ok(useless.is_none())
}

/// The error for a drain that did not complete within the timeout.
fn late(node: NodeId, limit: Duration, left: Option<&RemainingLeaderships>) -> anyhow::Error {
    let limit = limit.as_secs_f64();
    let message = match left {
        Some(left) if !left.pending.is_empty() => {
            let pending = left::named(&left.pending);
            format!(
                "node {node} still leads {pending} after {limit} s; leadership moves when it stops"
            )
        }
        Some(_) => format!("after {limit} s it is not certain yet that node {node} leads nothing"),
        None => format!(
            "the drain of node {node} was not accepted within {limit} s: a majority of the nodes \
             may be down. Its leaderships move when it stops"
        ),
    };
    Failure::with_code(UNAVAILABLE, message)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Command, Invocation, NodeVerb};
    use quipu_insight::doctor::samples;

    fn args(words: &[&str]) -> Result<DrainArgs, clap::Error> {
        let words = ["quipu", "node", "drain"].iter().chain(words);
        let Command::Node(NodeVerb::Drain(args)) = Invocation::try_parse_from(words)?.command
        else {
            panic!("parsed as another subcommand")
        };
        Ok(args)
    }

    #[test]
    fn a_drain_names_one_node() {
        assert!(args(&["2"]).is_ok());
        assert!(args(&["--local"]).is_ok());
        assert!(args(&[]).is_err(), "which?");
        assert!(args(&["2", "--local"]).is_err(), "a node id and --local are mutually exclusive");
        assert!(
            args(&["2", "--timeout", "1s", "--no-wait"]).is_err(),
            "--timeout and --no-wait are mutually exclusive"
        );
    }

    #[test]
    fn a_drain_has_an_end() {
        let of =
            |words: &[&str]| change(&args(words).expect("words")).expect("the duration is valid");
        assert_eq!(of(&["2"]), NodeChange::Drain(SPAN));
        assert_eq!(of(&["2", "--for", "5m"]), NodeChange::Drain(Duration::from_secs(300)));
        let restart = ["--local", "--until-restart"];
        assert_eq!(of(&restart), NodeChange::DrainUntilRestart(SPAN_UNTIL_RESTART));
        let named = [&restart[..], &["--for", "5m"]].concat();
        assert_eq!(of(&named), NodeChange::DrainUntilRestart(Duration::from_secs(300)));
    }

    #[test]
    fn a_drain_that_times_out_lists_the_remaining_leaderships() {
        let of = |left: Option<&RemainingLeaderships>| {
            let error = late(NodeId::new(2), Duration::from_millis(1500), left);
            let code = error.downcast_ref::<Failure>().map(|failure| failure.code);
            assert_eq!(code, Some(UNAVAILABLE));
            error.to_string()
        };
        let left = RemainingLeaderships::of(&samples::cluster(3), 2);
        assert_eq!(
            of(Some(&left)),
            "node 2 still leads shard 2 after 1.5 s; leadership moves when it stops"
        );
        assert!(of(Some(&RemainingLeaderships::default())).contains("not certain"));
        assert!(of(None).contains("a majority"));
    }
}

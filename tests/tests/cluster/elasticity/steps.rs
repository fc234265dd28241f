//! A node crashes during a move, and the move still completes.

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{Admin, NodeId, ShardId};
use quipu_testkit::until;

use crate::cluster::elasticity::rig::{MOVE_WAIT, Rig, TRIES};

/// A failpoint, and the number of hits to skip before it triggers.
pub(crate) struct Case {
    point: &'static str,
    skip: u32,
}

const fn case(point: &'static str, skip: u32) -> Case {
    Case { point, skip }
}

/// The steps of a move, and the cleanup on the node that the replica leaves.
pub(crate) const CASES: &[Case] = &[
    case("broker.replicas.step.before", 0),
    case("broker.replicas.step.after", 0),
    case("broker.replicas.step.before", 1),
    case("broker.replicas.step.after", 1),
    case("broker.replicas.step.before", 2),
    case("shard.evict.noted", 0),
    case("shard.evict.journal-removed", 0),
    case("shard.evict.dirs-removed", 0),
];

/// Moves a shard while its leader, or the node that it leaves, crashes at the failpoint and
/// restarts.
pub(crate) async fn crash_at_step(
    rig: &mut Rig,
    case: &Case,
    shard: ShardId,
    to: &[NodeId],
) -> Result<()> {
    let spec = match case.skip {
        0 => format!("{}=crash", case.point),
        skip => format!("{}={skip}*off->crash", case.point),
    };
    let ran = course(rig, case, shard, to, &spec).await;
    ran.with_context(|| format!("{spec}, to {to:?}"))
}

async fn course(
    rig: &mut Rig,
    case: &Case,
    shard: ShardId,
    to: &[NodeId],
    spec: &str,
) -> Result<()> {
    let home = rig.nodes_of(shard).await?;
    for _ in 0..TRIES {
        let target = if case.point.starts_with("shard.evict") {
            let left = home.iter().find(|node| !to.contains(node));
            left.context("the move leaves no node")?.get()
        } else {
            rig.leader_of(shard).await?
        };
        if rig.dies(target, spec, Box::pin(move_to(rig.admin(), shard, to))).await? {
            rig.moves_end().await?;
            ensure!(rig.nodes_of(shard).await? == to, "the shard is not on the target nodes");
            return rig.cluster.wait_healthy().await;
        }
        rig.admin().move_replicas(shard, &home).await?;
        rig.moves_end().await?;
    }
    bail!("the armed node did not reach the failpoint in {TRIES} moves")
}

/// Moves a shard and resolves once the move is complete.
async fn move_to(admin: Admin, shard: ShardId, to: &[NodeId]) -> Result<()> {
    admin.move_replicas(shard, to).await?;
    until("the shard to arrive", MOVE_WAIT, async || {
        let cluster = admin.describe_cluster().await?;
        let found = cluster.shards.iter().find(|known| known.shard == shard.get());
        let found = found.context("the shard is not in the cluster")?;
        let is_there = found.replicas.iter().copied().eq(to.iter().map(|node| node.get()));
        ensure!(is_there && found.leaving.is_empty(), "{found:?}");
        Ok(())
    })
    .await
}

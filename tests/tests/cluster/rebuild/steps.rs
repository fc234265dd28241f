//! The node that performs a step of a rebuild crashes at that step, and the rebuild still
//! completes.

use std::os::unix::process::ExitStatusExt;

use anyhow::{Context, Result, ensure};
use quipu_testkit::{failpoints, until};

use crate::cluster::elasticity::rig::{MOVE_WAIT, Rig};
use crate::cluster::rebuild::damage::Damage;
use crate::cluster::rebuild::damaged_node::is_rebuilt;

/// SIGKILL.
const KILLED: i32 = 9;

/// A failpoint, the number of hits to skip before it triggers, and the node that crashes there.
pub(crate) struct Case {
    point: &'static str,
    skip: u32,
    crashing: CrashingNode,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CrashingNode {
    /// The node that was damaged.
    Damaged,
    /// The node that the damaged node contacts first.
    Contacted,
}

const fn patient(point: &'static str, skip: u32) -> Case {
    Case { point, skip, crashing: CrashingNode::Damaged }
}

const fn asked(point: &'static str) -> Case {
    Case { point, skip: 0, crashing: CrashingNode::Contacted }
}

pub(crate) const CASES: &[Case] = &[
    patient("metadata.rebuild.asking", 0),
    patient("metadata.rebuild.granted", 0),
    patient("metadata.rebuild.noted", 0),
    patient("metadata.rebuild.moved", 0),
    patient("metadata.rebuild.moved", 2),
    patient("metadata.rebuild.aside", 0),
    patient("metadata.rebuild.end.before", 0),
    patient("metadata.rebuild.end.after", 0),
    patient("shard.install.partitions-filled", 0),
    asked("metadata.rebuild.grant.before"),
    asked("metadata.rebuild.grant.after"),
];

/// Damages a node, then crashes and restarts it, or the node that it contacts, at a failpoint.
pub(crate) async fn crash_at_step(rig: &mut Rig, case: &Case) -> Result<()> {
    let spec = match case.skip {
        0 => format!("{}=crash", case.point),
        skip => format!("{}={skip}*off->crash", case.point),
    };
    course(rig, case, &spec).await.with_context(|| spec.clone())
}

async fn course(rig: &mut Rig, case: &Case, spec: &str) -> Result<()> {
    let controller = rig
        .admin()
        .describe_cluster()
        .await?
        .controller
        .context("the cluster has no controller")?;
    let node = controller % 3 + 1;
    let damage = Damage::to(rig, node).await?;
    let target = match case.crashing {
        CrashingNode::Damaged => {
            rig.cluster.node(node).arm(spec);
            rig.cluster.node(node).start()?;
            node
        }
        CrashingNode::Contacted => {
            let first = if node == 1 { 2 } else { 1 };
            let address = rig.cluster.node(first).metrics_address();
            failpoints::arm(address, spec).await?;
            rig.cluster.node(node).start()?;
            first
        }
    };
    let status = rig.cluster.node(target).wait_exit(MOVE_WAIT).await;
    let status = status.with_context(|| rig.cluster.tails())?;
    ensure!(status.signal() == Some(KILLED), "node {target} exited on its own: {status}");
    rig.cluster.node(target).start()?;
    is_rebuilt(rig, &damage).await.map(drop)
}

/// Waits until a node's log contains `spec`.
pub(crate) async fn says(rig: &mut Rig, node: u64, text: &str) -> Result<()> {
    until(text, MOVE_WAIT, async || {
        let nodes = rig.cluster.nodes().iter();
        let log = nodes.filter(|it| it.id() == node).map(|it| it.log()).collect::<String>();
        ensure!(log.contains(text), "the log does not contain the text yet");
        Ok(())
    })
    .await
}

//! The node that performs a step of a rebuild crashes at that step, and the rebuild still
//! completes.

use std::os::unix::process::ExitStatusExt;

use anyhow::{Context, Result, ensure};
use quipu_testkit::{failpoints, until};

use crate::cluster::elasticity::field::{Field, MOVE_WAIT};
use crate::cluster::rebuild::damage::Damage;
use crate::cluster::rebuild::patient::is_rebuilt;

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
pub(crate) async fn dies_on_the_way(field: &mut Field, case: &Case) -> Result<()> {
    let words = match case.skip {
        0 => format!("{}=crash", case.point),
        skip => format!("{}={skip}*off->crash", case.point),
    };
    course(field, case, &words).await.with_context(|| words.clone())
}

async fn course(field: &mut Field, case: &Case, words: &str) -> Result<()> {
    let controller = field
        .admin()
        .describe_cluster()
        .await?
        .controller
        .context("the cluster has no controller")?;
    let node = controller % 3 + 1;
    let damage = Damage::to(field, node).await?;
    let target = match case.crashing {
        CrashingNode::Damaged => {
            field.cluster.node(node).arm(words);
            field.cluster.node(node).start()?;
            node
        }
        CrashingNode::Contacted => {
            let first = if node == 1 { 2 } else { 1 };
            let address = field.cluster.node(first).metrics_address();
            failpoints::arm(address, words).await?;
            field.cluster.node(node).start()?;
            first
        }
    };
    let status = field.cluster.node(target).wait_exit(MOVE_WAIT).await;
    let status = status.with_context(|| field.cluster.tails())?;
    ensure!(status.signal() == Some(KILLED), "node {target} exited on its own: {status}");
    field.cluster.node(target).start()?;
    is_rebuilt(field, &damage).await.map(drop)
}

/// Waits until a node's log contains `words`.
pub(crate) async fn says(field: &mut Field, node: u64, words: &str) -> Result<()> {
    until(words, MOVE_WAIT, async || {
        let nodes = field.cluster.nodes().iter();
        let log = nodes.filter(|it| it.id() == node).map(|it| it.log()).collect::<String>();
        ensure!(log.contains(words), "the log does not contain the text yet");
        Ok(())
    })
    .await
}

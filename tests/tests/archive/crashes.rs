//! A crash during an upload, a release or a sweep loses no record and leaks no object.

use anyhow::{Context, Result};
use quipu_testkit::until;

use super::history::{BEFORE_PUT, TOPIC};
use super::rig::{Rig, WAIT};

/// The steps that take a record from the disk to the archive.
const POINTS: [&str; 5] = [
    BEFORE_PUT,
    "archive.commit.before",
    "archive.commit.after",
    "segment.remove.before",
    "segment.remove.after",
];

async fn crash_while_archiving(rig: &mut Rig, point: &str, number: u64) -> Result<()> {
    let leader = rig.steady_leader().await?;
    let end = number + 1;
    if point == BEFORE_PUT {
        rig.arm_node(leader, &format!("{point}=crash")).await?;
        rig.fill(TOPIC, number..end).await?;
    } else {
        // A sweep also commits, and must not be the first to reach the point.
        rig.hold_upload(leader, Box::pin(rig.fill(TOPIC, number..end))).await?;
        rig.arm_node(leader, &format!("{point}=crash;{BEFORE_PUT}=off")).await?;
    }

    rig.restart_crashed(leader).await?;
    rig.cluster.wait_healthy().await?;
    rig.wait_released(TOPIC).await?;
    rig.wait_swept(0..end).await?;

    // The node that has crashed serves the read.
    rig.steady_leader().await?;
    rig.check_history(0..end).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn the_archive_survives_a_crash_at_every_step() -> Result<()> {
    let mut rig = Rig::with_topic(3, &[]).await?;
    let mut end = 0;
    for point in POINTS {
        Box::pin(crash_while_archiving(&mut rig, point, end)).await.context(point)?;
        end += 1;
    }

    let leader = rig.steady_leader().await?;
    rig.arm_node(leader, "archive.delete.before=crash").await?;
    until("the trim", WAIT, async || {
        Ok(rig.client.admin().delete_records(TOPIC, 0, Some(2)).await?)
    })
    .await?;
    rig.restart_crashed(leader).await?;

    rig.wait_swept(2..end).await?;
    rig.cluster.wait_healthy().await?;
    rig.check_history(2..end).await
}

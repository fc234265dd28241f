//! A second topic, whose records are deleted as they arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use quipu_client::{NewTopic, NodeId};
use quipu_testkit::{NodeProcess, replicas};

use crate::storage::crash_points::cases::{Case, Role, Subject};
use crate::storage::crash_points::reach::{forever, while_driven};
use crate::storage::crash_points::rig::Rig;
use crate::storage::crash_points::workload::{Size, Workload};

const TOPIC: &str = "trimmed";

/// Crashes a node while it deletes records, restarts it, and checks that acknowledged deletions
/// hold on every node. The node is down again when this returns.
pub(crate) async fn crash(rig: &mut Rig, case: &Case, role: Role) -> Result<u64> {
    let new = NewTopic::new(TOPIC).set("segment-bytes", "1MiB");
    rig.client.admin().create_topic(new).await?;
    let mut load = Workload::start(&rig.client, TOPIC, Size::Bulk)?;
    load.goes_on(1).await?;
    let target = rig.pick(Subject::Records, role, TOPIC).await?;
    let log_start = Arc::<AtomicU64>::default();
    let trimming = trim(rig, Arc::clone(&log_start));
    while_driven(rig, target, &format!("{}=crash", case.point), trimming).await?;
    rig.cluster.node(target).start()?;
    load.end().await?;
    rig.cluster.wait_healthy().await?;
    replicas::are_identical(&rig.cluster, TOPIC, 1).await?;
    let said = log_start.load(Ordering::Acquire);
    for id in rig.cluster.nodes().iter().map(NodeProcess::id) {
        let found = rig.client.admin().partition_checksum(NodeId::new(id), TOPIC, 0).await?;
        ensure!(
            found.log_start >= said,
            "node {id} has {found:?}, but the log start {said} was acknowledged"
        );
    }
    rig.client.admin().delete_topic(TOPIC).await?;
    rig.cluster.node(target).kill()?;
    Ok(target)
}

/// Repeatedly deletes all records, retrying on failure.
fn trim(rig: &Rig, log_start: Arc<AtomicU64>) -> impl Future<Output = ()> + 'static {
    let client = rig.client.clone();
    forever(async move |_| {
        if let Ok(found) = client.admin().delete_records(TOPIC, 0, None).await {
            log_start.fetch_max(found, Ordering::AcqRel);
        }
    })
}

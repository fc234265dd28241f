//! Checks on the node that was damaged.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_testkit::until;

use crate::cluster::elasticity::rig::{MOVE_WAIT, Rig};
use crate::cluster::rebuild::damage::{Damage, quarantines};

/// Node ids are below this value, and the ids of new replicas are above it.
const REPLICA_ID_FIRST: u64 = 1 << 32;
/// Longer than a node keeps retrying before it gives up.
const GIVE_UP_WAIT: Duration = Duration::from_secs(90);

/// The node that leads the fewest shards.
pub(crate) async fn leads_least(rig: &Rig) -> Result<u64> {
    let led = led(rig).await?;
    led.into_iter().min_by_key(|(_, led)| *led).map(|(node, _)| node).context("nodes")
}

/// The node that leads the most shards, excluding `but`.
pub(crate) async fn busiest(rig: &Rig, but: u64) -> Result<u64> {
    let led = led(rig).await?.into_iter().filter(|(node, _)| *node != but);
    led.max_by_key(|(_, led)| *led).map(|(node, _)| node).context("nodes")
}

async fn led(rig: &Rig) -> Result<BTreeMap<u64, usize>> {
    let cluster = rig.admin().describe_cluster().await?;
    let mut led: BTreeMap<u64, usize> =
        cluster.nodes.iter().map(|node| (node.node_id, 0)).collect();
    for leader in cluster.shards.iter().filter_map(|shard| shard.leader) {
        *led.entry(leader).or_default() += 1;
    }
    Ok(led)
}

/// Waits until the node has all its replicas again. Returns its replica id in the metadata group.
pub(crate) async fn is_rebuilt(rig: &mut Rig, damage: &Damage) -> Result<u64> {
    let node = damage.node;
    until("a rebuilt node", MOVE_WAIT, async || {
        let cluster = rig.admin().describe_cluster().await?;
        ensure!(cluster.problems.is_empty(), "{:?}", cluster.problems);
        let moving = cluster.shards.iter().find(|shard| !shard.leaving.is_empty());
        ensure!(moving.is_none(), "{moving:?}");
        Ok(())
    })
    .await
    .with_context(|| rig.cluster.tails())?;
    rig.cluster.wait_healthy().await?;
    let data = rig.cluster.node(node).dir().join("data");
    let version = std::fs::read_to_string(data.join("VERSION"))?;
    let (json, _) = version.trim_end().rsplit_once('\n').context("VERSION has no checksum line")?;
    let version: serde_json::Value = serde_json::from_str(json)?;
    ensure!(version.get("rebuild").is_none(), "the rebuild has not finished: {version}");
    let replica = version["replica"].as_u64().with_context(|| format!("no new id: {version}"))?;
    ensure!(replica >= REPLICA_ID_FIRST, "{version}");

    let folders = quarantines(&data)?;
    ensure!(folders.len() == damage.quarantines + 1, "{folders:?}");
    let folder = folders.last().context("there is no quarantine directory")?;
    for name in ["journal", "meta", "partitions"] {
        let mut place = folder.join(name);
        if !place.exists() {
            // A directory on a dedicated disk is quarantined on that disk.
            place = std::fs::read_to_string(folder.join(name.to_uppercase()))?.trim_end().into();
        }
        // Short logs have no files yet.
        let has_files = std::fs::read_dir(place)?.next().is_some();
        ensure!(has_files || name == "partitions", "{name} is empty");
    }
    let reason = std::fs::read_to_string(folder.join("REASON"))?;
    ensure!(reason.contains("damaged"), "{reason}");

    let log = rig.cluster.node(node).log().split_off(damage.log);
    let opened: Vec<u64> = log
        .lines()
        .filter(|line| line.contains("opened a shard"))
        .map(|line| {
            let id = line.split("replica=").nth(1).and_then(|rest| rest.split(' ').next());
            Ok(id.with_context(|| line.to_owned())?.parse()?)
        })
        .collect::<Result<_>>()?;
    ensure!(!opened.is_empty(), "the node opened no shard: {log}");
    // Every replica in this part of the log must be new. The journal was already damaged at the
    // first start that the log covers, so the node cannot have opened an old replica before it
    // requested the rebuild.
    ensure!(opened.iter().all(|id| *id > REPLICA_ID_FIRST), "{opened:?}");
    let last = opened.iter().rev().take(rig.admin().describe_cluster().await?.shards.len() - 1);
    let last: Vec<u64> = last.copied().collect();
    ensure!(last.iter().all(|id| *id > replica), "{replica} and {last:?}");
    rig.goes_on().await?;
    Ok(replica)
}

/// Checks that the node exits on its own and that its last log line contains all of `phrases`.
pub(crate) async fn gives_up(rig: &mut Rig, node: u64, phrases: &[&str]) -> Result<()> {
    let process = rig.cluster.node(node);
    let status = process.wait_exit(GIVE_UP_WAIT).await;
    let log = process.log();
    let last = log.lines().last().unwrap_or_default();
    let status = status.with_context(|| last.to_owned())?;
    ensure!(status.code() == Some(1), "{status}: {last}");
    for phrase in phrases {
        ensure!(last.contains(phrase), "wanted {phrase:?}: {last}");
    }
    Ok(())
}

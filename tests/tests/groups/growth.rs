//! Partitions that are added while a group reads.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use quipu_client::Start;
use quipu_testkit::until;

use crate::groups::harness::{
    Handled, Log, Member, WAIT, handles_all, is_drained, keep_publishing, key, owners, publish,
    shared,
};

const BEFORE: u32 = 2;
const AFTER: u32 = 6;
/// The number of records that are published before the subscription.
const OLD: usize = 100;

/// A group that started at the latest offset reads partitions that are added later from their
/// beginning. Each partition, and each key within it, is read in order and exactly once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_picks_up_partitions_that_are_added_under_load() -> Result<()> {
    let (cluster, client) = shared(BEFORE).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    publish(&client, topic, 0..OLD).await?;
    // Give the members their own client, so that they do not share metadata with the admin client.
    let readers = cluster.client().await?;
    let log = Log::default();
    let member = || readers.subscribe([topic]).group(group).start_at(Start::Latest);
    let one = Member::start("one", member(), &log).await?;
    let two = Member::start("two", member(), &log).await?;
    owners(&client, group, 2).await?;
    let mut load = keep_publishing(&client, topic, OLD)?;
    reads(&log, BEFORE).await?;
    let grown = client.admin().add_partitions(topic, AFTER).await?;
    ensure!((grown.before, grown.is_changed) == (BEFORE, true), "{grown:?}");
    reads(&log, AFTER).await?;
    let expected = load.end().await?;
    handles_all(&log, &expected).await?;
    is_drained(&client, group).await?;
    let owned = owners(&client, group, 2).await?;
    ensure!(owned.len() == usize::try_from(AFTER)?, "{owned:?}");
    one.leave().await?;
    two.leave().await?;
    ensure!(log.values() == expected, "records from before the subscription were read");
    let all = log.all();
    is_in_order(&all)?;
    for partition in BEFORE..AFTER {
        let first = all.iter().find(|handled| handled.partition == partition);
        let first = first.with_context(|| format!("partition {partition} was not read"))?;
        ensure!(
            first.offset == 0,
            "partition {partition} was read starting at offset {}",
            first.offset
        );
    }
    Ok(())
}

/// Waits until records from `partitions` different partitions have been processed.
async fn reads(log: &Log, partitions: u32) -> Result<()> {
    until("records of all partitions", WAIT, || async {
        let read: BTreeSet<u32> = log.all().into_iter().map(|handled| handled.partition).collect();
        ensure!(read.len() == usize::try_from(partitions)?, "only partitions {read:?} were read");
        Ok(())
    })
    .await
}

/// Checks that each partition's offsets are consecutive across all members, and that each key's
/// numbers increase.
fn is_in_order(handled: &[Handled]) -> Result<()> {
    let mut offsets: BTreeMap<u32, u64> = BTreeMap::new();
    let mut numbers: BTreeMap<(u32, String), usize> = BTreeMap::new();
    for Handled { partition, offset, value, .. } in handled {
        if let Some(before) = offsets.insert(*partition, *offset) {
            ensure!(
                before + 1 == *offset,
                "in partition {partition}, offset {offset} follows {before}"
            );
        }
        let number: usize = value.rsplit('-').next().context("the value has no number")?.parse()?;
        if let Some(before) = numbers.insert((*partition, key(number)), number) {
            ensure!(before < number, "in partition {partition}, number {number} follows {before}");
        }
    }
    Ok(())
}

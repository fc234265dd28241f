//! The end of a run: reads all records again from the start and compares the replicas.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use quipu_client::{Client, NodeId};
use quipu_testkit::until;

use super::admin::offsets;
use super::fetcher::{fetch, next_of};
use super::place::WorkloadPartition;
use super::raw_client::RawClient;
use crate::history::{Event, Failure, Recorder, ReplicaSeen, Session};

/// Timeout for reading a partition.
const READ_WAIT: Duration = Duration::from_secs(120);
/// Timeout for the replicas to converge.
const ALIKE_WAIT: Duration = Duration::from_secs(60);
/// A fetch wait that makes the node respond immediately with whatever is available.
const AT_ONCE_MS: u32 = 1;

/// Reads every partition from its log start up to the high watermark in a response.
pub(super) async fn read_all(recorder: &Recorder, raw: &mut RawClient) -> Result<()> {
    let session = recorder.session(None);
    for place in WorkloadPartition::all() {
        let (mut position, _) = bounds(&session, raw, &place).await?;
        loop {
            let (next, end) = step(&session, raw, &place, position).await?;
            position = next;
            // A fetch may not report the end of an empty partition, or of one that retention has
            // just emptied.
            let end = match end {
                Some(end) => end,
                None => bounds(&session, raw, &place).await?.1,
            };
            if position >= end {
                break;
            }
        }
    }
    Ok(())
}

async fn bounds(
    session: &Session,
    raw: &mut RawClient,
    place: &WorkloadPartition,
) -> Result<(u64, u64)> {
    let raw = tokio::sync::Mutex::new(raw);
    until("the bounds of a partition", READ_WAIT, || async {
        let mut raw = raw.lock().await;
        raw.refresh_leaders().await?;
        let node = raw.leader(place).context("no leader")?;
        offsets(session, &raw, node, place).await.map_err(|error| anyhow!("{}", error.code))
    })
    .await
}

/// Retries a fetch until it succeeds. Returns the next offset to read and the reported log end.
async fn step(
    session: &Session,
    raw: &mut RawClient,
    place: &WorkloadPartition,
    from: u64,
) -> Result<(u64, Option<u64>)> {
    let raw = tokio::sync::Mutex::new(raw);
    until("a fetch to succeed", READ_WAIT, || async {
        let mut raw = raw.lock().await;
        let node = raw.leader(place).context("no leader")?;
        match fetch(session, &raw, node, place, from, AT_ONCE_MS).await {
            Ok(polled) if polled.batches.is_empty() && polled.high_watermark > Some(from) => {
                Err(anyhow!("offset {from} of {} is still being loaded", polled.partition))
            }
            Ok(polled) => Ok((next_of(&polled, from), polled.high_watermark)),
            // Retention may delete records between two fetches.
            Err(Failure { log_start: Some(start), .. }) if start > from => Ok((start, None)),
            Err(error) => {
                raw.refresh_leaders().await?;
                Err(anyhow!("{}", error.code))
            }
        }
    })
    .await
}

/// Compares the replicas of every partition once all have the same bounds. Their checksums start
/// at the archive end, so their local starts may differ.
pub(super) async fn compare(recorder: &Recorder, client: &Client, round: u64) -> Result<()> {
    let admin = client.admin();
    for place in WorkloadPartition::all() {
        let alike = until("replicas of the same length", ALIKE_WAIT, || async {
            let mut found = Vec::new();
            let topic = admin.describe_topic(&place.topic).await?;
            let partition = topic.partitions.into_iter().find(|it| it.index == place.index);
            for node in partition.context("the partition does not exist")?.replicas {
                let id = NodeId::new(node);
                found.push(admin.partition_checksum(id, &place.topic, place.index).await?);
            }
            let bounds = |at: usize| (found[at].log_start, found[at].high_watermark);
            ensure!((1..found.len()).all(|at| bounds(at) == bounds(0)), "{found:?}");

            let node = NodeId::new(found[0].node_id);
            let first = admin.describe_replica(node, &place.topic, place.index).await?;
            Ok((found, first.log_start.context("the partition is not open")?))
        });
        let (replicas, log_start) = alike.await?;
        for replica in replicas {
            let seen = ReplicaSeen {
                partition: place.name(),
                term: 0,
                vote: None,
                committed: 0,
                applied: 0,
                log_start: replica.log_start.min(log_start),
                end: replica.high_watermark,
                round: Some(round),
                digest: Some(u64::from(replica.crc32c)),
                producers: None,
                groups: None,
            };
            recorder.observe(Some(replica.node_id), Event::Replica(seen));
        }
    }
    Ok(())
}

//! Appends to an archived store need its index, and not the bucket.

use std::fs;

use anyhow::{Context, Result, ensure};
use quipu_client::stream::{Expected, LABEL_HEADER};
use quipu_client::{Client, NewRecord, NewTopic, NodeId, ShardId};
use quipu_testkit::{replicas, until};

use super::rig::{Rig, WAIT, archived, value};

const STORE: &str = "cases";
const STREAM: &str = "case-1";
/// The number of archived events.
const HEAD: u64 = 40;

fn event(revision: u64) -> NewRecord {
    NewRecord::new(STORE, value(revision)).header("ce_id", revision.to_string())
}

async fn start() -> Result<Rig> {
    let rig = Rig::start(&[]).await?;
    rig.client.admin().create_topic(archived(NewTopic::store(STORE).partitions(1))).await?;
    for revision in 1..=HEAD {
        rig.client.streams().append(STORE, STREAM, Expected::Any, vec![event(revision)]).await?;
    }
    rig.wait_released(STORE).await?;
    Ok(rig)
}

async fn preferred_leader(client: &Client) -> Result<u64> {
    until("the preferred leader", WAIT, || replicas::preferred_leader(client, STORE)).await
}

/// Checks that the leader knows the archived revisions and ids, and appends a labelled event.
async fn check_appends(client: &Client, head: u64) -> Result<()> {
    let streams = client.streams();
    let next = vec![event(head + 1).header(LABEL_HEADER, "open - filed")];

    let stale = streams.append(STORE, STREAM, Expected::Revision(1), next.clone()).await;
    let error = stale.err().context("a stale revision was accepted")?;
    ensure!(error.actual_revision() == Some(head), "{error}");

    let repeated = streams.append(STORE, STREAM, Expected::Any, vec![event(1)]).await?;
    ensure!(repeated.receipt.is_duplicate && repeated.first_revision == 1, "{repeated:?}");

    let appended = streams.append(STORE, STREAM, Expected::Revision(head), next).await?;
    ensure!(appended.last_revision == head + 1, "{appended:?}");
    Ok(())
}

async fn check_events(client: &Client, head: u64) -> Result<()> {
    let page = client.streams().read_all(STORE, STREAM, 1).await?;
    let values = page.events.into_iter().filter_map(|event| event.value);
    ensure!(values.eq((1..=head).map(value)), "the stream does not have its {head} events");
    Ok(())
}

/// A rebuild of the index would need the bucket.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for a release, and for a flush of the indexes"]
async fn an_idle_store_restarts_without_a_rebuild() -> Result<()> {
    let mut rig = Box::pin(start()).await?;
    rig.restart_in_outage().await?;
    preferred_leader(&rig.client).await?;
    Box::pin(check_appends(&rig.client, HEAD)).await?;

    rig.bucket.end_outage()?;
    check_events(&rig.client, HEAD + 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for a release, and for two changes of leader"]
async fn a_leader_without_its_index_hands_over_until_it_has_read_the_archive() -> Result<()> {
    let mut rig = Box::pin(start()).await?;
    let admin = rig.client.admin();
    let shard = ShardId::new(admin.describe_topic(STORE).await?.partitions[0].shard);
    let id = preferred_leader(&rig.client).await? % 3 + 1;

    rig.bucket.start_outage()?;
    let node = rig.cluster.node(id);
    node.kill()?;
    fs::remove_dir_all(node.dir().join("data/index"))?;
    node.start()?;

    let transfer = async || anyhow::Ok(admin.transfer_leader(shard, NodeId::new(id)).await?);
    until("the node to lead", WAIT, transfer).await?;
    until("the node to hand over", WAIT, async || {
        ensure!(node.log().contains("leadership moved to a replica whose indexes are ready"));
        Ok(())
    })
    .await?;
    Box::pin(check_appends(&rig.client, HEAD)).await?;

    rig.bucket.end_outage()?;
    ensure!(preferred_leader(&rig.client).await? == id);
    Box::pin(check_appends(&rig.client, HEAD + 1)).await?;
    check_events(&rig.client, HEAD + 2).await
}

//! Streams and their index follow the log through failures, moves and recoveries.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use quipu_client::stream::Expected;
use quipu_client::{Client, NewRecord, NewTopic, NodeId, Record, ShardId};
use quipu_testkit::{Cluster, read_all, replicas, until};
use tokio::sync::watch;

use crate::cluster::recover::{data, recover, said};
use crate::queues::cluster::{TOPIC as STORE, move_to};

const WAIT: Duration = Duration::from_secs(120);
const STREAMS: [&str; 3] = ["a", "ab", "b"];

async fn start() -> Result<(Cluster, Client)> {
    let cluster = Cluster::start().await?;
    let client = Client::builder(&cluster.url()).connect().await?;
    client.admin().create_topic(NewTopic::store(STORE).partitions(1)).await?;
    Ok((cluster, client))
}

async fn leader(client: &Client) -> Result<u64> {
    let find =
        async || client.admin().describe_topic(STORE).await?.partitions[0].leader.context("none");
    until("a leader", WAIT, find).await
}

fn event(id: &str) -> NewRecord {
    NewRecord::new(STORE, id.to_owned()).header("ce_id", id.to_owned())
}

fn place(record: &Record) -> (u64, String) {
    (record.revision().unwrap_or(0), record.header_text("ce_id").unwrap_or_default().to_owned())
}

/// Checks that a stream equals a filter of the log and has no holes. Returns its revisions and ids.
async fn compared(client: &Client, stream: &str) -> Result<Vec<(u64, String)>> {
    let page = client.streams().read_all(STORE, stream, 1).await?;
    let mut log = read_all(client, STORE).await?;
    log.retain(|record| record.key.as_deref() == Some(stream.as_bytes()));
    let [read, log] = [page.events, log].map(|all| all.iter().map(place).collect::<Vec<_>>());
    ensure!(read == log, "stream {stream} has {read:?}, and the log {log:?}");
    ensure!(read.iter().map(|it| it.0).eq(1..=page.head), "{read:?} up to {}", page.head);
    Ok(read)
}

/// Appends an event, and returns its revision. After a conflict it expects the actual revision.
async fn append(client: &Client, id: &str, mut expected: Expected) -> Result<u64> {
    loop {
        match client.streams().append(STORE, "a", expected, vec![event(id)]).await {
            Ok(appended) => {
                ensure!(expected.holds(appended.first_revision - 1), "{id} expected {expected}");
                return Ok(appended.first_revision);
            }
            Err(error) => expected = Expected::Revision(error.actual_revision().ok_or(error)?),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a thousand commits, and up to 99 conflicts for each"]
async fn each_event_of_a_hundred_writers_is_stored_once_while_the_leader_is_killed_twice()
-> Result<()> {
    let (mut cluster, client) = start().await?;
    let (acked, mut progress) = watch::channel(BTreeSet::new());
    let write = async |writer: u32| {
        let mut revision = 0;
        for id in (0..10).map(|number| format!("{writer}-{number}")) {
            revision = append(&client, &id, Expected::Revision(revision)).await?;
            acked.send_modify(|all| _ = all.insert((revision, id)));
        }
        anyhow::Ok(())
    };
    let kill = async {
        for count in [200, 600] {
            progress.wait_for(|all| all.len() >= count).await?;
            let node = cluster.node(leader(&client).await?);
            node.kill()?;
            node.start()?;
        }
        Ok(())
    };
    tokio::try_join!(try_join_all((0..100).map(write)), kill)?;
    let stored = compared(&client, "a").await?;
    ensure!(stored.len() == 1_000 && stored.iter().eq(&*acked.borrow()), "{stored:?}");
    cluster.end();
    Ok(())
}

/// Checks that each stream has `head` events and knows their ids, and appends ten more.
async fn check_and_extend(client: &Client, head: u64, prefix: &str) -> Result<()> {
    let streams = client.streams();
    for stream in STREAMS {
        if let Some((revision, id)) = compared(client, stream).await?.pop() {
            let again = streams.append(STORE, stream, Expected::Any, vec![event(&id)]).await?;
            ensure!(again.receipt.is_duplicate && again.first_revision == revision, "{again:?}");
        }
        let events = (0..10).map(|number| event(&format!("{prefix}-{number}"))).collect();
        let new = streams.append(STORE, stream, Expected::Revision(head), events).await?;
        ensure!(!new.receipt.is_duplicate && new.last_revision == head + 10, "{prefix}: {new:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: restarts three nodes twice, and adds one"]
async fn reads_equal_the_log_after_a_lost_index_a_move_and_a_new_replica() -> Result<()> {
    let (mut cluster, client) = start().await?;
    check_and_extend(&client, 0, "first").await?;
    for (head, fault) in [(10, "deleted"), (20, "damaged")] {
        cluster.kill_all()?;
        for node in 1..=3 {
            let index = data(&mut cluster, node).join("index");
            if fault == "damaged" {
                fs::create_dir_all(&index)?;
                fs::write(index.join("CURRENT"), "noise")?;
            } else if index.exists() {
                fs::remove_dir_all(index)?;
            }
        }
        cluster.start_all()?;
        cluster.wait_healthy().await?;
        check_and_extend(&client, head, fault).await.context(fault)?;
    }
    move_to(&client, leader(&client).await? % 3 + 1).await?;
    check_and_extend(&client, 30, "moved").await?;

    let new = cluster.add_node()?;
    cluster.wait_healthy().await?;
    let shard = client.admin().describe_topic(STORE).await?.partitions[0].shard;
    client.admin().move_replicas(ShardId::new(shard), &[new, 1, 2].map(NodeId::new)).await?;
    let leads = async || (leader(&client).await? == new).then_some(()).context("another leads");
    until("the new replica to lead", WAIT, leads).await?;
    check_and_extend(&client, 40, "new").await?;
    cluster.end();
    Ok(())
}

/// The survivor's index is newer than its log, as after a power loss with a relaxed `journal.flush`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: several restarts"]
async fn the_index_forgets_the_events_that_a_recovery_lost() -> Result<()> {
    let (mut cluster, client) = start().await?;
    let (data, copy) = (data(&mut cluster, 3), cluster.node(3).dir().join("copy"));
    check_and_extend(&client, 0, "kept").await?;
    move_to(&client, 3).await?;
    // A node creates its index when it first needs it, as for this read.
    compared(&client, STREAMS[0]).await?;
    replicas::are_identical(&cluster, STORE, 1).await?;
    cluster.node(3).terminate(WAIT).await?;
    ensure!(Command::new("cp").arg("-a").args([&data, &copy]).status()?.success());
    cluster.node(3).start()?;
    cluster.wait_healthy().await?;
    check_and_extend(&client, 10, "lost").await?;
    replicas::are_identical(&cluster, STORE, 1).await?;
    // The index is flushed every 10 s.
    tokio::time::sleep(Duration::from_secs(12)).await;
    cluster.node(3).terminate(WAIT).await?;
    [1, 2].into_iter().try_for_each(|node| cluster.retire(node))?;
    fs::remove_dir_all(copy.join("index"))?;
    fs::rename(data.join("index"), copy.join("index"))?;
    fs::remove_dir_all(&data)?;
    fs::rename(&copy, &data)?;

    let done = recover(&[&data], &["--yes"], None)?;
    ensure!(done.status.success(), "{}", said(&done));
    cluster.node(3).start()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    check_and_extend(&client, 10, "other").await?;
    check_and_extend(&client, 20, "lost").await?;
    cluster.end();
    Ok(())
}

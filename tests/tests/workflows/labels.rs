//! Labelled streams on real processes.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::stream::{Expected, Filter, LABEL_HEADER, Label, Order, Phase};
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_testkit::{Cluster, read_all, until};

use crate::cli::operator::Operator;
use crate::cluster::recover::data;
use crate::queues::cluster::{TOPIC as STORE, move_to};

const WAIT: Duration = Duration::from_secs(120);

async fn label(
    client: &Client,
    store: &str,
    stream: &str,
    label: &str,
) -> quipu_client::Result<()> {
    let event = NewRecord::new(store, "{}").header(LABEL_HEADER, label.to_owned());
    client.streams().append(store, stream, Expected::Any, vec![event]).await.map(drop)
}

async fn leader(client: &Client) -> Result<u64> {
    let find =
        async || client.admin().describe_topic(STORE).await?.partitions[0].leader.context("none");
    until("a leader", WAIT, find).await
}

/// The name, the head and the label of each stream, by name.
async fn listed(client: &Client, order: Order) -> Result<Vec<(String, (u64, Label))>> {
    let mut all = Vec::new();
    let mut cursor = None::<String>;
    loop {
        let filter = Filter::default();
        let page = client.streams().list(STORE, &filter, order, cursor.as_deref(), 7).await?;
        all.extend(page.streams.into_iter().map(|it| (it.name, (it.head, it.label))));
        cursor = page.cursor;
        if cursor.is_none() {
            all.sort_by(|left, right| left.0.cmp(&right.0));
            return Ok(all);
        }
    }
}

/// Changes five streams and adds five, and then compares the lists and the counts with the log.
async fn extend_and_check(client: &Client, round: usize) -> Result<()> {
    for number in round * 5..round * 5 + 10 {
        let text = ["open 1 new", "closed - done", "stuck - paused"][(number + round) % 3];
        label(client, STORE, &format!("s{number}"), text).await?;
    }

    let mut folded = BTreeMap::new();
    for event in read_all(client, STORE).await? {
        let name = String::from_utf8(event.key.as_deref().context("a key")?.to_vec())?;
        let label: Label = event.header_text(LABEL_HEADER).context("a label")?.parse()?;
        folded.insert(name, (event.revision().context("a revision")?, label));
    }
    let folded = Vec::from_iter(folded);
    ensure!(folded.len() == round * 5 + 10, "{folded:?}");

    for order in [Order::OldestFirst, Order::NewestFirst] {
        assert_eq!(listed(client, order).await?, folded, "round {round}");
    }
    let counts = client.streams().count(STORE, &Filter::default()).await?;
    for phase in Phase::ALL {
        let expected = folded.iter().filter(|(_, (_, label))| label.phase == phase).count();
        assert_eq!(counts.of(phase), expected as u64, "round {round}");
    }
    assert_eq!(counts.overdue(), counts.of(Phase::Open));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: restarts three nodes, and restores a backup into three others"]
async fn lists_equal_the_log_after_a_killed_leader_a_move_a_deleted_index_and_a_restore()
-> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = Client::builder(&cluster.url()).connect().await?;
    client.admin().create_topic(NewTopic::store(STORE).partitions(2)).await?;
    extend_and_check(&client, 0).await?;

    let killed = leader(&client).await?;
    cluster.node(killed).kill()?;
    extend_and_check(&client, 1).await.context("a killed leader")?;
    cluster.node(killed).start()?;
    cluster.wait_healthy().await?;

    move_to(&client, leader(&client).await? % 3 + 1).await?;
    extend_and_check(&client, 2).await.context("a move")?;

    cluster.kill_all()?;
    for node in 1..=3 {
        let index = data(&mut cluster, node).join("index");
        if index.exists() {
            fs::remove_dir_all(index)?;
        }
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    extend_and_check(&client, 3).await.context("a deleted index")?;

    let dir = tempfile::tempdir()?;
    let backup = format!("{}/backup", dir.path().display());
    Operator::of(&cluster)?.run(&["backup", "create", &backup]).await?.good()?;
    cluster.end();
    let cluster = Cluster::start().await?;
    Operator::of(&cluster)?.run(&["backup", "restore", &backup, "--yes"]).await?.good()?;
    extend_and_check(&cluster.client().await?, 4).await.context("a restore")?;
    cluster.end();
    Ok(())
}

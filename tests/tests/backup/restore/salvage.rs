//! A damaged object, or a shard without a leader, costs only its own events.

use std::fs;

use anyhow::{Context, Result, ensure};
use quipu_client::queue::NewQueue;
use quipu_client::stream::Expected;
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_testkit::{read_all, replicas};

use super::{WAIT, expect};
use crate::backup::{cluster_of, create, data_files, publish};
use crate::cli::operator::Operator;

async fn offsets(client: &Client, topic: &str) -> Result<Vec<u64>> {
    Ok(read_all(client, topic).await?.iter().map(|record| record.offset).collect())
}

async fn append(client: &Client, revision: u64) -> Result<()> {
    let expected = if revision == 0 { Expected::NoStream } else { Expected::Revision(revision) };
    let event = NewRecord::new("cases", "x").header("ce_id", revision.to_string());
    client.streams().append("cases", "a", expected, vec![event]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_met_damage_continues_without_exactly_those_offsets() -> Result<()> {
    let (source, target) = tokio::try_join!(cluster_of(1), cluster_of(1))?;
    let (client, operator) = (source.client().await?, Operator::of(&target)?);
    let location = operator.home().join("b");
    client.admin().create_topic(NewTopic::new("jobs")).await?;
    client.admin().create_topic(NewTopic::new("people").set("cleanup-policy", "compact")).await?;
    client.admin().create_topic(NewTopic::store("cases").partitions(1)).await?;
    client.queues().declare(NewQueue::new("jobs", "q")).await?;
    for offset in 0..3 {
        publish(&client, "jobs", offset..offset + 1).await?;
        publish(&client, "people", offset..offset + 1).await?;
        append(&client, offset).await?;
        create(&Operator::of(&source)?, &location).await?;
    }
    for file in data_files(&location).await? {
        if file.to_string_lossy().contains("/0/1-2-") {
            let mut content = fs::read(&file)?;
            *content.last_mut().context("an empty object")? ^= 1;
            fs::write(&file, content)?;
        }
    }

    expect(&operator, "backup restore b --yes", 1, "--skip-damaged").await?;
    let salvage = "backup restore b --yes --skip-damaged -o json";
    let ended = expect(&operator, salvage, 7, "continuing").await?;
    assert_eq!(ended.json()?["missing"].as_array().map(Vec::len), Some(3));
    ensure!(!ended.stderr.contains("transaction"), "{ended:?}");
    let client = target.client().await?;
    for topic in ["jobs", "people", "cases"] {
        ensure!(
            ended.stderr.contains(&format!("missing: offsets 1 to 1 of {topic}/0")),
            "{ended:?}"
        );
        ensure!(ended.stderr.contains(&format!("warning: in {topic}, ")), "{ended:?}");
        assert_eq!(offsets(&client, topic).await?, [0, 2]);
    }

    expect(&operator, "export jobs --backup b", 1, "--skip-damaged").await?;
    let export = "export jobs --backup b --skip-damaged";
    let ended = expect(&operator, export, 7, "missing: offsets 1 to 1 of jobs/0").await?;
    ensure!(ended.stdout.contains(r#"{"end":{"records":2}}"#), "{ended:?}");

    let queues = client.queues();
    let mut receiver = queues.receiver([("jobs", "q")]);
    for offset in [0, 2] {
        let job = receiver.receive(1, WAIT).await?.pop().context("no job")?;
        assert_eq!(job.record.offset, offset);
        queues.settle_one(job.receipt.ack()).await?;
    }

    // The old cluster's backups are in the reach of an erasure only if it names that cluster.
    let erase = "erase start --key a --topic jobs --backup b --dry-run";
    expect(&operator, erase, 3, "omit --backup").await?;
    expect(&operator, "backup create b", 0, "created backup").await?;
    expect(&operator, erase, 0, "does not apply to the backups of cluster").await?;
    append(&client, 3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: the command waits 40 s for a leader"]
async fn a_backup_names_a_partition_without_a_leader_and_saves_the_rest() -> Result<()> {
    let (mut source, target) = tokio::try_join!(cluster_of(3), cluster_of(1))?;
    let (client, saver) = (source.client().await?, Operator::of(&source)?);
    client.admin().create_topic(NewTopic::new("labs")).await?;
    client.admin().create_topic(NewTopic::new("scratch").replication(1)).await?;
    publish(&client, "scratch", 0..1).await?;
    create(&saver, "b").await?;
    let leader = replicas::preferred_leader(&client, "scratch").await?;
    source.node(leader).kill()?;
    publish(&client, "labs", 0..2).await?;

    let excluded = "backup create c --exclude scratch";
    expect(&saver, excluded, 0, "created backup").await?;
    let last_complete = client.admin().describe_cluster().await?.last_backup_ms;
    let ended = expect(&saver, "backup create b --keep 0s", 7, "missing: scratch/0").await?;
    ensure!(ended.stdout.contains("kept 2 backups"), "{ended:?}");
    assert_eq!(client.admin().describe_cluster().await?.last_backup_ms, last_complete);
    expect(&saver, "backup list b", 0, "incomplete").await?;
    expect(&saver, "backup verify b", 1, "lacks scratch/0").await?;
    expect(&saver, "export scratch --backup b", 1, "lacks scratch/0").await?;

    let operator = Operator::of(&target)?;
    let restore = format!("backup restore {} --yes", saver.home().join("b").display());
    expect(&operator, &restore, 1, "lacks scratch/0").await?;
    expect(&operator, &format!("{restore} --skip-damaged"), 7, "all of scratch/0").await?;
    let client = target.client().await?;
    assert_eq!(offsets(&client, "labs").await?, [0, 1]);
    assert_eq!(client.admin().describe_topic("scratch").await?.partitions[0].log_start, Some(1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: five nodes, and the command waits 40 s for a leader"]
async fn a_backup_names_a_coordinator_without_a_leader_and_saves_the_rest() -> Result<()> {
    let (mut source, target) = tokio::try_join!(cluster_of(5), cluster_of(1))?;
    let (client, saver) = (source.client().await?, Operator::of(&source)?);
    client.admin().create_topic(NewTopic::new("labs").partitions(1)).await?;
    publish(&client, "labs", 0..2).await?;
    create(&saver, "b").await?;

    // Each shard is a coordinator. One loses its majority, but the topic and the metadata do not.
    let hosts = client.admin().describe_topic("labs").await?.partitions.remove(0).replicas;
    let shards = client.admin().describe_cluster().await?.shards;
    let mut others = shards.into_iter().filter(|it| it.replicas.len() == 3);
    let mut lost = others
        .find(|it| it.replicas.iter().any(|node| !hosts.contains(node)))
        .context("all shards have the same nodes")?;
    lost.replicas.sort_by_key(|node| hosts.contains(node));
    for node in &lost.replicas[..2] {
        source.node(*node).kill()?;
    }
    publish(&client, "labs", 2..3).await?;

    let missing = format!("shard {} (groups and transactions)", lost.shard);
    let ended = expect(&saver, "backup create b --keep 0s", 7, &missing).await?;
    ensure!(ended.stdout.contains("kept 2 backups"), "{ended:?}");
    expect(&saver, "backup verify b", 1, "(groups and transactions)").await?;

    let operator = Operator::of(&target)?;
    let restore = format!("backup restore {} --yes", saver.home().join("b").display());
    expect(&operator, &restore, 1, "(groups and transactions)").await?;
    expect(&operator, &format!("{restore} --skip-damaged"), 7, "have no positions").await?;
    assert_eq!(offsets(&target.client().await?, "labs").await?, [0, 1, 2]);
    Ok(())
}

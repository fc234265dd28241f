//! A recovery that loses parts of transactions.

use anyhow::{Context, Result, ensure};
use quipu_client::{NewRecord, NewTopic};
use quipu_testkit::{ClusterOptions, KafkaConnection, read_all, until};

use super::damaged::{damage, first_checkpoint, look, lost};
use super::{TOPIC, WAIT, data, have_all, recover, said};
use crate::backup::transactions::{producer, send, with_kafka};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_report_counts_markers_and_no_event_of_a_transaction_is_saved() -> Result<()> {
    let settings = ["cluster.shards-per-node=1", "storage.checkpoint-interval=10m"];
    let settings = settings.map(str::to_owned).into();
    let (mut cluster, ports) =
        with_kafka(ClusterOptions { nodes: 1, settings, ..<_>::default() }).await?;
    cluster.client().await?.admin().create_topic(NewTopic::new(TOPIC)).await?;
    let (mut producer, mut kafka) = producer(ports[0], "desk").await?;
    first_checkpoint(&cluster).await?;
    for _ in 0..40 {
        send(&mut kafka, producer.add_partitions(&[(TOPIC, 0)])).await?;
        send(&mut kafka, producer.produce(TOPIC, 0, &["permit"])).await?;
        send(&mut kafka, producer.end(true)).await?;
    }
    cluster.kill_all()?;
    let data = data(&mut cluster, 1);
    damage(&data, 3, 4)?;
    let report = look(&[&data])?;
    let [(_, kept, 0)] = lost(&report)?[..] else { anyhow::bail!("{report}") };
    let saved = data.with_file_name("saved.jsonl");
    let done = recover(&[&data], &["--yes", "--save-events", &saved.to_string_lossy()], None)?;
    ensure!(said(&done).contains("events of transactions are omitted"), "{}", said(&done));
    ensure!(std::fs::read(saved)?.is_empty());
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let topic = cluster.client().await?.admin().describe_topic(TOPIC).await?;
    // The coordinator may have added the marker of a commit since.
    let end = topic.partitions[0].high_watermark.context("no end")?;
    ensure!(
        kept > 2 && (kept..=kept + 1).contains(&end),
        "{kept} were reported, but it ends at {end}"
    );
    cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: four nodes, and waits for the check for orphans"]
async fn a_reader_continues_after_a_transaction_whose_coordinator_is_lost() -> Result<()> {
    let settings = vec!["cluster.shards-per-node=1".to_owned()];
    let (mut cluster, ports) =
        with_kafka(ClusterOptions { nodes: 4, settings, ..<_>::default() }).await?;
    let client = cluster.client().await?;
    let admin = client.admin();
    admin.create_topic(NewTopic::new(TOPIC).partitions(4).replication(3)).await?;
    // The survivor has a partition, but no shard that the coordinator leads.
    let (survivor, index, leader) =
        until("a node without the coordinator's shard", WAIT, async || {
            let coordinator =
                KafkaConnection::connect(ports[0]).await?.coordinator("lost").await?.0;
            let mut shards = admin.describe_cluster().await?.shards;
            shards.retain(|it| it.shard > 0 && it.leader == Some(coordinator));
            ensure!(shards.len() == 1, "{shards:?}");
            let survivor =
                (1..=4).find(|it| !shards[0].replicas.contains(it)).context("no node")?;
            let partitions = admin.describe_topic(TOPIC).await?.partitions;
            let kept =
                partitions.iter().find(|it| it.replicas.contains(&survivor)).context("none")?;
            Ok((survivor, kept.index, kept.leader.context("no leader")?))
        })
        .await?;
    let (mut producer, mut coordinator) = producer(ports[0], "lost").await?;
    let mut kafka = KafkaConnection::connect(ports[usize::try_from(leader)? - 1]).await?;
    send(&mut coordinator, producer.add_partitions(&[(TOPIC, index.cast_signed())])).await?;
    send(&mut kafka, producer.produce(TOPIC, index.cast_signed(), &["open"])).await?;
    client.publish(NewRecord::new(TOPIC, "plain").partition(index)).await?;
    ensure!(read_all(&client, TOPIC).await?.is_empty(), "the reader does not wait");
    until("each replica to have all events", WAIT, async || have_all(&client).await).await?;

    cluster.kill_all()?;
    let done = recover(&[&data(&mut cluster, survivor)], &["--yes"], None)?;
    ensure!(done.status.success() && said(&done).contains("can be torn"), "{}", said(&done));
    for node in (1..=4).filter(|it| *it != survivor) {
        cluster.retire(node)?;
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    ensure!(client.admin().list_transactions().await?.is_empty(), "the coordinator has survived");
    let records = until("the plain record", WAIT, async || {
        Some(read_all(&client, TOPIC).await?).filter(|it| !it.is_empty()).context("none")
    })
    .await?;
    assert_eq!(Vec::from_iter(records.into_iter().map(|it| it.value)), [Some("plain".into())]);
    cluster.end();
    Ok(())
}

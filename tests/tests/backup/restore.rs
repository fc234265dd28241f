//! `quipu backup restore`.

mod faults;
mod gap;
mod golden;
mod salvage;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::schemas::{NewSchema, SchemaSource};
use quipu_client::{Client, NewRecord, NewTopic, NodeId, TopicId, TopicPartition, framework};
use quipu_proto::v1;
use quipu_testkit::{Cluster, ClusterOptions, read_all, until};
use quipu_types::schema::SchemaFormat;
use tonic::transport::Endpoint;

use super::{cluster_of, create, expect, publish};
use crate::api::bad_input::batch::Batch;
use crate::api::bad_input::call;
use crate::cli::operator::Operator;
use crate::security::secured::Secured;

const WAIT: Duration = Duration::from_secs(90);

/// The bounds and the checksum of each partition, once its replicas agree.
async fn checksums(client: &Client, topic: &str) -> Result<Vec<(u64, u64, u32)>> {
    until("identical replicas", WAIT, async || {
        let (admin, mut all) = (client.admin(), Vec::new());
        for partition in admin.describe_topic(topic).await?.partitions {
            let mut found = Vec::new();
            for node in partition.replicas {
                let it =
                    admin.partition_checksum(NodeId::new(node), topic, partition.index).await?;
                found.push((it.log_start, it.high_watermark, it.crc32c));
            }
            found.dedup();
            ensure!(found.len() == 1, "{topic}/{}: {found:?}", partition.index);
            all.extend(found);
        }
        Ok(all)
    })
    .await
}

async fn positions(client: &Client, group: &str) -> Result<Vec<(TopicPartition, u64, String)>> {
    let stored = client.admin().fetch_offsets(group).await?;
    Ok(stored.into_iter().map(|(partition, it)| (partition, it.offset, it.metadata)).collect())
}

async fn register(client: &Client, kind: &str) -> Result<u32> {
    let source = SchemaSource::new(SchemaFormat::Avro, format!("\"{kind}\""));
    Ok(client.schemas().register(NewSchema::new(kind, source)).await?.schema.id)
}

/// Sends the first batch of one producer to a cluster of one node.
async fn send_first_batch(cluster: &Cluster, topic: &str) -> Result<v1::ProduceResult> {
    let described = cluster.client().await?.admin().describe_topic(topic).await?;
    let topic_id = described.topic_id.parse::<TopicId>()?.to_bytes().to_vec().into();
    let address = format!("http://{}", cluster.nodes()[0].client_address());
    let channel = Endpoint::from_shared(address)?.connect().await?;
    let records = Batch::of(3).producer((77, 0), 0).done().into();
    let batch = v1::ProduceBatch { topic_id, partition: 0, records };
    call::append(&channel, v1::Acks::Quorum.into(), batch).await?.context("publish")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_fit_into_one_and_one_into_three_with_positions_schemas_and_logins()
-> Result<()> {
    let run = async |secured: &Secured, line: &str| -> Result<String> {
        let ended = secured.as_admin(&Vec::from_iter(line.split(' '))).await?.good()?;
        Ok(ended.stdout.trim().to_owned())
    };
    let (dir, mut secured) = (tempfile::tempdir()?, Secured::start(3, &[]).await?);
    let client = secured.admin_client().await?;
    client.admin().create_topic(NewTopic::new("fees").partitions(4)).await?;
    publish(&client, "fees", 0..400).await?;
    client.admin().delete_records("fees", 1, Some(7)).await?;
    client.admin().delete_records("fees", 2, None).await?;
    let position = vec![(TopicPartition::new("fees", 0), 12, "page 3".to_owned())];
    framework::store_offsets(&client, "billing", position.clone()).await?;
    let schema = client.schemas().by_id(register(&client, "int").await?).await?;
    run(&secured, "role set clerk --allow publish:fees").await?;
    run(&secured, "user set ann --role clerk").await?;
    let token = run(&secured, "token create --user ann --valid-for 1d").await?;

    for (nodes, later_schema) in [(1, "long"), (3, "string")] {
        let location = format!("{}/{nodes}", dir.path().display());
        let client = secured.admin_client().await?;
        let known = client.admin().list_tokens().await?;
        let revoked = run(&secured, "token create --user ann --valid-for 1d").await?;
        let saved = checksums(&client, "fees").await?;
        let at = run(&secured, &format!("backup create {location} -o raw")).await?;
        let tokens = client.admin().list_tokens().await?;
        let new = tokens.iter().find(|it| known.iter().all(|old| old.id != it.id));
        client.admin().revoke_token(&new.context("the new token")?.id).await?;
        let lost_id = register(&client, "bytes").await?;
        publish(&client, "fees", 400..410).await?;
        run(&secured, &format!("backup create {location}")).await?;
        secured.cluster.kill_all()?;

        secured = Secured::start(nodes, &[]).await?;
        let restore = ["backup", "restore", &location, "--at", &at, "--yes", "--offset-gap=0"];
        let plan = secured.as_admin(&restore).await?.good()?.stderr;
        ensure!(plan.contains("without __audit") && !plan.contains("before --at"), "{plan}");
        let client = secured.admin_client().await?;
        assert_eq!(checksums(&client, "fees").await?, saved);
        assert_eq!(positions(&client, "billing").await?, position);
        assert_eq!(client.schemas().by_id(schema.id).await?, schema);
        ensure!(register(&client, later_schema).await? > lost_id);
        let ann = secured.client(secured.token(&token)).await?;
        let receipt = ann.publish(NewRecord::new("fees", "next").partition(2)).await?;
        assert_eq!(receipt.offset, Some(saved[2].1));
        let refused = secured.run(&["pub", "fees", "x"], &[("QUIPU_TOKEN", &revoked)]).await?;
        ensure!(refused.code == Some(4), "{refused:?}");
        let denied =
            secured.run(&["backup", "restore", &location], &[("QUIPU_TOKEN", &token)]).await?;
        ensure!(denied.code == Some(4) && denied.stderr.contains("govern"), "{denied:?}");
        ensure!(denied.stderr.contains("restoring=true"), "{denied:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_topic_returns_into_a_live_cluster() -> Result<()> {
    let cluster = cluster_of(1).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    client.admin().create_topic(NewTopic::new("fees").partitions(2)).await?;
    client.admin().create_topic(NewTopic::new("fines")).await?;
    publish(&client, "fees", 0..100).await?;
    send_first_batch(&cluster, "fees").await?;
    register(&client, "int").await?;
    client.admin().commit_offsets("billing", [("fees", 0, 9), ("fines", 0, 0)]).await?;
    create(&operator, "b").await?;
    publish(&client, "fines", 0..5).await?;
    client.admin().commit_offsets("billing", [("fines", 0, 5)]).await?;
    let saved = (checksums(&client, "fees").await?, positions(&client, "billing").await?);
    for (arguments, code, text) in [
        ("--yes", 6, "not empty"),
        ("--topic fees --yes", 6, "--as"),
        ("--topic feez --yes", 3, "events of topic feez"),
        ("--topic __audit --as old", 2, "quipu export"),
        ("--topic fees --as a/b --yes", 2, "a/b"),
        ("--topic fees --as old --at 1d", 3, "the oldest is"),
        ("--topic fees --as old --retention soon", 2, "such as 90d"),
        ("--topic fees --as old", 2, "pass --yes"),
        ("--topic fees --as old --dry-run", 0, "nothing was changed"),
        ("--topic fees --as old --yes -o json", 0, "\"resumed\": false"),
    ] {
        expect(&operator, &format!("backup restore b {arguments}"), code, text).await?;
    }
    assert_eq!((checksums(&client, "old").await?, positions(&client, "billing").await?), saved);

    client.admin().delete_topic("fees").await?;
    create(&operator, "b").await?;
    let restore = "backup restore b --topic fees --yes --offset-gap 0";
    let restored = expect(&operator, restore, 0, "restored 1 topic").await?;
    ensure!(restored.stderr.contains("from an outbox"), "{restored:?}");
    assert_eq!((checksums(&client, "fees").await?, positions(&client, "billing").await?), saved);
    ensure!(!send_first_batch(&cluster, "fees").await?.is_duplicate);

    let plan = "backup restore b --topic fees --as older --dry-run";
    expect(&operator, "erase start --key key-1 --topic fees --wait --yes", 0, "").await?;
    expect(&operator, plan, 0, "brings back the events of erasure 1").await?;
    create(&operator, "b").await?;
    let planned = expect(&operator, plan, 0, "an earlier topic fees was deleted").await?;
    ensure!(!planned.stderr.contains("from an outbox"), "{planned:?}");
    ensure!(!planned.stderr.contains("brings back"), "{planned:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits until a tombstone has expired"]
async fn a_key_stays_deleted_when_its_tombstone_vanishes_between_two_backups() -> Result<()> {
    let mut options = ClusterOptions { nodes: 1, ..<_>::default() };
    let settings = ["storage.retention-interval=300ms", "storage.checkpoint-interval=1s"];
    options.settings.extend(settings.map(str::to_owned));
    let cluster = Cluster::start_with(options).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    let topic = NewTopic::new("people")
        .set("cleanup-policy", "compact")
        .set("tombstone-retention", "2s")
        .set("compaction-lag-max", "1s");
    client.admin().create_topic(topic).await?;
    publish(&client, "people", 0..3).await?;
    create(&operator, "b").await?;
    client.publish(NewRecord::tombstone("people", "key-1")).await?;
    publish(&client, "people", 3..4).await?;
    let offsets = async |topic| -> Result<Vec<u64>> {
        Ok(read_all(&client, topic).await?.iter().map(|record| record.offset).collect())
    };
    until("the tombstone to vanish", WAIT, async || {
        let found = offsets("people").await?;
        ensure!(found == [0, 2, 4], "{found:?}");
        Ok(())
    })
    .await?;
    create(&operator, "b").await?;
    expect(&operator, "backup restore b --topic people --as old --yes", 0, "").await?;
    assert_eq!(offsets("old").await?, [0, 2, 4]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a variant of the test of erasure"]
async fn a_key_that_was_erased_from_a_restored_topic_does_not_return_with_a_second_restore()
-> Result<()> {
    let cluster = cluster_of(1).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    client.admin().create_topic(NewTopic::new("people")).await?;
    publish(&client, "people", 0..3).await?;
    let at = expect(&operator, "backup create b -o raw", 0, "").await?.stdout;
    for line in [
        "topic delete people --yes",
        "backup restore b --topic people --yes",
        "erase start --key key-1 --topic people --wait --yes",
        "backup create b",
        &format!("backup restore b --topic people --as old --yes --at {}", at.trim()),
    ] {
        expect(&operator, line, 0, "").await?;
    }
    ensure!(read_all(&client, "old").await?.iter().map(|record| record.offset).eq([0, 2]));
    Ok(())
}

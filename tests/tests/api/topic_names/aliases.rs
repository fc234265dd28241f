//! A switch of an alias loses no event.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use quipu_client::{Client, Consumer, ErrorCode, NewRecord, NewTopic, Start};
use quipu_events::{Bus, Event, Service};
use quipu_testkit::{DevNode, SharedCluster, until};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

const WAIT: Duration = Duration::from_secs(60);

/// Creates the topics `ALIAS.v1` and `ALIAS.v2`, and the alias of the first.
async fn create(client: &Client, alias: &str) -> Result<[String; 2]> {
    let topics = [format!("{alias}.v1"), format!("{alias}.v2")];
    for topic in &topics {
        client.admin().create_topic(NewTopic::new(topic)).await?;
    }
    client.admin().set_alias(alias, &topics[..1]).await?;
    Ok(topics)
}

/// Reads and acknowledges events until it has seen all these values.
async fn read(consumer: &mut Consumer, values: impl IntoIterator<Item = String>) -> Result<()> {
    let mut missing: BTreeSet<String> = values.into_iter().collect();
    while !missing.is_empty() {
        let next = timeout(WAIT, consumer.next()).await;
        let event = next.ok().flatten().with_context(|| format!("read {missing:?}"))??;
        missing.remove(&*String::from_utf8_lossy(event.value.as_deref().unwrap_or_default()));
        event.ack().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_and_stopped_clients_get_every_event_across_a_switch() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (client, alias) = (cluster.client().await?, cluster.topic());
    let topics = create(&client, alias).await?;
    // Each member has a new client, as after a restart. An old one would have the alias cached.
    let subscribe = async |suffix: &str| {
        let (client, group) = (cluster.client().await?, format!("{}-{suffix}", cluster.group()));
        let subscription = client.subscribe([alias]).group(group).start_at(Start::Latest);
        anyhow::Ok(Box::pin(subscription.join()).await?)
    };
    let (mut running, mut stopped) = (subscribe("running").await?, subscribe("stopped").await?);
    let mut absent = subscribe("absent").await?;
    let mut stream = client.reader(alias).open_all().await?;
    let refused = client.reader(alias).open().await.err().context("a reader needs a topic")?;
    ensure!(refused.code() == Some(ErrorCode::InvalidAlias), "{refused}");

    // This client is not the one that switches the alias.
    let publisher = Client::builder(&cluster.url()).metadata_refresh(Duration::from_millis(200));
    let publisher = publisher.connect().await?;
    let publish = |number: u32| publisher.publish(NewRecord::new(alias, number.to_string()));
    ensure!(*publish(0).await?.topic == *topics[0]);
    read(&mut stopped, ["0".to_owned()]).await?;
    stopped.shutdown(WAIT).await?;
    read(&mut absent, ["0".to_owned()]).await?;
    absent.shutdown(WAIT).await?;
    publish(1).await?;

    client.admin().set_alias(alias, &topics).await?;
    let (mut last, begun) = (2, tokio::time::Instant::now());
    while *publish(last).await?.topic != *topics[1] {
        ensure!(begun.elapsed() < WAIT, "the producer still writes to the first topic");
        last += 1;
    }
    let values = |first: u32| (first..=last).map(|number| number.to_string());
    read(&mut running, values(0)).await?;
    read(&mut subscribe("stopped").await?, values(1)).await?;
    let mut missing: BTreeSet<String> = values(0).collect();
    while !missing.is_empty() {
        let record = timeout(WAIT, stream.next()).await?.context("the stream has ended")??;
        let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
        ensure!(missing.remove(&*value), "{value} was read twice");
    }

    // This group was stopped until the topic that it had read was no longer in the alias.
    client.admin().set_alias(alias, &topics[1..]).await?;
    read(&mut subscribe("absent").await?, values(last)).await?;
    Ok(())
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "complaints")]
struct ComplaintFiled {
    number: u32,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_typed_service_handles_the_events_of_a_topic_that_is_added_to_its_alias() -> Result<()> {
    let node = DevNode::start(&[]).await?;
    let client = node.client().await?;
    let topics = create(&client, "complaints").await?;
    let (bus, handled) = (Bus::new(node.client().await?), Arc::new(Mutex::new(BTreeSet::new())));
    let numbers = Arc::clone(&handled);
    let handler = move |complaint: ComplaintFiled| {
        numbers.lock().expect("no holder panics").insert(complaint.number);
        async { Ok(()) }
    };
    let running = Service::new(&bus).on(handler).start();
    running.ready().await?;
    ensure!(*bus.publish(ComplaintFiled { number: 1 }).await?.receipt.topic == *topics[0]);
    // A record without an envelope gets its type from the topic, so the service must know the alias.
    client.publish(NewRecord::new(topics[1].as_str(), r#"{"number":2}"#)).await?;
    client.admin().set_alias("complaints", &topics).await?;
    until("both events to be handled", WAIT, async || {
        let numbers = handled.lock().expect("no holder panics").clone();
        ensure!(numbers == BTreeSet::from([1, 2]), "{numbers:?}");
        Ok(())
    })
    .await?;
    ensure!(*bus.publish(ComplaintFiled { number: 3 }).await?.receipt.topic == *topics[1]);
    Ok(running.stop().await?)
}

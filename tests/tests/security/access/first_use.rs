//! Topics that are created on first use.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use quipu_audit::Outcome;
use quipu_client::{ErrorCode, NewRecord};
use quipu_events::Bus;
use quipu_kafka_wire::KafkaError;
use quipu_runtime::free_ports;
use quipu_testkit::{read_all, until};

use super::commands::{quipu, try_quipu};
use super::consumers::client;
use super::{Site, kafka};
use crate::kafka::requests::metadata_request;
use crate::security::audit::recording::recorded;
use crate::security::secured::WAIT;

const WRITER: &[&str] = &["create:*", "publish:*"];
const TOPOLOGY: &str = "\
apiVersion: quipu/v1
topicNameRule: '[a-z.]+'
policies:
- {pattern: 'a.*', config: {auto-create: true, partitions: 3}}
- {pattern: a.manual, config: {auto-create: false}}
- {pattern: a.reviewed, config: {require-ticket: true}}
topics: [{name: a.declared}]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_publisher_creates_a_topic_as_the_policies_say() -> Result<()> {
    let kafka = format!("listeners.kafka={}", free_ports(1)?[0]);
    let site = Site::start(1, &["tls.client=accept", "auth.client=require", &kafka]).await?;
    std::fs::write(site.secured.operator.home().join("file"), TOPOLOGY)?;
    let plan = quipu(&site, "cluster apply -f file --yes").await?;
    ensure!(plan.contains("(policy or default)"), "{plan}");
    quipu(&site, "pub a.command hello").await?;
    quipu(&site, "topic create a.explicit").await?;
    ensure!(try_quipu(&site, "replay a.read").await?.code == Some(3));
    cases! {
        site;
        concurrent_publishers_create_one_topic
        an_error_says_why_the_event_was_not_stored
        a_kafka_client_creates_only_what_it_may_publish_to
    }
    let topics = site.client.admin().list_topics().await?;
    let names = Vec::from_iter(topics.iter().map(|it| it.name.as_str())).join(" ");
    ensure!(names == "a.bus a.command a.declared a.explicit a.kafka a.race a.reviewed", "{names}");
    ensure!(topics.iter().all(|it| it.partitions.len() == 3), "{topics:?}");
    site.end();
    Ok(())
}

async fn concurrent_publishers_create_one_topic(site: &Site) -> Result<()> {
    let clients = try_join_all((0..4).map(|_| client(site, "racer", WRITER, &[]))).await?;
    let publishers = clients.iter().cycle().take(40);
    try_join_all(publishers.map(|it| it.publish(NewRecord::new("a.race", "first")))).await?;
    ensure!(read_all(&site.client, "a.race").await?.len() == 40);
    let mut records = Vec::from_iter(recorded(&site.client).await?.into_iter().map(|it| it.record));
    records.retain(|it| it.action.as_deref() == Some("create:a.race"));
    ensure!(records.iter().map(|it| it.count.unwrap_or(1)).sum::<u64>() <= 4, "{records:?}");
    ensure!(records.iter().filter(|it| it.outcome == Outcome::Ok).count() == 1, "{records:?}");
    Ok(())
}

async fn an_error_says_why_the_event_was_not_stored(site: &Site) -> Result<()> {
    let writer = client(site, "writer", WRITER, &["create:a.denied"]).await?;
    for (topic, code, reason) in [
        ("other", ErrorCode::UnknownTopic, "does not exist"),
        ("a.manual", ErrorCode::UnknownTopic, "does not exist"),
        ("a.denied", ErrorCode::Denied, "create:a.denied"),
        ("a.UPPER", ErrorCode::TopicNameNotAllowed, "on first use"),
        ("a.reviewed", ErrorCode::TopicNotApproved, "quipu topic approve"),
    ] {
        let error = writer.publish(NewRecord::new(topic, "first")).await.err().context(topic)?;
        ensure!(error.code() == Some(code) && error.to_string().contains(reason), "{error}");
    }
    let bus = Bus::new(writer);
    let error = bus.ensure_topic("a.manual").await.err().context("the bus has created it")?;
    ensure!(error.to_string().contains("auto-create=false"), "{error}");
    Ok(bus.ensure_topic("a.bus").await?)
}

async fn a_kafka_client_creates_only_what_it_may_publish_to(site: &Site) -> Result<()> {
    site.set_rules("java", &["create:*", "publish:*", "subscribe:*"], &["publish:a.read"]).await?;
    let mut kafka = kafka::log_in(site, "java", &site.token("java").await?).await?;
    let request = metadata_request(["a.kafka", "a.read", "a.manual", "other"]);
    for topic in &kafka.call(12, request).await?.topics[1..] {
        ensure!(topic.error_code == KafkaError::UnknownTopicOrPartition, "{topic:?}");
    }
    let admin = site.client.admin();
    until("the topic", WAIT, async || Ok(admin.describe_topic("a.kafka").await?)).await.map(drop)
}

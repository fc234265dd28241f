//! Topics that are created, or recreated, after a group has subscribed.

use anyhow::{Result, ensure};
use quipu_client::NewTopic;

use crate::groups::harness::{Log, Member, handles_all, is_drained, one_node, publish, shared};

const GROUP: &str = "auditors";

/// A pattern picks up matching topics that are created later, and ignores all others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_picks_up_new_topics() -> Result<()> {
    let (_cluster, client) = one_node("court.filed", 2).await?;
    let log = Log::default();
    let consumer = client.subscribe_glob("court.*").group(GROUP);
    let member = Member::start("auditor", consumer, &log).await?;
    let mut expected = publish(&client, "court.filed", 0..50).await?;
    handles_all(&log, &expected).await?;
    client.admin().create_topic(NewTopic::new("court.closed").partitions(3)).await?;
    client.admin().create_topic(NewTopic::new("police.filed")).await?;
    publish(&client, "police.filed", 0..10).await?;
    expected.extend(publish(&client, "court.closed", 0..50).await?);
    handles_all(&log, &expected).await?;
    is_drained(&client, GROUP).await?;
    ensure!(log.values() == expected, "a topic that does not match was read");
    member.leave().await
}

/// A topic that is recreated under the same name inherits no committed offsets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_created_again_is_read_from_its_beginning() -> Result<()> {
    let (cluster, client) = shared(2).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let first = Log::default();
    let member = Member::start("first", client.subscribe([topic]).group(group), &first).await?;
    let all = publish(&client, topic, 0..100).await?;
    handles_all(&first, &all).await?;
    is_drained(&client, group).await?;
    member.leave().await?;
    client.admin().delete_topic(topic).await?;
    client.admin().create_topic(NewTopic::new(topic).partitions(2)).await?;
    let fresh = publish(&client, topic, 1_000..1_040).await?;
    let second = Log::default();
    let member = Member::start("second", client.subscribe([topic]).group(group), &second).await?;
    handles_all(&second, &fresh).await?;
    ensure!(second.values() == fresh, "records of the old topic were delivered");
    member.leave().await
}

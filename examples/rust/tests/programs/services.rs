//! A service that replies to a steady load while its processes and a node stop. The service is the
//! example `orchestrator`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewTopic};
use quipu_events::{Bus, Event, EventId, Meta, Published};
use quipu_examples::commands::{AssignInvestigator, SendAcknowledgment};
use quipu_examples::complaints::ComplaintFiled;
use quipu_testkit::{Cluster, until};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::program::Program;
use crate::{WAIT, events};

const PACE: Duration = Duration::from_millis(10);
const REPLY_TOPICS: [&str; 2] = [AssignInvestigator::TOPIC, SendAcknowledgment::TOPIC];

/// The replies in one topic, by the id of their cause.
type Replies = BTreeMap<EventId, Vec<Meta>>;

/// Publishes complaints to six partitions.
struct Load {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<Vec<Published>>>,
}

impl Load {
    async fn start(client: &Client) -> Result<Self> {
        client.admin().create_topic(NewTopic::new(ComplaintFiled::TOPIC).partitions(6)).await?;
        let (bus, (stop, mut stopped)) = (Bus::new(client.clone()), oneshot::channel());
        let task = tokio::spawn(async move {
            let mut deliveries = Vec::new();
            while tokio::time::timeout(PACE, &mut stopped).await.is_err() {
                let id = format!("C-{}", deliveries.len());
                let publish = bus.publish(ComplaintFiled { id, text: "overtime".to_owned() });
                deliveries.push(publish.enqueue().await?);
            }
            let mut published = Vec::new();
            for delivery in deliveries {
                published.push(delivery.await?);
            }
            anyhow::Ok(published)
        });
        Ok(Self { stop, task })
    }

    async fn stop(self) -> Result<Vec<Published>> {
        drop(self.stop);
        self.task.await?
    }
}

/// Waits until the service has been called for 200 more events.
async fn progress(service: &Program) -> Result<()> {
    let goal = service.output()?.lines().count() + 200;
    until("the service to make progress", WAIT, async || {
        let output = service.output()?;
        ensure!(output.lines().count() >= goal, "its last line is {:?}", output.lines().last());
        Ok(())
    })
    .await
}

async fn replies(client: &Client, topic: &str) -> Result<Replies> {
    let mut replies = Replies::new();
    for event in events(client, topic).await? {
        let cause = event.meta().causation_id.clone().context("a reply names no cause")?;
        replies.entry(cause).or_default().push(event.meta().clone());
    }
    Ok(replies)
}

/// Waits until each published event has a reply in the topic.
async fn all_replies(client: &Client, topic: &str, published: &[Published]) -> Result<Replies> {
    until(&format!("a reply to each event in {topic}"), WAIT, async || {
        let replies = replies(client, topic).await?;
        let missing = published.iter().filter(|it| !replies.contains_key(&it.id)).count();
        ensure!(missing == 0, "{missing} of {} are missing", published.len());
        Ok(replies)
    })
    .await
}

fn repeats(replies: &Replies) -> usize {
    replies.values().map(|copies| copies.len() - 1).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_sigterm_the_next_member_continues_and_nothing_repeats() -> Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    let load = Load::start(&client).await?;
    let mut first = Program::start(&cluster.url(), "orchestrator")?;
    let mut second = Program::start(&cluster.url(), "orchestrator")?;
    progress(&first).await?;
    progress(&second).await?;
    let signalled = jiff::Timestamp::now().as_millisecond();
    first.terminate().await?;
    // It has left the group, so its partitions do not wait for a timeout.
    assert_eq!(client.admin().describe_group("orchestrator-consumer").await?.members.len(), 1);
    progress(&second).await?;
    let published = load.stop().await?;
    let replies = all_replies(&client, REPLY_TOPICS[0], &published).await?;
    second.terminate().await?;

    let calls = first.output()?.lines().count() + second.output()?.lines().count();
    assert_eq!(calls, published.len(), "a handler was called twice");
    for topic in REPLY_TOPICS {
        assert_eq!(repeats(&all_replies(&client, topic, &published).await?), 0, "{topic}");
    }
    // How long an event waited for its handler, from its publication or the signal. This is only
    // reported, because it depends on the load of the machine.
    let waits = events(&client, ComplaintFiled::TOPIC).await?.into_iter().map(|event| {
        replies[&event.meta().id][0].time.get() - event.meta().time.get().max(signalled)
    });
    let pause = Duration::from_millis(waits.max().unwrap_or(0).try_into()?);
    println!("{} events; after SIGTERM, an event waited at most {pause:?}", published.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_reply_is_lost_with_a_leader_and_a_repeated_reply_has_the_same_id() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    let load = Load::start(&client).await?;
    let mut service = Program::start(&cluster.url(), "orchestrator")?;
    progress(&service).await?;
    let topic = client.admin().describe_topic(REPLY_TOPICS[0]).await?;
    cluster.node(topic.partitions[0].leader.context("the partition has no leader")?).kill()?;
    progress(&service).await?;
    // The death of a leader may repeat nothing. That of the service repeats the events since its
    // last commit, of which there are almost always some.
    for kills in 0.. {
        ensure!(kills < 5, "no reply was repeated, so the test cannot compare their ids");
        service.kill().await?;
        service.start_again()?;
        progress(&service).await?;
        if repeats(&replies(&client, REPLY_TOPICS[0]).await?) > 0 {
            break;
        }
    }
    let published = load.stop().await?;
    let mut ids = BTreeMap::new();
    for topic in REPLY_TOPICS {
        let replies = all_replies(&client, topic, &published).await?;
        println!("{topic}: {} replies, and {} repeats", replies.len(), repeats(&replies));
        for (cause, copies) in replies {
            assert!(copies.iter().all(|copy| copy.id == copies[0].id), "{copies:?}");
            assert_eq!(ids.insert(copies[0].id.clone(), cause), None, "two replies share an id");
        }
    }
    Ok(())
}

#[tokio::test]
async fn an_empty_address_is_not_taken_for_the_local_node() -> Result<()> {
    Program::start("", "update_fee 135")?.prints("a host is empty").await
}

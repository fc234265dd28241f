//! The client's receiver, in the cases that need aliases or several nodes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::queue::{Handling, NewQueue, SettleOutcome};
use quipu_client::{ConnectionState, NewRecord, NewTopic};
use quipu_testkit::{Cluster, SharedCluster, until};

const WAIT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_receiver_declares_its_queue_on_a_topic_that_is_appended_to_its_alias() -> Result<()> {
    let cluster = Box::pin(SharedCluster::join()).await?;
    let (client, alias) = (cluster.client().await?, cluster.topic());
    let (admin, queues) = (client.admin(), client.queues());
    let topics = [format!("{alias}-1"), format!("{alias}-2")];
    let mut receiver = queues.receiver([(alias, "q")]);
    for (index, topic) in topics.iter().enumerate() {
        admin.create_topic(NewTopic::new(topic)).await?;
        admin.set_alias(alias, &topics[..=index]).await?;
        if index == 0 {
            queues.declare(NewQueue::new(alias, "q").set("lock", "1h")).await?;
        }
        client.publish(NewRecord::new(topic, "x")).await?;
        let locked = receiver.receive(1, WAIT).await?.pop().context("no record")?;
        assert_eq!((&*locked.record.topic, locked.lock_time), (&**topic, Duration::from_hours(1)));
    }
    assert_eq!(queues.describe(Some(alias), None).await?.len(), 2);
    Ok(())
}

#[tokio::test]
#[ignore = "long: freezes a node, and then restarts two"]
async fn a_receiver_continues_without_a_frozen_node_and_reports_a_lost_majority() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    let queues = client.queues();
    let topic = client.admin().create_topic(NewTopic::new("fees").partitions(6)).await?;
    let queue = queues.declare(NewQueue::new("fees", "q")).await?.queue;
    for partition in 0..6 {
        client.publish(NewRecord::new("fees", "x").partition(partition)).await?;
    }
    let last = client.publish(NewRecord::new("fees", "x").partition(0)).await?;
    let mut receiver = queues.receiver([("fees", "q")]);
    assert!(receiver.ready(WAIT).await?);

    let frozen = topic.partitions[0].leader.context("no leader")?;
    cluster.node(frozen).pause()?;
    let handle = async {
        for _ in 0..7 {
            let locked = receiver.receive(1, WAIT).await?.pop().context("no record")?;
            assert_ne!(queues.settle_one(locked.receipt.ack()).await?, SettleOutcome::LockLost);
        }
        anyhow::Ok(())
    };
    // This is shorter than the timeout of any call to the frozen node.
    let waiting = queues.wait_settled(&queue, &last, Duration::from_secs(9));
    let (handled, handling) = tokio::join!(Box::pin(handle), waiting);
    handled?;
    assert_eq!(handling, Handling::Handled);

    let (down, state) = ([frozen, frozen % 3 + 1], receiver.connection_state());
    down.iter().try_for_each(|id| cluster.node(*id).kill())?;
    let outage = until("the outage to show", WAIT, || async {
        ensure!(*state.borrow() == ConnectionState::Reconnecting);
        ensure!(!queues.describe(Some("fees"), Some("q")).await?[0].unavailable.is_empty());
        Ok(())
    });
    tokio::select! {
        result = receiver.receive(1, Duration::MAX) => panic!("{result:?}"),
        result = outage => result?,
    }
    let once = queues.receiver([("fees", "q")]).receive(1, Duration::ZERO).await;
    assert!(once.as_ref().is_err_and(|error| error.is_unavailable()), "{once:?}");

    down.iter().try_for_each(|id| cluster.node(*id).start())?;
    client.publish(NewRecord::new("fees", "x")).await?;
    assert_eq!(receiver.receive(1, WAIT).await?.len(), 1);
    cluster.wait_healthy().await?;
    receiver.receive(1, Duration::ZERO).await?;
    assert_eq!(*state.borrow(), ConnectionState::Connected);
    cluster.end();
    Ok(())
}

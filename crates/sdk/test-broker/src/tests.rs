//! What holds only for the broker in memory. Everything else is in [`conformance`].

mod claims;
mod conformance;
mod progress;
mod receiver;

use std::time::Duration;

use futures::FutureExt;
use quipu_client::{ErrorCode, NewRecord, NewTopic, Retry, TopicChange};
use tokio::time::Instant;

use crate::MemoryBroker;

#[tokio::test(start_paused = true)]
async fn an_unsupported_call_fails_immediately_and_names_itself() {
    let admin = MemoryBroker::new().client("test").admin();
    let begun = Instant::now();
    let error = admin.alter_topic(TopicChange::new("fees")).await.unwrap_err();
    assert_eq!((error.code(), error.retry()), (Some(ErrorCode::LevelUnsupported), Retry::Never));
    assert!(error.to_string().contains("does not support Admin/AlterTopic"), "{error}");
    assert!(begun.elapsed() < Duration::from_secs(1), "the call was retried");
}

#[tokio::test(start_paused = true)]
async fn a_pipe_is_refused_with_the_reason() {
    let subscription = MemoryBroker::new().client("test").subscribe(["fees"]).group("billing");
    let error = subscription.transactional("billing-0").await.unwrap_err();
    assert!(error.to_string().contains("does not support Transactions/Init"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_clients_of_one_broker_share_its_topics_and_other_brokers_do_not() {
    let broker = MemoryBroker::new();
    broker.client("first").admin().create_topic(NewTopic::new("fees")).await.unwrap();
    broker.client("second").publish(NewRecord::new("fees", "120")).await.unwrap();
    let other = MemoryBroker::new().client("first");
    let error = other.publish(NewRecord::new("fees", "120")).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::UnknownTopic));
}

#[tokio::test(start_paused = true)]
async fn an_idle_consumer_keeps_its_membership_while_paused_time_advances() {
    let client = MemoryBroker::new().client("test");
    client.admin().create_topic(NewTopic::new("fees")).await.unwrap();
    let mut consumer = client.subscribe(["fees"]).group("sms").join().await.unwrap();
    assert!(tokio::time::timeout(Duration::from_mins(10), consumer.next()).await.is_err());
    assert_eq!(client.admin().describe_group("sms").await.unwrap().summary.epoch, 1);
    let begun = Instant::now();
    client.publish(NewRecord::new("fees", "120")).await.unwrap();
    assert_eq!(consumer.next().await.unwrap().unwrap().offset, 0);
    assert!(begun.elapsed() < Duration::from_millis(50), "the append did not wake the fetch");
}

#[tokio::test(start_paused = true)]
async fn by_default_a_batch_lingers_only_while_a_request_is_in_flight() {
    let client = MemoryBroker::new().client("test");
    client.admin().create_topic(NewTopic::new("fees").partitions(2)).await.unwrap();
    let record = |partition| NewRecord::new("fees", "120").partition(partition);
    client.publish(record(0)).await.unwrap();

    // The second event arrives at each stage of the first one's request.
    let begun = Instant::now();
    for turns in 0..20 {
        let first = client.enqueue(record(0)).await.unwrap();
        for _ in 0..turns {
            tokio::task::yield_now().await;
        }
        client.publish(record(1)).await.unwrap();
        first.await.unwrap();
    }
    assert_eq!(begun.elapsed(), Duration::ZERO);

    let linger = Duration::from_millis(5);
    client.producer().linger(linger).build().unwrap().publish(record(0)).await.unwrap();
    assert!(begun.elapsed() >= linger, "an explicit linger applies to every batch");
}

#[test]
fn a_client_can_be_created_outside_a_runtime() {
    let client = MemoryBroker::new().client("test");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build().unwrap();
    let published = async {
        client.admin().create_topic(NewTopic::new("fees")).await?;
        client.publish(NewRecord::new("fees", "120")).await
    };
    assert_eq!(runtime.block_on(published.boxed()).unwrap().offset, Some(0));
}

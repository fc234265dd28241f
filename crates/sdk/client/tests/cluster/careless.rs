//! Careless use of the client: blocking threads, dropping messages, and moving a client from one
//! runtime to another.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::{AckError, Client, Error, Message, NewRecord};
use quipu_worker::{Attempt, Nack, Retries, Worker};
use tokio::runtime::{Builder, Runtime};

use crate::consuming::{member, next};
use crate::consuming_handlers::publish_keyed;
use crate::fake::Cluster;
use crate::reading::fill;

/// In this test all tasks, including the coordinator, share one thread. A member that never yields
/// the thread loses its session.
#[expect(clippy::disallowed_methods, reason = "the test imitates a handler that blocks its thread")]
#[tokio::test]
async fn handlers_that_block_the_only_thread_keep_their_membership_and_repeat_nothing() {
    const EVENTS: u32 = 400;
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, EVENTS, 50).await;
    let builder = member(&client).session_timeout(Duration::from_secs(6));
    let mut consumer = builder.join().await.unwrap();
    let handled = AtomicU32::new(0);
    let handler = |_: Message| {
        handled.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(20));
        async { Ok::<(), Error>(()) }
    };
    let until = cluster.until_stored(0, u64::from(EVENTS));
    consumer.run_until(handler, until).await.unwrap();
    assert_eq!(handled.into_inner(), EVENTS);
    assert_eq!(cluster.lock().groups.joins(), 1);
}

#[expect(clippy::disallowed_methods, reason = "the test imitates a handler that blocks its thread")]
#[test]
fn heartbeats_continue_while_a_handler_blocks_the_only_thread() {
    let servers = Runtime::new().unwrap();
    let cluster = servers.block_on(Cluster::start(1, 1));
    let coordinator = cluster.clone();
    let handler = move |_: Attempt| {
        let received = || coordinator.lock().groups.requests.len();
        // Heartbeats that were sent earlier may still be in flight.
        std::thread::sleep(Duration::from_secs(1));
        let before = received();
        let has_heartbeat = (0..200).any(|_| {
            std::thread::sleep(Duration::from_millis(100));
            received() > before
        });
        async move { if has_heartbeat { Ok(()) } else { Err(Nack::dead_letter("no heartbeat")) } }
    };
    let application = Builder::new_current_thread().enable_all().build().unwrap();
    application.block_on(async {
        let client = cluster.client().await;
        fill(&client, 0, 1, 1).await;
        let worker = Worker::new(member(&client).session_timeout(Duration::from_secs(6)));
        Box::pin(worker.run_until(handler, cluster.until_stored(0, 1))).await.unwrap();
    });
    let state = cluster.lock();
    assert_eq!((state.groups.joins(), state.topics.len()), (1, 1), "no rejoin, no dead letter");
}

#[tokio::test]
async fn an_acknowledgement_after_a_dropped_message_fails_immediately() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    let mut consumer = member(&client).join().await.unwrap();
    next(&mut consumer).await.ack().await.unwrap();
    drop(next(&mut consumer).await);
    let third = next(&mut consumer).await.ack().await;
    assert!(matches!(third, Err(AckError::HeldBack { dropped: 1 })), "{third:?}");
    // The same holds if the message is dropped while the other acknowledgement is waiting.
    let mut consumer = member(&client).join().await.unwrap();
    let (first, second) = (next(&mut consumer).await, next(&mut consumer).await);
    let dropped = first.offset;
    let (acked, ()) = futures::join!(second.ack(), async { drop(first) });
    assert!(matches!(acked, Err(AckError::HeldBack { dropped: at }) if at == dropped), "{acked:?}");
}

#[tokio::test]
async fn a_nacked_message_is_delivered_again_before_the_next_and_does_not_delay_a_shutdown() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    let mut consumer = member(&client).join().await.unwrap();
    let mut delivered = Vec::new();
    for is_processed in [false, false, true, false] {
        let message = next(&mut consumer).await;
        delivered.push((message.offset, message.deliveries()));
        if is_processed {
            message.ack().await.unwrap();
        } else {
            consumer.nack(message);
        }
    }
    assert_eq!(delivered, [(0, 1), (0, 2), (0, 3), (1, 1)]);
    consumer.shutdown(Duration::from_secs(30)).await.unwrap();
    assert_eq!(cluster.lock().groups.stored[&0], 1);
}

#[tokio::test]
async fn nacked_messages_of_a_partition_are_delivered_again_in_order() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    let mut consumer = member(&client).join().await.unwrap();
    let (first, second) = (next(&mut consumer).await, next(&mut consumer).await);
    consumer.nack(second);
    consumer.nack(first);
    assert_eq!([next(&mut consumer).await.offset, next(&mut consumer).await.offset], [0, 1]);
}

/// A client can outlive the runtime that created it. This happens with `#[tokio::test]`, which
/// creates a runtime for each test.
#[test]
fn a_client_keeps_working_in_a_runtime_that_did_not_create_it() {
    let servers = Runtime::new().unwrap();
    let cluster = servers.block_on(Cluster::start(1, 1));
    let client = Runtime::new().unwrap().block_on(async {
        let builder = Client::builder(&cluster.address(1));
        let client = builder.metadata_refresh(Duration::from_millis(10)).connect().await.unwrap();
        client.publish(NewRecord::new("fees", "0")).await.unwrap();
        client
    });
    Runtime::new().unwrap().block_on(async {
        client.publish(NewRecord::new("fees", "1")).await.unwrap();
        client.admin().add_partitions("fees", 2).await.unwrap();
        let producer = client.producer().build().unwrap();
        let renewed = async {
            while producer.prepare("fees").await.unwrap() < 2 {
                producer.publish(NewRecord::new("fees", "2").partition(1)).await.ok();
            }
        };
        tokio::time::timeout(Duration::from_secs(10), renewed)
            .await
            .expect("the client's metadata is refreshed");
    });
}

#[tokio::test]
async fn a_closed_client_publishes_again_when_it_is_asked_to() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    client.publish(NewRecord::new("fees", "0")).await.unwrap();
    client.clone().close(Duration::from_secs(5)).await.unwrap();
    client.publish(NewRecord::new("fees", "1")).await.unwrap();
    assert_eq!(cluster.values(0), ["0", "1"]);
}

#[tokio::test]
async fn a_reader_of_a_whole_topic_reads_partitions_that_are_added() {
    let cluster = Cluster::start(1, 1).await;
    let builder = Client::builder(&cluster.address(1)).metadata_refresh(Duration::from_millis(10));
    let client = builder.connect().await.unwrap();
    let mut reader = client.reader("fees").open().await.unwrap();
    client.admin().add_partitions("fees", 3).await.unwrap();
    let mut read = BTreeMap::new();
    for partition in 0..3 {
        fill(&client, partition, 2, 1).await;
    }
    let reading = async {
        while read.values().sum::<u32>() < 6 {
            *read.entry(reader.next().await.unwrap().unwrap().partition).or_default() += 1;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), reading).await.expect("all records arrive");
    assert_eq!(read, BTreeMap::from([(0, 2), (1, 2), (2, 2)]));
}

/// A process that is killed for running out of memory cannot report a failure, and its successor
/// receives the same events. In this test, two events kill the process. They follow a deferred
/// event, which keeps the group's position from advancing.
#[test]
fn attempts_at_events_that_end_their_process_are_counted_over_restarts() {
    let servers = Runtime::new().unwrap();
    let cluster = servers.block_on(Cluster::start(1, 1));
    servers.block_on(async { publish_keyed(&cluster.client().await, 10, 10).await });
    let mut last = Vec::new();
    for _ in 0..6 {
        let (begun, mut fatal) = tokio::sync::mpsc::channel(10);
        // Its tasks run only on this thread, so none of them can react to the end of another, as
        // none could in a killed process.
        let process = Builder::new_current_thread().enable_all().build().unwrap();
        let address = cluster.address(1);
        process.spawn(async move {
            let client = Client::connect(&address).await.unwrap();
            let handler = move |event: Attempt| {
                let begun = begun.clone();
                async move {
                    match event.offset {
                        0 => return Err(Nack::defer(Duration::from_secs(3_600), "not yet")),
                        3 | 7 if event.number() < 3 => {
                            begun.try_send((event.offset, event.number())).unwrap();
                            std::future::pending::<()>().await;
                        }
                        _ => {}
                    }
                    Ok(())
                }
            };
            let worker = Worker::new(member(&client).concurrency(4)).retries(Retries::new(9));
            worker.run_until(handler, std::future::pending::<()>()).await.unwrap();
        });
        let killed = async { tokio::time::timeout(Duration::from_secs(20), fatal.recv()).await };
        last.push(process.block_on(killed).unwrap().unwrap());
        process.shutdown_background();
    }
    assert!(
        last[..2].iter().all(|(_, number)| *number == 1),
        "the first crashes may be coincidental and are not counted: {last:?}"
    );
    assert_eq!(last[2..], [(3, 1), (3, 2), (7, 1), (7, 2)]);
}

/// An example of such a handler is one that calls a blocking client library.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_workers_handler_that_blocks_its_thread_delays_neither_others_nor_the_end() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    publish_keyed(&client, 10, 10).await;
    let (release, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = Arc::new(Mutex::new(blocked));
    let (handled, mut others) = tokio::sync::mpsc::channel(10);
    let handler = move |event: Attempt| {
        let (blocked, handled) = (Arc::clone(&blocked), handled.clone());
        async move {
            if event.offset == 3 {
                // Block until the test ends.
                let _ = blocked.lock().unwrap().recv_timeout(Duration::from_secs(20));
            }
            handled.send(event.offset).await?;
            Ok(())
        }
    };
    let stop = async {
        for _ in 0..9 {
            others.recv().await;
        }
    };
    let worker =
        Worker::new(member(&client).concurrency(2)).shutdown_timeout(Duration::from_secs(1));
    let ended = tokio::time::timeout(Duration::from_secs(15), worker.run_until(handler, stop));
    ended.await.expect("the worker stops without waiting for the blocked handler").unwrap();
    assert_eq!(cluster.lock().groups.stored[&0], 3, "the blocked event will be handled again");
    assert!(cluster.lock().groups.left().is_some());
    drop(release);
}

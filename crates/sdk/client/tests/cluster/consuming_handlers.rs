//! Per-message handlers and batch consumption.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use quipu_client::{Client, ConsumerState, Error, ErrorCode, Message, NewRecord, RunError};

use crate::consuming::member;
use crate::fake::Cluster;
use crate::reading::fill;

pub(crate) async fn publish_keyed(client: &Client, count: u32, keys: u32) {
    let producer = client.producer().linger(Duration::from_secs(60)).build().unwrap();
    for number in 0..count {
        let key = format!("key-{}", number % keys);
        let record = NewRecord::new("fees", number.to_string()).key(key).partition(0);
        let _unawaited = producer.enqueue(record).await.unwrap();
    }
    producer.flush().await.unwrap();
}

async fn publish(client: &Client, partition: u32, key: &str) {
    let record = NewRecord::new("fees", "0").key(key.to_owned()).partition(partition);
    client.publish(record).await.unwrap();
}

fn number(message: &Message) -> u32 {
    String::from_utf8(message.value.clone().unwrap().to_vec()).unwrap().parse().unwrap()
}

#[tokio::test]
async fn handlers_run_side_by_side_and_keep_the_order_of_each_key() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    publish_keyed(&client, 60, 5).await;
    let mut consumer = member(&client).concurrency(4).join().await.unwrap();
    let handled: RefCell<BTreeMap<Vec<u8>, Vec<u32>>> = RefCell::default();
    let running = RefCell::new((0_u32, 0_u32));
    let until = cluster.until_stored(0, 60);
    let handler = |message: Message| {
        let (handled, running) = (&handled, &running);
        async move {
            {
                let mut running = running.borrow_mut();
                running.0 += 1;
                running.1 = running.1.max(running.0);
            }
            for _ in 0..number(&message) % 7 {
                tokio::task::yield_now().await;
            }
            let key = message.key.clone().unwrap().to_vec();
            handled.borrow_mut().entry(key).or_default().push(number(&message));
            running.borrow_mut().0 -= 1;
            Ok::<(), Error>(())
        }
    };
    consumer.run_until(handler, until).await.unwrap();
    let handled = handled.into_inner();
    assert_eq!(handled.values().map(Vec::len).sum::<usize>(), 60);
    assert!(handled.values().all(|numbers| numbers.is_sorted()), "{handled:?}");
    assert!(running.into_inner().1 > 1, "handlers run concurrently");
}

#[tokio::test]
async fn a_blocked_key_does_not_block_other_keys() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let producer = client.producer().linger(Duration::from_secs(60)).build().unwrap();
    // Forty events share one key, and the first of them will wait. Each of the remaining events has
    // its own key.
    let keys = (0..50_u32).map(|number| number.saturating_sub(39));
    for key in keys {
        let record = NewRecord::new("fees", "0").key(key.to_string()).partition(0);
        let _unawaited = producer.enqueue(record).await.unwrap();
    }
    producer.flush().await.unwrap();
    let mut consumer = member(&client).concurrency(4).join().await.unwrap();
    let other = tokio::sync::Notify::new();
    let run = consumer.run(|message: Message| {
        let other = &other;
        async move {
            if message.key.as_deref() == Some(b"0") {
                std::future::pending::<()>().await;
            }
            other.notify_one();
            Ok::<(), Error>(())
        }
    });
    let either = async {
        tokio::select! {
            ended = run => panic!("{ended:?}"),
            () = other.notified() => {}
        }
    };
    tokio::time::timeout(Duration::from_secs(10), either)
        .await
        .expect("events with other keys are handled");
}

#[tokio::test]
async fn messages_that_wait_for_their_key_are_left_to_the_next_owner_of_their_partition() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    publish_keyed(&client, 50, 1).await;
    let mut consumer = member(&client).concurrency(2).join().await.unwrap();
    let state = consumer.state();
    let handled = RefCell::new(Vec::new());

    let handler = |message: Message| {
        handled.borrow_mut().push(message.offset);
        let cluster = &cluster;
        let mut state = state.clone();
        async move {
            if message.offset == 0 {
                cluster.assign(&[], &[0]).await;
                state.wait_for(|state| *state == ConsumerState::Revoking).await.unwrap();
            }
            Ok::<(), Error>(())
        }
    };
    let released = cluster.until("the partition is released", |it| {
        let has_advanced = it.groups.stored.get(&0).is_some_and(|position| *position > 0);
        has_advanced && it.groups.held.is_empty()
    });
    consumer.run_until(handler, released).await.unwrap();

    assert_eq!(*handled.borrow(), [0]);
    assert_eq!(cluster.lock().groups.stored, BTreeMap::from([(0, 1)]));
}

#[tokio::test]
async fn a_message_that_waits_for_its_turn_is_not_handled_after_the_member_was_removed() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    publish_keyed(&client, 3, 3).await;
    let mut consumer = member(&client).concurrency(1).join().await.unwrap();
    let handled = RefCell::new(Vec::new());

    let handler = |message: Message| {
        handled.borrow_mut().push(message.offset);
        let cluster = &cluster;
        async move {
            if message.offset == 0 {
                // The member first commits where it starts, and the fake accepts any commit.
                cluster.until_stored(0, 0).await;
                cluster.lock().groups.stored.insert(0, 2);
                cluster.lock().groups.refuse = Some(ErrorCode::UnknownMember);
                cluster.until("the member has rejoined", |it| it.groups.joins() == 2).await;
            }
            Ok::<(), Error>(())
        }
    };
    consumer.run_until(handler, cluster.until_stored(0, 3)).await.unwrap();

    assert_eq!(*handled.borrow(), [0, 2], "another member has handled offset 1");
}

/// The waiting message has the key of a message of another partition, whose handler never returns.
#[tokio::test]
async fn a_waiting_message_does_not_delay_a_handover_while_other_handlers_keep_finishing() {
    let cluster = Cluster::start(1, 2).await;
    let client = cluster.client().await;
    cluster.lock().groups.assigned = vec![0, 1];
    publish(&client, 0, "slow").await;
    let mut consumer = member(&client).concurrency(2).join().await.unwrap();

    let handler = |message: Message| {
        let cluster = &cluster;
        let client = &client;
        async move {
            match (message.partition, message.offset) {
                (0, 0) => {
                    publish(client, 1, "slow").await;
                    publish(client, 1, "revoke").await;
                    std::future::pending::<()>().await;
                }
                (1, 1) => cluster.assign(&[0], &[1]).await,
                _ => {}
            }
            publish(client, 0, "busy").await;
            Ok::<(), Error>(())
        }
    };
    let released = cluster.until("partition 1 is released", |it| it.groups.held == [0]);
    let either = async {
        tokio::select! {
            ended = consumer.run(handler) => panic!("{ended:?}"),
            () = released => {}
        }
    };

    tokio::time::timeout(Duration::from_secs(10), Box::pin(either))
        .await
        .expect("the partition is released before the deadline of the revocation");
}

#[tokio::test]
async fn a_handler_that_hangs_does_not_keep_the_run_from_its_end() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    let builder = member(&client).processing_timeout(Duration::from_secs(1));
    let mut consumer = builder.join().await.unwrap();
    let run = consumer.run(|_| std::future::pending::<Result<(), Error>>());
    let ended = tokio::time::timeout(Duration::from_secs(30), run).await.expect("the run ends");
    let is_expected = matches!(&ended, Err(RunError::Consumer(Error::ProcessingTimeout(late))) if late.offset == 0);
    assert!(is_expected, "{ended:?}");
}

#[tokio::test]
async fn a_consumer_lives_in_a_task_of_its_own() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    let stored = cluster.clone();
    let task = async move {
        let mut consumer = member(&client).join().await.unwrap();
        let handler = |message: Message| async move {
            message.ack_later();
            Ok::<(), Error>(())
        };
        consumer.run_until(handler, stored.until_stored(0, 10)).await.unwrap();
        consumer.seek("fees", 0, quipu_client::Start::Last(1)).await.unwrap();
        consumer.next().await.unwrap().unwrap().ack().await.unwrap();
        consumer.shutdown(Duration::from_secs(5)).await.unwrap();
    };
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(task);
    tasks.join_all().await;
    assert!(cluster.lock().groups.left().is_some());
}

#[tokio::test]
async fn a_handler_that_fails_ends_the_run_and_its_message_stays_open() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    let mut consumer = member(&client).join().await.unwrap();
    let run = consumer.run(|message: Message| async move {
        if message.offset == 3 { Err("the printer is on fire") } else { Ok(()) }
    });
    let error = run.await.unwrap_err();
    assert_eq!(error.to_string(), "handle fees/0@3: the printer is on fire");
    assert!(matches!(error, RunError::Handler { offset: 3, .. }));
    consumer.shutdown(Duration::from_secs(5)).await.unwrap();
    assert_eq!(cluster.lock().groups.stored, BTreeMap::from([(0, 3)]));
}

#[tokio::test]
async fn a_batch_is_acknowledged_as_a_whole() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    let mut consumer = member(&client).join().await.unwrap();
    let batch = consumer.next_batch(7, Duration::from_secs(10)).await.unwrap();
    assert_eq!(batch.len(), 7);
    batch.ack().await.unwrap();
    assert_eq!(cluster.lock().groups.stored, BTreeMap::from([(0, 7)]));
    let rest = consumer.next_batch(7, Duration::from_millis(700)).await.unwrap();
    assert!(rest.iter().map(|message| message.offset).eq(7..10));
    let nothing = consumer.next_batch(7, Duration::from_millis(1)).await.unwrap();
    assert!(nothing.is_empty());
}

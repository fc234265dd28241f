//! Publishing under all kinds of server failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use quipu_client::{
    Acks, Client, Codec, Effect, Error, ErrorCode, NewRecord, Producer, ProducerBuilder,
    TryEnqueueError,
};
use quipu_proto::v1;
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::wrappers::TcpListenerStream;

use crate::fake::{Act, Cluster, soon};

const NOW: Duration = Duration::ZERO;

/// A producer with one record per batch, so that tests can count batches.
fn single(builder: ProducerBuilder) -> Producer {
    builder.linger(NOW).batch_bytes(1).build().unwrap()
}

fn numbered(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

async fn publish_all(producer: &Producer, values: &[String]) -> Vec<Result<u64, Error>> {
    let mut deliveries = Vec::new();
    for value in values {
        let record = NewRecord::new("fees", value.clone()).partition(0);
        deliveries.push(producer.enqueue(record).await.unwrap());
    }
    let mut offsets = Vec::new();
    for delivery in deliveries {
        offsets.push(
            delivery.await.map(|receipt| receipt.offset.expect("acks quorum returns an offset")),
        );
    }
    offsets
}

fn all_ok(results: Vec<Result<u64, Error>>) -> Vec<u64> {
    results.into_iter().map(|result| result.unwrap()).collect()
}

#[tokio::test]
async fn events_are_stored_in_order_and_receipts_say_where() {
    let cluster = Cluster::start(1, 1).await;
    let producer = cluster.client().await.producer().build().unwrap();
    let values = numbered(0..500);
    let offsets = all_ok(publish_all(&producer, &values).await);
    assert_eq!(offsets, (0..500).collect::<Vec<u64>>());
    assert_eq!(cluster.values(0), values);
    assert!(cluster.lock().attempts.len() < 100, "events share batches");
}

#[tokio::test]
async fn a_failed_batch_in_the_middle_is_sent_again_without_reordering() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|attempt| match attempt.number {
        1 => Act::Refuse(ErrorCode::LeadershipLost, v1::Effect::Unknown, soon()),
        6 => Act::Refuse(ErrorCode::Overloaded, v1::Effect::None, soon()),
        _ => Act::Normal,
    });
    let producer = single(cluster.client().await.producer());
    let values = numbered(0..20);
    let offsets = all_ok(publish_all(&producer, &values).await);
    assert_eq!(offsets, (0..20).collect::<Vec<u64>>());
    assert_eq!(cluster.values(0), values);
    assert!(cluster.lock().attempts.len() > 20);
}

#[tokio::test]
async fn a_producer_whose_id_belongs_to_another_principal_continues_with_a_new_id() {
    let cluster = Cluster::start(1, 1).await;
    let mut first = None;
    cluster.script(move |attempt| match *first.get_or_insert(attempt.producer_id) {
        id if id == attempt.producer_id && attempt.number >= 3 => Act::DenyProducer(id),
        _ => Act::Normal,
    });
    let producer = single(cluster.client().await.producer());
    let values = numbered(0..10);
    all_ok(publish_all(&producer, &values).await);
    assert_eq!(cluster.values(0), values);
}

#[tokio::test]
async fn in_flight_batches_of_a_partition_never_exceed_the_deduplication_window() {
    let cluster = Cluster::start(1, 2).await;
    cluster.script(|_| Act::Hold);
    let producer = single(cluster.client().await.producer());
    let mut deliveries = Vec::new();
    for number in 0..80 {
        let record = NewRecord::new("fees", number.to_string()).partition(0);
        deliveries.push(producer.enqueue(record).await.unwrap());
    }
    cluster.until("a full window", |state| state.open == 32).await;
    cluster.release(100);
    for delivery in deliveries {
        delivery.await.unwrap();
    }
    assert_eq!(cluster.lock().most_open, 32);
    assert_eq!(cluster.values(0), numbered(0..80));
}

/// A single record for a quiet partition is sent, even if many full batches for a busy partition
/// are enqueued after it.
#[tokio::test]
async fn a_busy_partition_does_not_keep_a_quiet_one_waiting() {
    const FULL: usize = 300 << 10;
    let cluster = Cluster::start(1, 2).await;
    let producer = cluster.client().await.producer().compression(Codec::None);
    let producer = single(producer);
    let quiet = |value: &'static str| NewRecord::new("fees", value).partition(1);
    producer.publish(quiet("first")).await.unwrap();
    cluster.script(|_| Act::Hold);
    let full = || NewRecord::new("fees", "x".repeat(FULL)).partition(0);
    let mut deliveries = Vec::new();
    for _ in 0..8 {
        deliveries.push(producer.enqueue(full()).await.unwrap());
    }
    cluster.until("a busy node", |state| state.open >= 4).await;
    deliveries.push(producer.enqueue(quiet("second")).await.unwrap());
    for answered in 2..=25 {
        deliveries.push(producer.enqueue(full()).await.unwrap());
        cluster.release(1);
        cluster.until("the next request", |state| state.attempts.len() > answered).await;
    }
    assert_eq!(cluster.values(1), ["first", "second"]);
    cluster.release(deliveries.len());
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}

#[tokio::test]
async fn a_redirect_is_followed_to_the_leader() {
    let cluster = Cluster::start(2, 1).await;
    let client = cluster.client().await;
    let producer = single(client.producer());
    producer.publish(NewRecord::new("fees", "0")).await.unwrap();
    {
        let mut state = cluster.lock();
        let topic = state.topics.get_mut("fees").unwrap();
        topic.stale_leaders = Some(vec![Some(1)]);
        topic.leaders = vec![Some(2)];
    }
    let receipt = producer.publish(NewRecord::new("fees", "1")).await.unwrap();
    assert_eq!(receipt.offset, Some(1));
    let nodes: Vec<u64> = cluster.lock().attempts.iter().map(|attempt| attempt.node).collect();
    assert_eq!(
        nodes,
        [1, 1, 2],
        "the batch is sent once to the old leader, then to the leader in the redirect"
    );
}

#[tokio::test]
async fn a_leader_that_is_not_known_yet_is_waited_for() {
    let cluster = Cluster::start(1, 1).await;
    cluster.lock().topics.get_mut("fees").unwrap().leaders = vec![None];
    let producer = single(cluster.client().await.producer());
    let delivery = producer.enqueue(NewRecord::new("fees", "0")).await.unwrap();
    cluster.lock().topics.get_mut("fees").unwrap().leaders = vec![Some(1)];
    assert_eq!(delivery.await.unwrap().offset, Some(0));
}

#[tokio::test]
async fn a_stream_that_breaks_after_storing_does_not_store_twice() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|attempt| match attempt.number {
        2 => Act::StoreAndBreak,
        5 => Act::Break,
        _ => Act::Normal,
    });
    let producer = single(cluster.client().await.producer());
    let values = numbered(0..12);
    let offsets = all_ok(publish_all(&producer, &values).await);
    assert_eq!(offsets, (0..12).collect::<Vec<u64>>(), "a retry returns the original offset");
    assert_eq!(cluster.values(0), values);
}

#[tokio::test]
async fn a_delivery_timeout_reports_attempts_and_cause_and_later_events_get_through() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|_| Act::Refuse(ErrorCode::NotEnoughReplicas, v1::Effect::None, soon()));
    let client = cluster.client().await;
    let producer = single(client.producer().delivery_timeout(Duration::from_millis(2_500)));
    let mut tries = 0;
    let error = loop {
        tries += 1;
        let error = producer.publish(NewRecord::new("fees", "0")).await.unwrap_err();
        // If an attempt is in flight at the timeout, the outcome is unknown.
        if error.effect() == Effect::None || tries == 4 {
            break error;
        }
    };
    assert_eq!(error.effect(), Effect::None, "no attempt had an unknown outcome");
    assert_eq!(error.code(), Some(ErrorCode::NotEnoughReplicas));
    let text = error.to_string();
    assert!(text.starts_with("deliver to fees/0: timed out after 2.5 s and "), "{text}");
    assert!(text.contains("last cause: QP3001"), "{text}");

    cluster.script(|_| Act::Normal);
    producer.publish(NewRecord::new("fees", "1")).await.unwrap();
    assert_eq!(cluster.values(0), ["1"], "the sequence gap did not block the next event");

    cluster.script(|_| Act::Silence);
    let sent = producer.enqueue(NewRecord::new("fees", "2")).await.unwrap();
    producer.close(Duration::from_millis(100)).await.unwrap_err();
    let text = sent.await.unwrap_err().to_string();
    assert!(!text.contains("last cause"), "an error before a success is no cause: {text}");
}

#[tokio::test]
async fn an_event_without_an_answer_is_in_doubt_and_the_next_gets_a_new_epoch() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|attempt| if attempt.number == 0 { Act::Silence } else { Act::Normal });
    let client = cluster.client().await;
    let producer = single(client.producer().delivery_timeout(Duration::from_secs(3)));
    let error = producer.publish(NewRecord::new("fees", "0")).await.unwrap_err();
    assert_eq!(error.effect(), Effect::Unknown);
    assert!(matches!(error, Error::Timeout(_)), "{error}");

    let receipt = producer.publish(NewRecord::new("fees", "1")).await.unwrap();
    assert_eq!(receipt.offset, Some(0));
    let stamps: Vec<(i64, i16, i32)> = cluster
        .lock()
        .attempts
        .iter()
        .map(|it| (it.producer_id, it.producer_epoch, it.sequence))
        .collect();
    // The new epoch restarts the sequence, so no gap blocks later batches. It also fences batches
    // of the old epoch that arrive late.
    assert_eq!(stamps, [(101, 0, 0), (101, 1, 0)]);
}

#[tokio::test]
async fn a_silent_leader_is_left_once_another_leads() {
    let cluster = Cluster::start(2, 1).await;
    cluster.script(|attempt| if attempt.node == 1 { Act::Silence } else { Act::Normal });
    let producer = single(cluster.client().await.producer());
    let delivery = producer.enqueue(NewRecord::new("fees", "0")).await.unwrap();
    cluster.until("the first attempt", |state| state.attempts.len() == 1).await;
    cluster.lock().topics.get_mut("fees").unwrap().leaders = vec![Some(2)];
    let receipt = tokio::time::timeout(Duration::from_secs(10), delivery).await;
    assert_eq!(
        receipt.expect("the event is delivered before the stream times out").unwrap().offset,
        Some(0)
    );
}

/// Forwards each connection to `target` after `delay`.
async fn relay(listener: TcpListener, target: &str, delay: Duration) {
    let forwarding =
        TcpListenerStream::new(listener).for_each_concurrent(None, |near| async move {
            let mut near = near.unwrap();
            tokio::time::sleep(delay).await;
            let mut far = TcpStream::connect(target).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
        });
    forwarding.await;
}

#[tokio::test]
async fn a_slow_connection_is_abandoned_only_if_another_node_leads() {
    let never = Duration::from_secs(3_600);
    for (delay, leader) in [(Duration::from_secs(1), 2), (never, 1)] {
        let cluster = Cluster::start(2, 1).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = cluster.address(2);
        cluster.lock().nodes.insert(2, listener.local_addr().unwrap().to_string());
        cluster.lead(&[Some(2)]);

        // Neither a timeout nor a periodic refresh reveals the other leader.
        let builder = Client::builder(&cluster.address(1)).service("test");
        let builder = builder.connect_timeout(never).metadata_refresh(never);
        let producer = single(builder.connect().await.unwrap().producer());
        let delivery = producer.enqueue(NewRecord::new("fees", "0")).await.unwrap();
        cluster.lead(&[Some(leader)]);

        tokio::select! {
            receipt = delivery => assert_eq!(receipt.unwrap().offset, Some(0)),
            () = relay(listener, &target, delay) => unreachable!("the relay never stops"),
            () = tokio::time::sleep(Duration::from_secs(30)) => panic!("no delivery to {leader}"),
        }
    }
}

#[tokio::test]
async fn a_refused_batch_fails_alone() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|attempt| match attempt.number {
        1 => Act::Refuse(ErrorCode::InvalidTimestamp, v1::Effect::None, None),
        _ => Act::Normal,
    });
    let producer = single(cluster.client().await.producer());
    let results = publish_all(&producer, &numbered(0..6)).await;
    let error = results[1].as_ref().unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::InvalidTimestamp));
    assert_eq!(error.effect(), Effect::None);
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 5);
    assert_eq!(cluster.values(0), ["0", "2", "3", "4", "5"]);
    let epochs: BTreeMap<(i64, i16), i32> = cluster
        .lock()
        .attempts
        .iter()
        .map(|it| ((it.producer_id, it.producer_epoch), it.sequence))
        .collect();
    assert_eq!(epochs.len(), 2, "the batches after the sequence gap were sent with a new epoch");
}

/// An application that publishes a file must be able to resume after the last stored line.
#[tokio::test]
async fn a_producer_that_stops_at_a_failure_stores_nothing_behind_it() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|attempt| match attempt.number {
        3 => Act::Refuse(ErrorCode::InvalidTimestamp, v1::Effect::None, None),
        _ => Act::Normal,
    });
    let producer = single(cluster.client().await.producer().stop_at_failure(true));
    let mut deliveries = Vec::new();
    let closed = loop {
        let record = NewRecord::new("fees", deliveries.len().to_string());
        match producer.enqueue(record).await {
            Ok(delivery) => deliveries.push(delivery),
            Err(error) => break error,
        }
        // Otherwise nothing is sent before the whole buffer is full.
        tokio::task::yield_now().await;
    };
    assert!(matches!(closed, Error::Closed), "{closed}");
    let mut results = Vec::new();
    for delivery in deliveries {
        results.push(delivery.await);
    }
    assert_eq!(results.iter().take_while(|result| result.is_ok()).count(), 3);
    let error = results[3].as_ref().unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::InvalidTimestamp));
    let behind = |result: &Result<_, Error>| matches!(result, Err(Error::Closed));
    assert!(results[4..].iter().all(behind), "{results:?}");
    assert_eq!(cluster.values(0), ["0", "1", "2"]);
}

#[tokio::test]
async fn what_was_buffered_during_an_outage_does_not_take_the_place_of_what_was_lost() {
    let cluster = Cluster::start(1, 1).await;
    let timeout = Duration::from_millis(1_500);
    let client = cluster.client().await;
    let producer = single(client.producer().stop_at_failure(true).delivery_timeout(timeout));
    producer.publish(NewRecord::new("fees", "0")).await.unwrap();
    cluster.script(|_| Act::Refuse(ErrorCode::NotEnoughReplicas, v1::Effect::None, soon()));
    let lost = producer.enqueue(NewRecord::new("fees", "1")).await.unwrap();
    tokio::time::sleep(timeout / 2).await;
    let behind = producer.enqueue(NewRecord::new("fees", "2")).await.unwrap();
    let error = lost.await.unwrap_err();
    assert!(matches!(error, Error::Timeout(_)), "{error}");
    cluster.script(|_| Act::Normal);
    behind.await.unwrap_err();
    producer.flush().await.unwrap();
    assert_eq!(cluster.values(0), ["0"]);
}

#[tokio::test]
async fn a_topic_that_takes_large_events_gets_them() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    client.publish(NewRecord::new("fees", "0")).await.unwrap();
    // The client has cached the old limit.
    cluster.lock().topics.get_mut("fees").unwrap().max_batch_bytes = 4 << 20;
    client.publish(NewRecord::new("fees", vec![0; 3 << 20])).await.unwrap();
    let limited = client.producer().event_bytes_max(1 << 20).build().unwrap();
    let error = limited.publish(NewRecord::new("fees", vec![0; 2 << 20])).await.unwrap_err();
    assert!(error.to_string().contains("event_bytes_max of the producer"), "{error}");
}

#[tokio::test]
async fn a_topic_that_was_deleted_is_a_typed_error() {
    let cluster = Cluster::start(1, 1).await;
    let producer = single(cluster.client().await.producer());
    producer.publish(NewRecord::new("fees", "0")).await.unwrap();
    cluster.lock().topics.clear();
    let results = publish_all(&producer, &numbered(1..9)).await;
    for result in results {
        assert_eq!(result.unwrap_err().code(), Some(ErrorCode::UnknownTopicId));
    }
    let error = producer.publish(NewRecord::new("fees", "2")).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::UnknownTopic));
    assert!(error.is_not_found());
}

#[tokio::test]
async fn an_event_above_the_limit_is_refused_before_it_is_sent() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let error = client.publish(NewRecord::new("fees", vec![0; 1 << 20])).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::RecordTooLarge));
    let text = error.to_string();
    assert!(text.contains("above the limit of 1048576"), "{text}");
    assert!(text.contains("includes key, headers and framing"), "{text}");
    assert!(text.contains("store the blob elsewhere and send a reference"), "{text}");
    assert!(cluster.lock().attempts.is_empty());
}

#[tokio::test]
async fn a_full_buffer_gives_the_record_back_or_waits() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|_| Act::Hold);
    let client = cluster.client().await;
    let producer = single(client.producer().event_bytes_max(2_000).buffer_bytes(3_000));
    let record = NewRecord::new("fees", vec![b'x'; 1_500]);
    assert!(matches!(
        producer.try_enqueue(record.clone()),
        Err(TryEnqueueError::NotPrepared(back)) if *back == record
    ));
    assert_eq!(producer.prepare("fees").await.unwrap(), 1);
    let first = producer.try_enqueue(record.clone()).unwrap();
    let full = producer.try_enqueue(record.clone()).unwrap_err();
    assert!(matches!(full, TryEnqueueError::Full(back) if *back == record));

    let waits = producer.enqueue(record);
    tokio::pin!(waits);
    assert!(futures::poll!(waits.as_mut()).is_pending());
    cluster.release(2);
    first.await.unwrap();
    waits.await.unwrap().await.unwrap();
}

#[tokio::test]
async fn flush_does_not_linger_and_close_delivers() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let producer = client.producer().linger(Duration::from_secs(60)).build().unwrap();
    let delivery = producer.enqueue(NewRecord::new("fees", "0")).await.unwrap();
    producer.flush().await.unwrap();
    assert_eq!(delivery.await.unwrap().offset, Some(0));
    let delivery = producer.enqueue(NewRecord::new("fees", "1")).await.unwrap();
    producer.close(Duration::from_secs(10)).await.unwrap();
    assert_eq!(delivery.await.unwrap().offset, Some(1));
    let refused = producer.publish(NewRecord::new("fees", "2")).await.unwrap_err();
    assert!(matches!(refused, Error::Closed), "{refused}");
}

/// A caller with its own timeout must wait again, because a second `publish` is a second event.
#[tokio::test]
async fn a_caller_waits_for_one_delivery_several_times_and_flushes_the_client() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|_| Act::Hold);
    let client = cluster.client().await;
    let delivery = client.enqueue(NewRecord::new("fees", "once")).await.unwrap();
    for _ in 0..3 {
        assert!(delivery.wait(Duration::from_millis(10)).await.is_none());
    }
    cluster.release(1);
    client.flush().await.unwrap();
    let result = futures::FutureExt::now_or_never(delivery.wait(NOW)).flatten();
    assert_eq!(result.expect("the flush waited for the event").unwrap().offset, Some(0));
    assert_eq!(cluster.values(0), ["once"]);
}

#[tokio::test]
async fn close_gives_up_at_its_deadline() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|_| Act::Silence);
    let producer = single(cluster.client().await.producer());
    let sent = producer.enqueue(NewRecord::new("fees", "0")).await.unwrap();
    cluster.until("the attempt", |state| state.attempts.len() == 1).await;
    let error = producer.close(Duration::from_millis(100)).await.unwrap_err();
    assert!(error.to_string().contains("deliver to fees/0 before closing"), "{error}");
    assert_eq!(sent.await.unwrap_err().effect(), Effect::Unknown);
}

#[tokio::test]
async fn a_producer_whose_runtime_ended_fails_its_pending_deliveries() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let other = tokio::runtime::Runtime::new().unwrap();
    let producer = {
        let _within = other.enter();
        client.producer().linger(Duration::from_secs(60)).build().unwrap()
    };
    let delivery = producer.enqueue(NewRecord::new("fees", "0")).await.unwrap();
    other.shutdown_background();
    let told = tokio::time::timeout(Duration::from_secs(10), delivery)
        .await
        .expect("the delivery resolves");
    assert_eq!(told.unwrap_err().effect(), Effect::Unknown);
    let refused = producer.publish(NewRecord::new("fees", "1")).await.unwrap_err();
    assert!(matches!(refused, Error::Closed), "{refused}");
    producer.flush().await.unwrap();
}

#[tokio::test]
async fn dropping_the_last_handle_still_delivers() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let producer = client.producer().linger(Duration::from_secs(60)).build().unwrap();
    let delivery = producer.enqueue(NewRecord::new("fees", "0")).await.unwrap();
    drop(producer);
    assert_eq!(delivery.await.unwrap().offset, Some(0));
}

#[tokio::test]
async fn keys_stay_together_and_records_without_a_key_are_spread() {
    let cluster = Cluster::start(3, 6).await;
    let producer = single(cluster.client().await.producer());
    let mut partitions = BTreeMap::new();
    for number in 0..60 {
        let key = format!("T-{}", number % 7);
        let record = NewRecord::new("fees", number.to_string()).key(key.clone());
        let receipt = producer.publish(record).await.unwrap();
        assert_eq!(receipt.partition, quipu_client::partition_for_key(key.as_bytes(), 6));
    }
    for number in 0..60 {
        let record = NewRecord::new("fees", number.to_string());
        let receipt = producer.publish(record).await.unwrap();
        *partitions.entry(receipt.partition).or_insert(0) += 1;
    }
    assert!(partitions.len() >= 4, "{partitions:?}");
}

#[tokio::test]
async fn batches_of_several_partitions_share_a_request_and_compression_is_kept() {
    let cluster = Cluster::start(1, 8).await;
    let client = cluster.client().await;
    let builder = client.producer().compression(Codec::Zstd).linger(Duration::from_millis(50));
    let producer = builder.build().unwrap();
    let mut deliveries = Vec::new();
    for partition in 0..8 {
        for _ in 0..10 {
            let record = NewRecord::new("fees", "a".repeat(200)).partition(partition);
            deliveries.push(producer.enqueue(record).await.unwrap());
        }
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
    assert_eq!(cluster.values(5).len(), 10);
    let state = cluster.lock();
    let stored: usize = state.topics["fees"].logs[5].batches.iter().map(|it| it.1.len()).sum();
    assert!(stored < 400, "{stored} bytes are not compressed");
    assert_eq!(state.attempts.iter().map(|it| it.records).sum::<u32>(), 80);
}

#[tokio::test]
async fn compressible_batches_are_compressed_unless_a_codec_was_chosen() {
    let cluster = Cluster::start(1, 3).await;
    let client = cluster.client().await;
    let plain = client.producer().compression(Codec::None).build().unwrap();
    let by_itself = client.producer().build().unwrap();
    let events = [(&by_itself, 8 << 10), (&plain, 8 << 10), (&by_itself, 1 << 10)];
    for (partition, (producer, bytes)) in (0..).zip(events) {
        let record = NewRecord::new("fees", "a".repeat(bytes)).partition(partition);
        producer.publish(record).await.unwrap();
    }
    let state = cluster.lock();
    let stored = [0, 1, 2].map(|at| state.topics["fees"].logs[at].batches[0].1.len());
    assert!(stored[0] < 400 && stored[1] > 8 << 10 && stored[2] > 1 << 10, "{stored:?}");
}

#[tokio::test]
async fn weaker_acks_carry_no_producer_id() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let refused = client.producer().acks(Acks::Leader).idempotent(true).build().unwrap_err();
    assert!(refused.to_string().contains("needs acks quorum"), "{refused}");
    let producer = client.producer().acks(Acks::Leader).build().unwrap();
    producer.publish(NewRecord::new("fees", "0")).await.unwrap();
    assert_eq!(cluster.lock().attempts[0].producer_id, -1);
}

#[tokio::test]
async fn order_holds_under_many_random_failures() {
    let cluster = Cluster::start(2, 2).await;
    let count = Arc::new(AtomicUsize::new(0));
    let seen = count.clone();
    let leaders = cluster.clone();
    cluster.script(move |attempt| {
        seen.fetch_add(1, Ordering::Relaxed);
        // A fixed pattern that covers every kind of failure, followed by normal operation.
        match attempt.number {
            number if number > 400 => Act::Normal,
            number => match (number * 2_654_435_761) % 11 {
                0 => Act::Break,
                1 => Act::StoreAndBreak,
                2 => Act::Refuse(ErrorCode::LeadershipLost, v1::Effect::Unknown, soon()),
                3 => Act::Refuse(ErrorCode::PartitionNotReady, v1::Effect::None, soon()),
                _ => Act::Normal,
            },
        }
    });
    let producer = single(leaders.client().await.producer());
    let values = numbered(0..150);
    let offsets = all_ok(publish_all(&producer, &values).await);
    assert_eq!(offsets, (0..150).collect::<Vec<u64>>());
    assert_eq!(cluster.values(0), values);
    assert!(count.load(Ordering::Relaxed) > 200, "failures happened");
}

#[tokio::test]
async fn a_producer_tries_the_next_node_for_an_id_and_reports_when_no_node_has_one() {
    let cluster = Cluster::start(2, 1).await;
    let client = cluster.client().await;
    cluster.lock().without_ids = vec![1];
    client.publish(NewRecord::new("fees", "a")).await.unwrap();
    cluster.lock().without_ids = vec![1, 2];
    let late = client.producer().delivery_timeout(Duration::from_secs(1)).build().unwrap();
    let error = late.publish(NewRecord::new("fees", "b")).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::ControllerUnavailable), "{error}");
}

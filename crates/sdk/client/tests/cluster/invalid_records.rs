//! A server that rejects single records of a batch.

use std::time::Duration;

use quipu_client::{Effect, Error, ErrorCode, NewRecord, ProducerBuilder};

use crate::fake::{Act, Cluster};

/// What happened to a record: its offset if it is stored and that is known, or the effect of its failure.
#[derive(Debug, PartialEq)]
enum Fate {
    Stored(Option<u64>),
    Invalid(Effect),
    Closed,
}

/// Publishes each slice as one batch. All batches are in flight at the same time.
async fn publish(builder: ProducerBuilder, batches: &[&[&'static str]]) -> Vec<Fate> {
    // A batch is sent only when the next record does not fit, or by the flush.
    let producer = builder.linger(Duration::from_secs(60)).batch_bytes(1_000).build().unwrap();
    producer.prepare("fees").await.unwrap();
    let mut deliveries = Vec::new();
    for batch in batches {
        for (at, value) in batch.iter().enumerate() {
            let key = if at == 0 { vec![0_u8; 600] } else { Vec::new() };
            deliveries.push(producer.try_enqueue(NewRecord::new("fees", *value).key(key)).unwrap());
        }
    }
    assert!(producer.flush().await.is_err(), "a flush reports an invalid record");
    let mut fates = Vec::new();
    for delivery in deliveries {
        fates.push(match delivery.await {
            Ok(receipt) => Fate::Stored(receipt.offset),
            Err(Error::Closed) => Fate::Closed,
            Err(error) => {
                assert_eq!(error.code(), Some(ErrorCode::InvalidRecord), "{error}");
                Fate::Invalid(error.effect())
            }
        });
    }
    fates
}

const INVALID: Fate = Fate::Invalid(Effect::None);

const fn at(offset: u64) -> Fate {
    Fate::Stored(Some(offset))
}

#[tokio::test]
async fn the_valid_records_keep_their_order_when_the_server_names_one_invalid_record_at_a_time() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|_| Act::Validate);
    let batches: [&[&str]; 4] = [&["a", "bad", "b", "bad", "c"], &["bad"], &["d"], &["bad", "e"]];
    let fates = publish(cluster.client().await.producer(), &batches).await;
    assert_eq!(fates, [at(0), INVALID, at(1), INVALID, at(2), INVALID, at(3), INVALID, at(4)]);
    assert_eq!(cluster.values(0), ["a", "b", "c", "d", "e"]);
}

#[tokio::test]
async fn a_batch_that_was_stored_before_validation_began_is_not_stored_again() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|attempt| if attempt.number == 0 { Act::StoreAndBreak } else { Act::Validate });
    let fates = publish(cluster.client().await.producer(), &[&["a", "bad", "b"], &["c"]]).await;
    let unknown = Fate::Invalid(Effect::Unknown);
    assert_eq!(fates, [Fate::Stored(None), unknown, Fate::Stored(None), at(3)]);
    assert_eq!(cluster.values(0), ["a", "bad", "b", "c"]);
}

#[tokio::test]
async fn a_lost_connection_does_not_fail_the_neighbours_of_an_invalid_record() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|attempt| if attempt.number == 0 { Act::Break } else { Act::Validate });
    let fates = publish(cluster.client().await.producer(), &[&["a", "bad", "b"], &["c"]]).await;
    assert_eq!(fates, [at(0), INVALID, at(1), at(2)]);
    assert_eq!(cluster.values(0), ["a", "b", "c"]);
}

#[tokio::test]
async fn a_producer_that_stops_at_a_failure_stores_only_the_records_before_an_invalid_one() {
    let cluster = Cluster::start(1, 1).await;
    cluster.script(|_| Act::Validate);
    let builder = cluster.client().await.producer().stop_at_failure(true);
    let fates = publish(builder, &[&["a", "bad", "b"], &["c"]]).await;
    assert_eq!(fates, [at(0), INVALID, Fate::Closed, Fate::Closed]);
    assert_eq!(cluster.values(0), ["a"]);
}

//! One partition must not use up the buffer space of another.

use anyhow::{Result, ensure};
use quipu_client::{Codec, NewRecord};

use crate::groups::harness::{WAIT, deliver, next, producer, shared};

const VALUE_BYTES: usize = 1 << 10;
/// The number of records in the partition with the backlog. It is much more than the buffer can
/// hold.
const MANY: usize = 4_000;
const FEW: usize = 20;
const BUFFER_BYTES: usize = 1 << 20;
const FETCH_BYTES: usize = 64 << 10;
/// Maximum number of backlog records that may be delivered ahead of the other partition. Half of
/// the buffer plus one fetch hold 576 records. The whole buffer would hold more than 1,000.
const BEFORE_MAX: usize = 800;

/// While the application is busy, a partition with a backlog fills only its own half of the buffer.
/// Records that arrive in the other partition meanwhile are delivered right after that half.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_partition_does_not_starve_another() -> Result<()> {
    let (cluster, client) = shared(2).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let bulk = client
        .producer()
        .compression(Codec::None)
        .delivery_timeout(WAIT)
        .batch_bytes(FETCH_BYTES / 4)
        .build()?;
    deliver(&bulk, (0..MANY).map(|_| record(topic, 0))).await?;
    let consumer = client.subscribe([topic]).group(group);
    let consumer = consumer.buffer_bytes(BUFFER_BYTES).fetch_bytes(FETCH_BYTES);
    let mut consumer = consumer.join().await?;
    let first = next(&mut consumer).await?;
    ensure!(
        first.partition == 0,
        "the first record must be from partition 0, because the other is still empty"
    );
    first.ack_later();
    // Send the records of the other partition one at a time and wait for each acknowledgement, so
    // that the buffer fills meanwhile.
    let trickle = producer(&client)?;
    for _ in 0..FEW {
        deliver(&trickle, [record(topic, 1)]).await?;
    }
    // Only half of these records are certain to have reached the consumer. The last ones may still
    // be in flight.
    let (mut before, mut few) = (1, 0);
    while few < FEW / 2 {
        let message = next(&mut consumer).await?;
        message.ack_later();
        if message.partition == 1 {
            few += 1;
        } else {
            before += 1;
        }
    }
    ensure!(
        before < BEFORE_MAX,
        "{before} records of the full partition were delivered before {few} of the other"
    );
    consumer.shutdown(WAIT).await?;
    Ok(())
}

fn record(topic: &str, partition: u32) -> NewRecord {
    NewRecord::new(topic, vec![b'x'; VALUE_BYTES]).partition(partition)
}

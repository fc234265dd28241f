//! Redirects that never end, because node 2 advertises the address of node 1.

use std::time::Duration;

use quipu_client::{Client, NewRecord};
use tokio::time::{Instant, sleep, timeout};

use crate::consuming::member;
use crate::fake::{Cluster, State};

const ATTEMPTS: usize = 7;
/// The pauses between [`ATTEMPTS`] attempts add up to more than this.
const PAUSES_MIN: Duration = Duration::from_millis(400);

async fn with_shared_address() -> (Cluster, Client) {
    let cluster = Cluster::start(2, 1).await;
    let address = cluster.address(1);
    cluster.lock().nodes.insert(2, address);
    let client = cluster.client().await;
    (cluster, client)
}

/// Makes node 2 the leader and the coordinator, and measures how fast `operation` is retried.
async fn assert_pauses(cluster: &Cluster, operation: impl Future, attempts: fn(&State) -> usize) {
    let started_at = Instant::now();
    cluster.lead(&[Some(2)]);
    cluster.lock().groups.coordinator = 2;

    let count = || attempts(&cluster.lock());
    let expected = count() + ATTEMPTS;
    let retried = async {
        while count() < expected {
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        _ = operation => panic!("the operation has ended without its leader"),
        result = timeout(Duration::from_secs(30), retried) => result.unwrap(),
    }

    let elapsed = started_at.elapsed();
    assert!(elapsed >= PAUSES_MIN, "{ATTEMPTS} attempts in {elapsed:?}");
}

#[tokio::test]
async fn a_producer_pauses_between_redirects() {
    let (cluster, client) = with_shared_address().await;
    let publish = Box::pin(async { client.publish(NewRecord::new("fees", "0")).await });
    assert_pauses(&cluster, publish, |state| state.attempts.len()).await;
}

#[tokio::test]
async fn a_reader_pauses_between_redirects() {
    let (cluster, client) = with_shared_address().await;
    let mut reader = client.reader("fees").open().await.unwrap();
    assert_pauses(&cluster, reader.next(), |state| state.fetches.len()).await;
}

#[tokio::test]
async fn a_member_pauses_between_redirects() {
    let (cluster, client) = with_shared_address().await;
    let consume = Box::pin(async {
        let mut consumer = member(&client).join().await.unwrap();
        consumer.next().await
    });
    assert_pauses(&cluster, consume, |state| state.groups.joins()).await;
}

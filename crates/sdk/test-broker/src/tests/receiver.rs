//! The client's receiver of queues, in paused time and with responses that are late or lost.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use parking_lot::Mutex;
use quipu_client::queue::{NewQueue, Receiver, SettleOutcome};
use quipu_client::transport::{Channel, Transport};
use quipu_client::{Client, NewRecord, NewTopic};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::codegen::Service;

use crate::MemoryBroker;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Late(Duration),
    Lost,
}

/// Applies a fault to the response to the first call of a method.
#[derive(Debug)]
struct Faulty {
    transport: Arc<dyn Transport>,
    /// The end of the method's path.
    method: &'static str,
    fault: Arc<Mutex<Option<Fault>>>,
}

impl Faulty {
    fn new(transport: Arc<dyn Transport>, method: &'static str, fault: Fault) -> Self {
        Self { transport, method, fault: Arc::new(Mutex::new(Some(fault))) }
    }
}

impl Transport for Faulty {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Channel>> {
        let method = self.method;
        let fault = Arc::clone(&self.fault);
        let wrap = move |channel: Channel| {
            Channel::new(move |request| {
                let fault = fault.lock().take_if(|_| request.uri().path().ends_with(method));
                let calling = channel.clone().call(request);
                Box::pin(async move {
                    let response = calling.await;
                    match fault {
                        Some(Fault::Lost) => return Err(Status::unavailable("lost")),
                        Some(Fault::Late(time)) => sleep(time).await,
                        None => {}
                    }
                    response
                })
            })
        };
        self.transport.connect(address).map_ok(wrap).boxed()
    }
}

async fn faulty_client(
    broker: &MemoryBroker,
    method: &'static str,
    fault: Fault,
) -> Result<Client> {
    let builder = broker.client_builder();
    let (_, transport) = builder.prepare().await?;
    Ok(Box::pin(builder.transport(Faulty::new(transport, method, fault)).connect()).await?)
}

/// A client of a queue whose partitions have `records` each. The fault affects its first `Receive`.
async fn client(partitions: u32, records: u32, fault: Option<Fault>) -> Result<Client> {
    let broker = MemoryBroker::new();
    let client = match fault {
        Some(fault) => faulty_client(&broker, "/Receive", fault).await?,
        None => Box::pin(broker.client_builder().connect()).await?,
    };
    client.admin().create_topic(NewTopic::new("fees").partitions(partitions)).await?;
    client.queues().declare(NewQueue::new("fees", "q")).await?;
    for n in 0..partitions * records {
        client.publish(NewRecord::new("fees", "").partition(n % partitions)).await?;
    }
    Ok(client)
}

fn receiver(client: &Client) -> Receiver {
    client.queues().receiver([("fees", "q")])
}

async fn deliveries(receiver: &mut Receiver, max: usize, wait: Duration) -> Result<Vec<u32>> {
    Ok(receiver.receive(max, wait).await?.iter().map(|it| it.deliveries).collect())
}

#[tokio::test(start_paused = true)]
async fn the_records_of_an_abandoned_receive_do_not_use_up_a_delivery() -> Result<()> {
    for then in ["close", "stay idle", "take fewer"] {
        let client = client(1, 2, Some(Fault::Late(SECOND))).await?;
        let (mut first, mut counts, mut wait) = (receiver(&client), Vec::new(), 5 * SECOND);
        timeout(SECOND / 2, first.receive(2, Duration::MAX)).await.unwrap_err();
        match then {
            "close" => wait = first.close().map(|()| Duration::ZERO).await,
            "take fewer" => counts = deliveries(&mut first, 1, wait).await?,
            _ => {}
        }
        counts.extend(deliveries(&mut receiver(&client), 2, wait).await?);
        assert_eq!(counts, [1, 1], "{then}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slow_receive_is_awaited_while_its_node_is_alive() -> Result<()> {
    let client = client(1, 1, Some(Fault::Late(20 * SECOND))).await?;
    assert_eq!(deliveries(&mut receiver(&client), 1, Duration::ZERO).await?, [1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_response_that_outlasts_its_locks_delivers_only_records_that_it_still_holds() -> Result<()>
{
    let client = faulty_client(&MemoryBroker::new(), "/Receive", Fault::Late(12 * SECOND)).await?;
    client.admin().create_topic(NewTopic::new("fees").partitions(1)).await?;
    client.queues().declare(NewQueue::new("fees", "q").set("lock", "10s")).await?;
    for _ in 0..3 {
        client.publish(NewRecord::new("fees", "")).await?;
    }
    let (mut first, mut second) = (receiver(&client), receiver(&client));
    timeout(11 * SECOND, first.receive(3, Duration::MAX)).await.unwrap_err();

    let taken = second.receive(2, SECOND).await?;
    assert_eq!(client.queues().settle_one(taken[0].receipt.ack()).await?, SettleOutcome::Done);

    let late = first.receive(3, Duration::MAX).await?;
    assert_eq!(Vec::from_iter(late.iter().map(|it| it.record.offset)), [2]);
    assert_eq!(second.receive(1, 5 * SECOND).await?, [], "the lock was renewed");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_late_response_is_delivered_if_its_renewal_is_slow_too() -> Result<()> {
    let late = Fault::Late(20 * SECOND);
    let builder = MemoryBroker::new().client_builder();
    let (_, transport) = builder.prepare().await?;
    let transport =
        Faulty::new(Arc::new(Faulty::new(transport, "/Receive", late)), "/Settle", late);
    let client = Box::pin(builder.transport(transport).connect()).await?;

    client.admin().create_topic(NewTopic::new("fees").partitions(1)).await?;
    client.queues().declare(NewQueue::new("fees", "q")).await?;
    client.publish(NewRecord::new("fees", "")).await?;

    let begun = Instant::now();
    assert_eq!(deliveries(&mut receiver(&client), 1, Duration::ZERO).await?, [1]);
    assert!(begun.elapsed() < 25 * SECOND, "the renewal was awaited");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_lost_or_late_response_delays_only_its_own_records() -> Result<()> {
    for fault in [Fault::Lost, Fault::Late(60 * SECOND)] {
        let (mut receiver, begun) = (receiver(&client(2, 1, Some(fault)).await?), Instant::now());
        assert_eq!(deliveries(&mut receiver, 1, Duration::MAX).await?, [1]);
        assert!(begun.elapsed() < SECOND, "{fault:?}");
        assert_eq!(deliveries(&mut receiver, 1, Duration::MAX).await?, [2]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slow_settlement_is_not_repeated_when_its_node_becomes_known_as_the_leader() -> Result<()>
{
    let broker = MemoryBroker::new();
    let settler = faulty_client(&broker, "/Settle", Fault::Late(20 * SECOND)).await?;
    settler.admin().create_topic(NewTopic::new("fees").partitions(1)).await?;

    // Another client adds the partition, so the first one does not know its leader.
    let other = broker.client("other");
    other.admin().add_partitions("fees", 2).await?;
    other.queues().declare(NewQueue::new("fees", "q")).await?;
    other.publish(NewRecord::new("fees", "").partition(1)).await?;
    let locked = receiver(&other).receive(1, SECOND).await?.remove(0);

    assert_eq!(settler.queues().settle_one(locked.receipt.ack()).await?, SettleOutcome::Done);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_backlog_starves_no_partition_whether_or_not_the_receiver_is_reused() -> Result<()> {
    let client = client(3, 100, None).await?;
    let (mut reused, mut in_turn, mut at_random) = (receiver(&client), Vec::new(), BTreeSet::new());
    for _ in 0..60 {
        in_turn.push(reused.receive(1, SECOND).await?[0].record.partition);
        at_random.insert(receiver(&client).receive(1, Duration::ZERO).await?[0].record.partition);
    }
    assert!(in_turn.chunks(3).all(|round| BTreeSet::from_iter(round).len() == 3), "{in_turn:?}");
    assert_eq!(at_random.len(), 3);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_delay_of_three_days_follows_paused_time() -> Result<()> {
    let (client, delay) = (client(1, 0, None).await?, Duration::from_hours(72));
    sleep(60 * SECOND).await;
    let begun = Instant::now();
    let (record, _) = client.queues().delay(NewRecord::new("fees", ""), delay).await?;
    client.publish(record).await?;
    assert!(receiver(&client).ready(Duration::MAX).await?);
    assert!((delay..delay + SECOND).contains(&begun.elapsed()), "{:?}", begun.elapsed());
    Ok(())
}

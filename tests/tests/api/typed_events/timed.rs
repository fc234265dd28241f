//! Latencies of typed events. Each test bounds a percentile, so that one scheduling delay does not
//! fail it, and prints what it has measured.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::{join_all, try_join_all};
use quipu_client::{Error, NewRecord, NewTopic};
use quipu_events::{Bus, Event, Nack, Running, Service, State};
use quipu_testkit::{Cluster, ClusterOptions, until};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::WAIT;

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees", key = number)]
struct FeeUpdated {
    number: u32,
}

/// A group, and the number of an event that it has handled.
type Handled = (&'static str, u32);

/// Services that report each event that they handle.
struct Services {
    sender: mpsc::Sender<Handled>,
    receiver: mpsc::Receiver<Handled>,
}

impl Services {
    fn new() -> Self {
        let (sender, receiver) = mpsc::channel(1_000);
        Self { sender, receiver }
    }

    /// Starts a member of `group` that has its own connections.
    async fn start(&self, cluster: &Cluster, group: &'static str) -> Result<Running> {
        async fn report(
            fee: FeeUpdated,
            State(group): State<&'static str>,
            State(sender): State<mpsc::Sender<Handled>>,
        ) -> Result<(), Nack> {
            sender.send((group, fee.number)).await.map_err(|_| Nack::from("the test has ended"))
        }
        let service = Service::new(&Bus::new(cluster.client().await?)).group(group);
        let running = service.state(group).state(self.sender.clone()).on(report).start();
        running.ready().await?;
        Ok(running)
    }

    /// Waits until exactly these events are handled, each once.
    async fn handle(&mut self, mut expected: BTreeSet<Handled>) -> Result<()> {
        while !expected.is_empty() {
            let received = timeout(WAIT, self.receiver.recv()).await.ok().flatten();
            let handled = received.with_context(|| format!("{expected:?} are not handled"))?;
            ensure!(expected.remove(&handled), "{handled:?} was handled again");
        }
        Ok(())
    }
}

/// Prints the times, and fails unless `percent` of them are below `limit`.
#[allow(clippy::print_stdout, reason = "the figures are shown with --show-output")]
fn are_below(what: &str, mut times: Vec<Duration>, percent: usize, limit: Duration) -> Result<()> {
    times.sort();
    let at = |percent: usize| times[(times.len() * percent).div_ceil(100) - 1];
    let (count, median, p90, longest) = (times.len(), at(50), at(90), at(100));
    println!("{what}: median {median:?}, p90 {p90:?}, longest {longest:?} of {count}");
    ensure!(at(percent) < limit, "{what}: p{percent} is {:?}, above {limit:?}", at(percent));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: asserts a response time"]
async fn enqueue_takes_less_than_1_ms_while_the_node_is_paused_and_times_out_later() -> Result<()> {
    const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);
    const LIMIT: Duration = Duration::from_millis(1);
    let mut cluster =
        Cluster::start_with(ClusterOptions { nodes: 1, ..ClusterOptions::default() }).await?;
    let bus = Bus::new(cluster.client().await?);
    let producer = bus.client().producer().delivery_timeout(DELIVERY_TIMEOUT).build()?;
    // The first event of a topic waits until the topic is known.
    bus.publish(FeeUpdated { number: 0 }).await?;
    producer.publish(NewRecord::new("fees", "{}")).await?;

    cluster.node(1).pause()?;
    let paused = Instant::now();
    let (mut records, mut record_times) = (Vec::new(), Vec::new());
    let (mut events, mut event_times) = (Vec::new(), Vec::new());
    for number in 1..=1_000 {
        let began = Instant::now();
        records.push(producer.enqueue(NewRecord::new("fees", "{}")).await?);
        record_times.push(began.elapsed());
        let began = Instant::now();
        events.push(bus.publish(FeeUpdated { number }).enqueue().await?);
        event_times.push(began.elapsed());
    }
    are_below("enqueuing a record", record_times, 90, LIMIT)?;
    are_below("enqueuing a typed event", event_times, 90, LIMIT)?;

    for result in timeout(WAIT, join_all(records)).await? {
        ensure!(matches!(result, Err(Error::Timeout(_))), "{result:?}");
    }
    let reported = paused.elapsed();
    println!("a delivery timeout of {DELIVERY_TIMEOUT:?} was reported after {reported:?}");
    ensure!(reported >= DELIVERY_TIMEOUT, "it was reported after {reported:?}");

    // The bus has the default timeout of two minutes, so its events are stored.
    cluster.node(1).resume()?;
    try_join_all(events).await?;
    cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: asserts a response time"]
async fn three_groups_handle_each_of_100_events_within_2_s() -> Result<()> {
    const GROUPS: [&str; 3] = ["payment", "sms", "audit"];
    let cluster = Cluster::start().await?;
    let (bus, mut services) = (Bus::new(cluster.client().await?), Services::new());
    bus.client().admin().create_topic(NewTopic::new("fees").partitions(3)).await?;
    let _running = try_join_all(GROUPS.map(|group| services.start(&cluster, group))).await?;
    let mut times = Vec::new();
    for number in 0..100 {
        let began = Instant::now();
        bus.publish(FeeUpdated { number }).await?;
        services.handle(GROUPS.map(|group| (group, number)).into()).await?;
        times.push(began.elapsed());
    }
    cluster.end();
    are_below("from publishing to the last of three groups", times, 90, Duration::from_secs(2))
}

/// SIGTERM makes `Service::run` call `Running::stop`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: asserts a response time"]
async fn the_next_member_continues_within_1_s_of_a_stop_and_repeats_nothing() -> Result<()> {
    const GROUP: &str = "sms";
    let cluster = Cluster::start().await?;
    let (bus, mut services) = (Bus::new(cluster.client().await?), Services::new());
    let admin = bus.client().admin();
    admin.create_topic(NewTopic::new("fees").partitions(6)).await?;
    let publish = |first: u32| {
        let events = (first..first + 50).map(|number| bus.publish(FeeUpdated { number }));
        try_join_all(events.map(IntoFuture::into_future))
    };
    let (mut member, mut times) = (services.start(&cluster, GROUP).await?, Vec::new());
    for first in (0..700).step_by(100) {
        let next = services.start(&cluster, GROUP).await?;
        until("both members to own partitions", WAIT, async || {
            let partitions = admin.describe_group(GROUP).await?.partitions;
            let owners = BTreeSet::from_iter(partitions.into_iter().filter_map(|it| it.owner));
            ensure!(owners.len() == 2, "{owners:?}");
            Ok(())
        })
        .await?;
        // The member stops while it receives the first events. Only the next one gets the others.
        publish(first).await?;
        let began = Instant::now();
        member.stop().await?;
        publish(first + 50).await?;
        services.handle((first..first + 100).map(|number| (GROUP, number)).collect()).await?;
        times.push(began.elapsed());
        member = next;
    }
    cluster.end();
    are_below("from a stop until the next member has caught up", times, 50, Duration::from_secs(1))
}

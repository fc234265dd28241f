//! The registration of schemas and the announcements, on the memory bus.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::{BoxFuture, join_all, pending};
use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource};
use quipu_client::transport::{Channel, Transport};
use quipu_client::{Effect, NewTopic};
use quipu_events::{AnyEvent, Bus, BusError, Event, MemoryBroker, Nack, Service};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tonic::codegen::Service as _;

#[derive(Event, Serialize, Deserialize, JsonSchema)]
#[event(topic = "cases", version = 2, schema)]
struct Filed {
    number: u32,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees", schema = "fee_paid.json")]
struct FeePaid(u32);

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "orders", command)]
struct Pay(u32);

async fn pay(order: Pay) -> Result<FeePaid, Nack> {
    Ok(FeePaid(order.0))
}

/// Counts the calls of one method, and gives no response to them while the flag is set.
#[derive(Clone, Debug)]
pub(crate) struct Observer {
    inner: Arc<dyn Transport>,
    method: &'static str,
    pub(crate) calls: Arc<AtomicUsize>,
    stalls: Arc<AtomicBool>,
}

impl Transport for Observer {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Channel>> {
        let (connecting, observer) = (self.inner.connect(address), self.clone());
        Box::pin(async move {
            let channel = connecting.await?;
            Ok(Channel::new(move |request| {
                if request.uri().path().ends_with(observer.method) {
                    observer.calls.fetch_add(1, Ordering::Relaxed);
                    if observer.stalls.load(Ordering::Relaxed) {
                        return Box::pin(pending());
                    }
                }
                channel.clone().call(request)
            }))
        })
    }
}

pub(crate) async fn observed(method: &'static str) -> Result<(Bus, Observer)> {
    // The tests let a day pass, in which the default interval would cause many requests.
    let builder = MemoryBroker::new().client_builder().metadata_refresh(Duration::from_hours(1));
    let (inner, calls, stalls) = (builder.prepare().await?.1, Arc::default(), Arc::default());
    let observer = Observer { inner, method, calls, stalls };
    let client = Box::pin(builder.service("court").transport(observer.clone()).connect()).await?;
    Ok((Bus::new(client), observer))
}

async fn events(bus: &Bus, topic: &str) -> Result<Vec<AnyEvent>> {
    let (mut reader, mut events) = (bus.client().replay(topic).open().await?, Vec::new());
    while let Some(record) = reader.next().await {
        events.push(AnyEvent::read(&record?, None)?);
    }
    Ok(events)
}

/// The URI of the schema of `E`, if it is already registered under `subject`.
async fn registered<E: Event>(bus: &Bus, subject: &str) -> Result<Option<String>> {
    let source = SchemaSource::new(SchemaFormat::Json, E::schema().context("no schema")?);
    let found = bus.client().schemas().register(NewSchema::new(subject, source)).await?;
    Ok((!found.is_new).then(|| format!("/schemas/ids/{}", found.schema.id)))
}

async fn announcements(bus: &Bus) -> Result<Vec<String>> {
    // In paused time, this returns after all other tasks have become idle.
    sleep(Duration::from_secs(1)).await;
    let stored = bus.client().schemas().announcements().await?.into_iter();
    let lines = stored.map(|it| it.announcement).map(|it| {
        let verb = if it.is_handler { "handles" } else { "publishes" };
        let kind = if it.is_command { "command" } else { "event" };
        format!("{} {verb} {kind} {} {} in {}", it.service, it.event_type, it.version, it.topic)
    });
    Ok(lines.collect())
}

#[tokio::test(start_paused = true)]
async fn the_first_events_share_one_registration_and_stay_in_order() -> Result<()> {
    let (bus, observer) = observed("/RegisterSchema").await?;
    bus.client().admin().create_topic(NewTopic::new("cases").partitions(1)).await?;
    let enqueued = join_all((0..20).map(|number| bus.publish(Filed { number }).enqueue())).await;
    for delivery in enqueued {
        delivery?.await?;
    }
    bus.publish(Pay(1)).await?;
    assert_eq!(observer.calls.load(Ordering::Relaxed), 1);
    let uri = registered::<Filed>(&bus, "Filed.v2").await?.context("not registered")?;
    let stored = events(&bus, "cases").await?;
    assert_eq!(stored.len(), 20);
    for (number, event) in (0..).zip(stored) {
        assert_eq!(event.decode::<Filed>()?.number, number);
        assert_eq!(event.meta().schema.as_ref(), Some(&uri));
    }
    assert_eq!(events(&bus, "orders").await?[0].meta().schema, None);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waiting_events_share_a_failed_registration_and_the_next_event_retries_it() -> Result<()> {
    let (bus, observer) = observed("/RegisterSchema").await?;
    observer.stalls.store(true, Ordering::Relaxed);
    let begun = Instant::now();
    for enqueued in join_all((0..5).map(|cents| bus.publish(FeePaid(cents)).enqueue())).await {
        let error = enqueued.expect_err("the registry does not respond");
        assert!(
            matches!(&error, BusError::Schema { subject, .. } if subject == "FeePaid"),
            "{error}"
        );
        assert_eq!(error.effect(), Effect::None);
    }
    assert!(begun.elapsed() < Duration::from_mins(1), "each event had a timeout of its own");
    observer.stalls.store(false, Ordering::Relaxed);
    bus.publish(FeePaid(7)).await?;
    assert_eq!(events(&bus, "fees").await?.len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn prepare_and_a_service_register_and_announce_before_the_first_event() -> Result<()> {
    let bus = Bus::memory("court");
    bus.prepare::<(Filed, Pay)>().await?;
    assert!(registered::<Filed>(&bus, "Filed.v2").await?.is_some());
    assert_eq!(bus.client().admin().list_topics().await?.len(), 2);
    let running = Service::new(&bus).on(pay).start();
    running.ready().await?;
    assert_eq!(FeePaid::schema().as_deref(), Some(include_str!("fee_paid.json")));
    assert!(registered::<FeePaid>(&bus, "FeePaid").await?.is_some());
    let expected = [
        "court publishes event Filed 2 in cases",
        "court publishes event FeePaid 1 in fees",
        "court publishes command Pay 1 in orders",
        "court handles command Pay 1 in orders",
    ];
    assert_eq!(announcements(&bus).await?, expected);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_bus_announces_once_a_day_until_it_is_dropped() -> Result<()> {
    let (bus, observer) = observed("/Announce").await?;
    bus.prepare::<Pay>().await?;
    for (hours, calls) in [(23, 1), (2, 2)] {
        sleep(Duration::from_hours(hours)).await;
        assert_eq!(observer.calls.load(Ordering::Relaxed), calls);
    }
    drop(bus);
    sleep(Duration::from_hours(48)).await;
    assert_eq!(observer.calls.load(Ordering::Relaxed), 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failing_announcement_delays_no_event_and_is_retried() -> Result<()> {
    let (bus, observer) = observed("/Announce").await?;
    observer.stalls.store(true, Ordering::Relaxed);
    let begun = Instant::now();
    let _running = Service::new(&bus).on(pay).start();
    bus.publish(Pay(7)).await?;
    assert_eq!(bus.next::<FeePaid>().await.0, 7);
    assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
    sleep(Duration::from_mins(2)).await;
    assert!(announcements(&bus).await?.is_empty());
    observer.stalls.store(false, Ordering::Relaxed);
    sleep(Duration::from_mins(2)).await;
    let handler = "court handles command Pay 1 in orders".to_owned();
    assert!(announcements(&bus).await?.contains(&handler));
    Ok(())
}

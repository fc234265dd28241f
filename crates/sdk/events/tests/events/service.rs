//! Services on the memory bus. This file has what their tests share.

use std::io;
use std::sync::{Mutex, Once};
use std::time::Duration;

use quipu_client::{NewRecord, NewTopic};
use quipu_events::{AnyEvent, Bus, Event, MemoryBroker, Nack};
use quipu_worker::{DeadLetter, DeadLetters};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

mod bad_events;
mod handlers;
mod lifecycle;
mod prefixes;
mod queues;
mod startup;

/// Longer than every pause and timeout in these tests, most of which run in paused time.
const DEADLINE: Duration = Duration::from_secs(200);

/// What all services of this process have logged.
static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

#[derive(Clone, Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "cases", key = case)]
struct Filed {
    case: String,
    number: u32,
}

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "cases", key = case)]
struct Closed {
    case: String,
}

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "scores")]
struct Scored(u32);

#[derive(Debug, PartialEq, Event, Serialize, Deserialize)]
#[event(topic = "notes")]
struct Noted(String);

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().expect("no writer panics").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A broker whose topics have one partition each, so that offsets and order are known.
async fn broker() -> MemoryBroker {
    // A subscriber per test would race with the cache that `tracing` keeps for each log statement.
    static SUBSCRIBER: Once = Once::new();
    SUBSCRIBER.call_once(|| {
        tracing_subscriber::fmt().with_ansi(false).with_writer(|| LogWriter).init();
        // Another test may have reached a log statement while the subscriber was being installed.
        tracing::callsite::rebuild_interest_cache();
    });
    let broker = MemoryBroker::new();
    let admin = broker.client("operator").admin();
    for name in ["cases", "scores", "notes"] {
        let topic = NewTopic::new(name).partitions(1);
        admin.create_topic(topic).await.expect("the topic is new");
    }
    broker
}

pub(crate) async fn bus() -> Bus {
    Bus::new(broker().await.client("court"))
}

pub(crate) fn logged(text: &str) -> Vec<String> {
    let log = String::from_utf8_lossy(&LOG.lock().expect("no writer panics")).into_owned();
    log.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

/// All events that this function creates have the same key.
fn filed(number: u32) -> Filed {
    Filed { case: "A-1".to_owned(), number }
}

async fn score(filed: Filed) -> Result<Scored, Nack> {
    Ok(Scored(filed.number))
}

/// Publishes a record to `cases`, with the key of [`filed`].
async fn publish_raw(bus: &Bus, headers: &[(&str, &str)], value: &str) {
    let mut record = NewRecord::new("cases", value.to_owned()).key("A-1");
    for (key, value) in headers {
        record = record.header(*key, (*value).to_owned());
    }
    bus.client().publish(record).await.expect("the record is valid");
}

/// Polls until `check` returns a value.
async fn until<T>(what: &str, check: impl AsyncFn() -> Option<T>) -> T {
    let polling = async {
        loop {
            match check().await {
                Some(found) => return found,
                None => sleep(Duration::from_millis(100)).await,
            }
        }
    };
    let found = timeout(DEADLINE, Box::pin(polling)).await;
    found.unwrap_or_else(|_| panic!("timed out while waiting for {what}"))
}

/// The events that a topic has now.
async fn events(bus: &Bus, topic: &str) -> Vec<AnyEvent> {
    let mut reader = bus.client().replay(topic).open().await.expect("the topic exists");
    let mut events = Vec::new();
    while let Some(record) = reader.next().await {
        let record = record.expect("the topic can be read");
        events.push(AnyEvent::read(&record, None).expect("the envelope is valid"));
    }
    events
}

/// The dead letters that a topic has now.
async fn dead_letters(bus: &Bus, topic: &str) -> Vec<DeadLetter> {
    let mut open = match DeadLetters::new(bus.client()).open(topic).await {
        Err(error) if error.is_not_found() => return Vec::new(),
        open => open.expect("the topic can be read"),
    };
    let mut letters = Vec::new();
    while let Some(letter) = open.next().await {
        letters.push(letter.expect("the topic can be read"));
    }
    letters.sort_by_key(|letter| letter.offset);
    letters
}

/// Waits for the first dead letter of a topic.
async fn dead_letter(bus: &Bus, topic: &str) -> DeadLetter {
    until("a dead letter", async || dead_letters(bus, topic).await.into_iter().next()).await
}

#[track_caller]
fn assert_failed(letter: &DeadLetter, attempts: u32, error_type: &str, text: &str) {
    assert_eq!(letter.attempts, Some(attempts), "{:?}", letter.error);
    assert_eq!(letter.error_type.as_deref(), Some(error_type), "{:?}", letter.error);
    assert!(letter.error.as_ref().is_some_and(|it| it.contains(text)), "{:?}", letter.error);
}

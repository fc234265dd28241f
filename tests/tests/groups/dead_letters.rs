//! An event that a service cannot process is retried and then stored as a dead letter with the
//! reason, without losing anything. An outage of the service's dependency creates no dead letters.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::FutureExt;
use quipu_client::{Client, Codec, Error, NewRecord, NewTopic, Record, TopicPartition};
use quipu_testkit::{Cluster, ClusterOptions, metrics, read_all, until};
use quipu_worker::{Attempt, Breaker, DeadLetter, DeadLetters, Nack, Retries, Worker};

use crate::cli::operator::Operator;

const TOPIC: &str = "healthtech.patient.events";
const LETTERS: &str = "healthtech.dlq.patient";
const GROUP: &str = "prm-service-consumer";
const WAIT: Duration = Duration::from_secs(60);
const EVENTS: u32 = 30;

async fn cluster(nodes: u64) -> Result<(Cluster, Client)> {
    let cluster =
        Cluster::start_with(ClusterOptions { nodes, ..ClusterOptions::default() }).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(3)).await?;
    for number in 0..EVENTS {
        let event = NewRecord::new(TOPIC, number.to_string()).key(format!("patient-{number}"));
        client.publish(event.header("source", "desk")).await?;
    }
    Ok((cluster, client))
}

fn worker(client: &Client, group: &str) -> Worker {
    let retries = Retries::new(3).first_pause(Duration::from_millis(20));
    let events = client.subscribe([TOPIC]).group(group).concurrency(4);
    Worker::new(events).retries(retries).dead_letters("{1}.dlq.{2}")
}

/// Runs a worker until `seen` resolves.
async fn run_until_seen<T, F>(
    worker: Worker,
    handler: impl Fn(Attempt) -> F + Send + Sync + 'static,
    seen: impl Future<Output = Result<T>>,
) -> Result<T>
where
    F: Future<Output = Result<(), Nack>> + Send + 'static,
{
    let found = Mutex::new(None);
    let stop = async { *found.lock().expect("the lock is not poisoned") = Some(seen.await) };
    Box::pin(worker.run_until(handler, stop)).await?;
    found
        .lock()
        .expect("the lock is not poisoned")
        .take()
        .context("the worker stopped on its own")?
}

/// A subscription pattern may match dead-letter topics, but a group must not receive its own dead
/// letters through the pattern.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_matches_no_dead_letters() -> Result<()> {
    let (_cluster, client) = cluster(1).await?;
    let others = Arc::new(Mutex::new(Vec::new()));
    let handed = Arc::clone(&others);
    let handler = move |event: Attempt| {
        let others = Arc::clone(&handed);
        async move {
            if *event.topic != *TOPIC {
                others.lock().expect("the lock is not poisoned").push(event.topic.to_string());
                return Ok(());
            }
            Err(Nack::dead_letter("no such patient"))
        }
    };
    let events = client.subscribe_regex(r"healthtech\..*").group(GROUP).concurrency(4);
    let worker = Worker::new(events).dead_letters("{1}.dlq.{2}");
    let is_read = until("the dead letters to be read", WAIT, || async {
        let group = client.admin().describe_group(GROUP).await?;
        let letters = group.partitions.iter().filter(|it| it.topic == LETTERS);
        let read: u64 = letters.filter_map(|partition| partition.committed).sum();
        ensure!(read == u64::from(EVENTS), "{:?}", group.partitions);
        Ok(())
    });
    run_until_seen(worker, handler, is_read).await?;
    let others = others.lock().expect("the lock is not poisoned");
    ensure!(others.is_empty(), "the handler was given events of {others:?}");
    Ok(())
}

/// How often a handler was called for each event.
type Calls = Arc<Mutex<BTreeMap<u32, Vec<u32>>>>;

fn note(calls: &Calls, event: &Attempt) -> Result<u32, Nack> {
    let number = std::str::from_utf8(event.value.as_deref().unwrap_or_default())?.parse()?;
    let mut calls = calls.lock().map_err(|_| "another handler panicked here")?;
    calls.entry(number).or_default().push(event.number());
    Ok(number)
}

/// Waits until a group has processed everything.
async fn is_done(client: &Client, group: &str) -> Result<()> {
    until("the group to be done", WAIT, || async {
        let group = client.admin().describe_group(group).await?;
        let lag: Option<u64> = group.partitions.iter().map(|partition| partition.lag).sum();
        ensure!(group.partitions.len() == 3 && lag == Some(0), "{:?}", group.partitions);
        Ok(())
    })
    .await
}

async fn open(client: &Client) -> Result<Vec<DeadLetter>> {
    let mut letters = DeadLetters::new(client).open(LETTERS).await?;
    let mut open = Vec::new();
    while let Some(letter) = letters.next().await {
        open.push(letter?);
    }
    open.sort_by_key(|letter| letter.record.value.clone());
    Ok(open)
}

async fn is_shown(cluster: &Cluster, letters: u32) -> Result<()> {
    until("the metric", WAIT, || async {
        let topic = format!(r#"topic="{LETTERS}""#);
        let shown = metrics::sum(cluster, "quipu_dlq_messages", &[&topic]).await?;
        ensure!((shown - f64::from(letters)).abs() < 0.5, "{shown} instead of {letters}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_no_attempt_handles_is_kept_with_its_reason_and_can_be_sent_again() -> Result<()> {
    let (cluster, client) = cluster(3).await?;
    let calls = Calls::default();
    let noted = calls.clone();
    let on_event = move |event: Attempt| {
        let calls = noted.clone();
        async move {
            match note(&calls, &event)? {
                7 => Err("the form is not signed".into()),
                11 => panic!("this was not foreseen"),
                13 => Err(Nack::dead_letter("there is no such patient")),
                17 if event.number() == 1 => Err("the printer is on fire".into()),
                _ => Ok(()),
            }
        }
    };
    Box::pin(worker(&client, GROUP).run_until(on_event, is_done(&client, GROUP))).await?;
    for (number, attempts) in calls.lock().expect("the lock is not poisoned").iter() {
        let expected: &[u32] = match number {
            7 | 11 => &[1, 2, 3],
            17 => &[1, 2],
            _ => &[1],
        };
        ensure!(attempts == expected, "event {number} had the attempts {attempts:?}");
    }
    ensure!(
        calls.lock().expect("the lock is not poisoned").len() == 30,
        "every event must reach the handler"
    );

    // Each dead letter contains the event and the reason for the failure.
    let letters = open(&client).await?;
    let reasons: Vec<_> = letters.iter().map(|letter| letter.error.as_deref()).collect();
    let expected = ["this was not foreseen", "there is no such patient", "the form is not signed"];
    ensure!(reasons == expected.map(Some), "{reasons:?}");
    let signed = &letters[2];
    ensure!(signed.topic.as_deref() == Some(TOPIC) && signed.attempts == Some(3), "{signed:?}");
    ensure!(signed.group.as_deref() == Some(GROUP), "{signed:?}");
    ensure!(signed.record.key.as_deref() == Some(b"patient-7"), "{signed:?}");
    is_shown(&cluster, 3).await?;

    // Discard one dead letter out of order and redrive the others, to this group only.
    DeadLetters::new(&client).discard(&letters[1..2]).await?;
    ensure!(open(&client).await?.len() == 2, "two dead letters must remain open");
    is_shown(&cluster, 2).await?;
    let unaccepted = DeadLetters::new(&client).redrive(&open(&client).await?, None).await;
    ensure!(matches!(unaccepted, Err(Error::Invalid(_))), "{unaccepted:?}");
    DeadLetters::new(&client).sources([TOPIC]).redrive(&open(&client).await?, None).await?;
    is_shown(&cluster, 0).await?;
    let again = Calls::default();
    let noted = again.clone();
    let on_event = move |event: Attempt| {
        let again = noted.clone();
        async move {
            note(&again, &event)?;
            ensure_header(&event)
        }
    };
    Box::pin(worker(&client, GROUP).run_until(on_event, is_done(&client, GROUP))).await?;
    ensure!(again.lock().expect("the lock is not poisoned").keys().eq(&[7, 11]), "{again:?}");
    let elsewhere = Calls::default();
    let noted = elsewhere.clone();
    let on_event = move |event: Attempt| {
        let elsewhere = noted.clone();
        async move { note(&elsewhere, &event).map(drop) }
    };
    Box::pin(worker(&client, "audit").run_until(on_event, is_done(&client, "audit"))).await?;
    let topics = DeadLetters::new(&client).topics().await?;
    ensure!(topics.len() == 1 && (topics[0].open, topics[0].kept) == (0, 3), "{topics:?}");
    let elsewhere = elsewhere.lock().expect("the lock is not poisoned");
    ensure!(
        elsewhere.values().all(|attempts| attempts == &[1]),
        "each event must be handled once: {elsewhere:?}"
    );
    ensure!(elsewhere.len() == 30, "{elsewhere:?}");
    Ok(())
}

fn ensure_header(event: &Attempt) -> Result<(), Nack> {
    match event.header("source").flatten() {
        Some(source) if &**source == b"desk" => Ok(()),
        other => Err(Nack::dead_letter(format!("its header became {other:?}"))),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_of_what_a_service_needs_makes_events_wait_and_no_letters() -> Result<()> {
    let (_cluster, client) = cluster(1).await?;
    let sms =
        Breaker::builder(&client, "sms").failure_threshold(2).timeout(Duration::from_millis(200));
    let sms = sms.build();
    let server = Arc::new((AtomicBool::new(true), AtomicU32::new(0)));
    let (is_down, tried) = &*server;
    let called = Arc::clone(&server);
    let on_event = move |_: Attempt| {
        let (sms, server) = (sms.clone(), Arc::clone(&called));
        async move {
            let (is_down, tried) = &*server;
            let sent = async {
                tried.fetch_add(1, Ordering::Relaxed);
                if is_down.load(Ordering::Relaxed) {
                    Err(std::io::Error::other("no route"))
                } else {
                    Ok(())
                }
            };
            Ok(sms.call(sent).await?)
        }
    };
    let stop = async {
        // Keep the outage going until the breaker has let several trial calls through to the
        // dependency.
        until("the breaker to be half open a few times", WAIT, || async {
            ensure!(tried.load(Ordering::Relaxed) > 4, "{tried:?}");
            Ok(())
        })
        .await?;
        is_down.store(false, Ordering::Relaxed);
        is_done(&client, GROUP).await
    };
    // Failures that open a breaker count as attempts, but calls that the open breaker rejects do
    // not.
    let patient =
        worker(&client, GROUP).retries(Retries::new(20).first_pause(Duration::from_millis(20)));
    Box::pin(patient.run_until(on_event, stop)).await?;
    ensure!(DeadLetters::new(&client).topics().await?.is_empty(), "no event may be dead-lettered");
    ensure!(tried.load(Ordering::Relaxed) >= EVENTS, "{tried:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_whose_letter_cannot_be_kept_stays_where_it_is() -> Result<()> {
    let (_cluster, client) = cluster(1).await?;
    let refuse = |_: Attempt| async { Err(Nack::dead_letter("all are refused")) };
    let worker = worker(&client, GROUP).dead_letters("no topic may have this name");
    let in_vain = tokio::time::sleep(WAIT);
    let Err(error) = worker.run_until(refuse, in_vain).boxed_local().await else {
        bail!("the worker succeeded although it could not store its dead letters");
    };
    ensure!(matches!(&error, Error::Server(_)), "{error}");
    // Events that are not dead letters cannot be settled either.
    let dead_letters = DeadLetters::new(&client);
    let event =
        dead_letters.open(TOPIC).await?.next().await.context("the topic has no event")??;
    let Err(error) = dead_letters.discard(&[event]).await else { bail!("an event was settled") };
    ensure!(error.to_string() == format!("{TOPIC} is not a dead-letter topic"), "{error}");
    let stored = client.admin().fetch_offsets(GROUP).await?;
    let moved = |(_, stored): &(&TopicPartition, &quipu_client::GroupOffset)| stored.offset > 0;
    ensure!(!stored.iter().any(|it| moved(&it)), "{stored:?}");
    client.admin().describe_topic(TOPIC).await.context("the topic must still exist")?;
    Ok(())
}

/// The hanging handler models, for example, a call to a server that accepts the connection and
/// never responds. The test uses the default of one handler at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_never_returns_is_given_up_and_repeats_and_stops_no_other() -> Result<()> {
    let (_cluster, client) = cluster(1).await?;
    let calls = Calls::default();
    let noted = calls.clone();
    let (release, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = Arc::new(Mutex::new(blocked));
    let on_event = move |event: Attempt| {
        let (calls, blocked) = (noted.clone(), Arc::clone(&blocked));
        async move {
            match note(&calls, &event)? {
                5 => std::future::pending().await,
                9 => Err(Nack::defer(Duration::from_secs(2), "the supervisor is at lunch")),
                // This handler also blocks its thread until the test ends.
                12 => Ok(blocked.lock().map_err(|_| "it panicked")?.recv_timeout(WAIT)?),
                _ => Ok(()),
            }
        }
    };
    let events = client.subscribe([TOPIC]).group(GROUP).processing_timeout(Duration::from_secs(1));
    let worker = Worker::new(events).retries(Retries::new(2)).dead_letters("{1}.dlq.{2}");
    let is_told = until("two dead letters", WAIT, || async {
        let letters = open(&client).await?;
        let [blocks, hangs] = &letters[..] else { bail!("{} dead letters", letters.len()) };
        for (letter, value, attempts, why) in [
            (hangs, b"5".as_slice(), 2, "the handler did not finish within 1 s"),
            (blocks, b"12", 1, "the handler did not finish within 1 s, and blocks its thread"),
        ] {
            ensure!(letter.record.value.as_deref() == Some(value), "{letter:?}");
            ensure!(letter.attempts == Some(attempts), "{letter:?}");
            ensure!(letter.error.as_deref() == Some(why), "{letter:?}");
        }
        let calls = calls.lock().expect("the lock is not poisoned");
        ensure!(calls.len() == 30, "{} events were handled", calls.len());
        for (number, attempts) in calls.iter() {
            let is_expected = match number {
                5 => attempts == &[1, 2],
                9 => attempts.iter().all(|attempt| *attempt == 1),
                _ => attempts == &[1],
            };
            ensure!(is_expected, "event {number} had the attempts {attempts:?}");
        }
        Ok(())
    });
    run_until_seen(worker, on_event, is_told).await?;
    drop(release);
    Ok(())
}

/// A dead letter is larger than its event, and the event alone may already have the maximum batch
/// size.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_event_there_can_be_leaves_a_letter_too() -> Result<()> {
    const LARGE: &str = "scans";
    let (_cluster, client) = cluster(1).await?;
    let limit = 8 << 20;
    let topic = NewTopic::new(LARGE).partitions(1).set("max-batch-bytes", limit.to_string());
    client.admin().create_topic(topic).await?;
    let producer = client.producer().event_bytes_max(limit).compression(Codec::None).build()?;
    producer.publish(NewRecord::new(LARGE, vec![7; limit - 400]).key("scan-1")).await?;
    let worker = Worker::new(client.subscribe([LARGE]).group(GROUP));
    let letters = format!("{LARGE}.dlq");
    let letter = until("a dead letter", WAIT, || async {
        let mut open = DeadLetters::new(&client).open(&letters).await?;
        open.next().await.context("there is no dead letter yet")?.context("read the dead letter")
    });
    let refuse = |_| async { Err(Nack::dead_letter("malformed")) };
    let letter = run_until_seen(worker, refuse, letter).await?;
    ensure!(!letter.has_event() && letter.offset == Some(0), "{:?}", letter.offset);
    ensure!(letter.record.key.as_deref() == Some(b"scan-1"), "{:?}", letter.record.key);
    // A redrive reads the event from its topic.
    let dead = DeadLetters::new(&client);
    ensure!(dead.finds_event(&letter).await?);
    dead.redrive(std::slice::from_ref(&letter), None).await?;
    let events = read_all(&client, LARGE).await?;
    ensure!(events.len() == 2 && events[0].value == events[1].value, "{} events", events.len());
    client.admin().delete_records(LARGE, 0, Some(1)).await?;
    ensure!(!dead.finds_event(&letter).await?);
    // The event's offset is the end of the new topic, where a reader could wait for it.
    client.admin().delete_topic(LARGE).await?;
    client.admin().create_topic(NewTopic::new(LARGE)).await?;
    ensure!(!tokio::time::timeout(WAIT, dead.finds_event(&letter)).await??);
    Ok(())
}

/// The set of settled dead letters is stored in a few kilobytes. That is too little to record a gap
/// at every other offset, which is the pattern that this test creates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_of_one_kind_are_all_settled_when_interleaved_with_others() -> Result<()> {
    const EACH: usize = 1_500;
    const LEFT: &str = "fees.dlq";
    let options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
    let cluster = Cluster::start_with(options).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    for topic in [LEFT, "fees.checked"] {
        client.admin().create_topic(NewTopic::new(topic)).await?;
    }
    let producer = client.producer().build()?;
    for number in 0..2 * EACH {
        let kind = ["Timeout", "Utf8"][number % 2];
        let letter = NewRecord::new(LEFT, number.to_string()).header("quipu-dlq-topic", "fees");
        drop(producer.enqueue(letter.header("quipu-dlq-error-type", kind)).await?);
    }
    producer.close(WAIT).await?;

    let sent = ["dlq", "redrive", LEFT, "--error-type", "Timeout", "--to-topic", "fees.checked"];
    let sent = operator.run(&sent).await?.good()?;
    ensure!(sent.stdout == format!("redriven {EACH} dead letters to fees.checked\n"), "{sent:?}");
    let numbers = |records: Vec<Record>| -> Result<Vec<usize>> {
        let number = |it: &Record| {
            let value = it.value.as_deref().context("the record has no value")?;
            Ok(std::str::from_utf8(value)?.parse()?)
        };
        let mut numbers = records.iter().map(number).collect::<Result<Vec<_>>>()?;
        numbers.sort_unstable();
        Ok(numbers)
    };
    let checked = numbers(read_all(&client, "fees.checked").await?)?;
    ensure!(
        checked.into_iter().eq((0..2 * EACH).step_by(2)),
        "each matching dead letter must be redriven exactly once"
    );
    let mut letters = DeadLetters::new(&client).open(LEFT).await?;
    let mut open = Vec::new();
    while let Some(letter) = letters.next().await {
        let letter = letter?;
        ensure!(letter.error_type.as_deref() == Some("Utf8"), "{letter:?}");
        open.push(letter.record);
    }
    ensure!(
        numbers(open)?.into_iter().eq((1..2 * EACH).step_by(2)),
        "each other dead letter must be open exactly once"
    );
    let args = ["dlq", "discard", LEFT, "--error-type", "Utf8", "--yes"];
    let discarded = operator.run(&args).await?.good()?;
    ensure!(discarded.stdout == format!("discarded {EACH} dead letters\n"), "{discarded:?}");
    ensure!(
        DeadLetters::new(&client).topics().await?[0].open == 0,
        "no dead letter may remain open"
    );
    Ok(())
}

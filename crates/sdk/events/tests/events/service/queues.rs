//! Services and workers on queues, delays, and waiting until an event is handled.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Result;
use quipu_client::queue::{NewQueue, QueueDescription};
use quipu_client::{ErrorCode, NewRecord, Start};
use quipu_events::{Attempt, BusError, Handling, Retries, Running, Service, ServiceError, State};
use quipu_worker::{Breaker, Worker};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::*;

const QUEUE: &str = "reviews";
const SECOND: Duration = Duration::from_secs(1);

fn service(bus: &Bus) -> Service {
    Service::new(bus).queue(QUEUE)
}

async fn started(service: Service) -> Result<Running> {
    let running = service.start();
    running.ready().await?;
    Ok(running)
}

async fn publish(bus: &Bus, numbers: impl IntoIterator<Item = u32>) -> Result<()> {
    for number in numbers {
        bus.publish(filed(number)).await?;
    }
    Ok(())
}

async fn described(bus: &Bus) -> QueueDescription {
    let found = bus.client().queues().describe(Some("cases"), Some(QUEUE)).await;
    found.expect("the queue exists").remove(0)
}

async fn until_unsettled(bus: &Bus, count: u64) {
    until("the verdicts", async || (described(bus).await.unsettled() == count).then_some(())).await;
}

async fn scores(bus: &Bus) -> Vec<u32> {
    let mut scores = Vec::new();
    for _ in events(bus, "scores").await {
        scores.push(bus.next::<Scored>().await.0);
    }
    scores
}

/// Works for as many seconds as the event's number, and returns the number of the attempt.
async fn slow(filed: Filed, attempt: Attempt) -> Result<Scored, Nack> {
    sleep(SECOND * filed.number).await;
    Ok(Scored(attempt.number()))
}

#[tokio::test(start_paused = true)]
async fn each_result_of_a_handler_has_its_verdict() -> Result<()> {
    let bus = bus().await;
    publish(&bus, 0..5).await?;
    let begun = Instant::now();
    let handler = move |filed: Filed, attempt: Attempt| async move {
        match filed.number {
            0 => panic!("no judge"),
            1 => Err(Nack::dead_letter("no such case")),
            2 => pending().await,
            3 if begun.elapsed() < 10 * SECOND => Err(Nack::defer(SECOND, "closed")),
            4 if attempt.number() == 1 => Err(Nack::retry_after(20 * SECOND, "busy")),
            number => Ok(Scored(10 * number + attempt.number())),
        }
    };
    let service = service(&bus).retries(Retries::new(3)).timeout(SECOND).dead_letters("failed");
    let _running = started(service.on(handler)).await?;
    until_unsettled(&bus, 0).await;
    assert_eq!(scores(&bus).await, [31, 42]);
    let letters = dead_letters(&bus, "failed").await;
    assert_eq!(letters.len(), 3);
    assert_failed(&letters[0], 3, "panic", "no judge");
    assert_failed(&letters[1], 1, "failed", "no such case");
    assert_failed(&letters[2], 3, "failed", "did not finish within 1 s");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_retry_blocks_its_key_only_in_an_ordered_queue() -> Result<()> {
    async fn second_try(filed: Filed, attempt: Attempt) -> Result<Scored, Nack> {
        if filed.number + attempt.number() == 1 { Err("busy".into()) } else { score(filed).await }
    }
    for (is_ordered, expected) in [(false, [1, 0]), (true, [0, 1])] {
        let bus = bus().await;
        publish(&bus, 0..2).await?;
        let service = service(&bus).on(second_try);
        let _running = started(if is_ordered { service.order_by_key() } else { service }).await?;
        until_unsettled(&bus, 0).await;
        assert_eq!(scores(&bus).await, expected);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn only_events_with_a_free_handler_are_locked_and_their_locks_are_renewed() -> Result<()> {
    let bus = bus().await;
    publish(&bus, [20, 40, 20]).await?;
    let _running = started(service(&bus).lock(SECOND).concurrency(2).on(slow)).await?;
    sleep(10 * SECOND).await;
    assert_eq!(described(&bus).await.sum(|it| it.locked), 2);
    until_unsettled(&bus, 0).await;
    assert_eq!(scores(&bus).await, [1, 1, 1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn events_are_locked_ahead_briefly_and_only_if_a_crash_would_not_harm_them() -> Result<()> {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Case {
        Quick,
        Slow,
        Flow,
        OneDelivery,
        UnexpectedLastDelivery,
    }

    for case in
        [Case::Quick, Case::Slow, Case::Flow, Case::OneDelivery, Case::UnexpectedLastDelivery]
    {
        let bus = bus().await;
        publish(&bus, 0..4).await?;
        let is_stuck = Arc::new(Notify::new());
        let shared = (bus.client().queues(), Arc::clone(&is_stuck));
        // The first event sets the pace, and the second one never finishes.
        let handler = move |attempt: Attempt| {
            let (queues, is_stuck) = shared.clone();
            async move {
                if attempt.offset > 0 {
                    is_stuck.notify_one();
                    pending::<()>().await;
                } else if case == Case::Slow {
                    sleep(SECOND).await;
                } else if case == Case::UnexpectedLastDelivery {
                    let setting = ("max-deliveries".to_owned(), "1".to_owned());
                    queues.alter("cases", QUEUE, [setting].into()).await.expect("it is valid");
                }
                Ok(())
            }
        };
        let worker = Worker::new(bus.client().subscribe(["cases"]).queue(QUEUE).concurrency(1));
        let worker = match case {
            Case::Flow => worker.for_flow(),
            Case::OneDelivery => worker.retries(Retries::new(1)),
            Case::Quick | Case::Slow | Case::UnexpectedLastDelivery => worker,
        };

        let check = async {
            is_stuck.notified().await;
            sleep(SECOND / 20).await;
            let expected = if case == Case::Quick { 2 } else { 1 };
            assert_eq!(described(&bus).await.sum(|it| it.locked), expected, "{case:?}");

            sleep(SECOND).await;
            let left = described(&bus).await.partitions.remove(0);
            let deliveries: u32 = left.oldest.iter().map(|it| it.deliveries).sum();
            assert_eq!((left.locked, deliveries), (1, 1), "{case:?}");
        };
        Box::pin(worker.run_until(handler, check)).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn receives_and_verdicts_are_combined() -> Result<()> {
    for method in ["/Receive", "/Settle"] {
        let (bus, observer) = crate::schemas::observed(method).await?;
        publish(&bus, 0..1_024).await?;
        let handler = |_: Filed| async { Ok(()) };
        let _running = started(service(&bus).concurrency(256).on(handler)).await?;
        until_unsettled(&bus, 0).await;
        let calls = observer.calls.load(Ordering::Relaxed);
        assert!((1..=32).contains(&calls), "{calls} calls of {method}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_stop_defers_aborted_events_and_one_that_waits_to_be_alone() -> Result<()> {
    let bus = bus().await;
    let queues = bus.client().queues();
    queues.declare(NewQueue::new("cases", QUEUE).set("lock", "2s")).await?;
    publish(&bus, [0]).await?;
    let mut crashing = queues.receiver([("cases", QUEUE)]);
    for _ in 0..2 {
        assert_eq!(crashing.receive(1, DEADLINE).await?.len(), 1);
    }
    crashing.close().await;
    publish(&bus, [15, 100]).await?;
    let running = started(service(&bus).grace(10 * SECOND).on(slow)).await?;
    sleep(10 * SECOND).await;
    assert_eq!(described(&bus).await.sum(|it| it.locked), 3);
    running.stop().await?;
    assert_eq!(scores(&bus).await, [1], "only the handler of 15 s has finished");
    let left = described(&bus).await.partitions.remove(0);
    let counts: Vec<_> = left.oldest.iter().map(|it| (it.offset, it.deliveries)).collect();
    assert_eq!((left.locked, counts), (0, vec![(0, 2), (2, 0)]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn ten_stops_use_no_delivery() -> Result<()> {
    #[derive(Clone, Copy, Debug)]
    enum Stop {
        Service,
        DroppedService,
        Worker,
        DroppedWorker,
    }

    for stop in [Stop::Service, Stop::DroppedService, Stop::Worker, Stop::DroppedWorker] {
        let bus = bus().await;
        let queue = NewQueue::new("cases", QUEUE).set("lock", "2s").set("max-deliveries", "1");
        bus.client().queues().declare(queue).await?;
        publish(&bus, [100]).await?;

        for _ in 0..10 {
            let service = service(&bus).grace(SECOND).on(slow);
            let worker = Worker::new(bus.client().subscribe(["cases"]).queue(QUEUE));
            let in_progress = async {
                sleep(5 * SECOND).await;
                assert_eq!(described(&bus).await.sum(|it| it.locked), 1, "{stop:?}");
            };
            match stop {
                Stop::Service => {
                    let running = started(service).await?;
                    in_progress.await;
                    running.stop().await?;
                }
                Stop::DroppedService => {
                    let _running = started(service).await?;
                    in_progress.await;
                }
                Stop::Worker => Box::pin(worker.run_until(|_| pending(), in_progress)).await?,
                Stop::DroppedWorker => tokio::select! {
                    result = Box::pin(worker.run_until(|_| pending(), pending::<()>())) => result?,
                    () = in_progress => {}
                },
            }
            sleep(SECOND).await;
        }

        let left = described(&bus).await.partitions.remove(0);
        assert_eq!((left.locked, left.oldest[0].deliveries), (0, 0), "{stop:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_open_breaker_suspends_receiving_and_uses_no_delivery() -> Result<()> {
    let bus = bus().await;
    publish(&bus, [0; 10]).await?;
    let breaker = Breaker::builder(bus.client(), "sms").failure_threshold(1).build();
    breaker.call(async { Err::<(), _>("down") }).await.unwrap_err();
    let calls = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&calls);
    let handler = move |_: Filed, attempt: Attempt, State(sms): State<Breaker>| {
        counted.fetch_add(1, Ordering::Relaxed);
        async move { Ok(sms.call(async { io::Result::Ok(Scored(attempt.number())) }).await?) }
    };
    let _running = started(service(&bus).concurrency(2).state(breaker).on(handler)).await?;
    sleep(50 * SECOND).await;
    assert_eq!(calls.load(Ordering::Relaxed), 2);
    until_unsettled(&bus, 0).await;
    assert_eq!(scores(&bus).await, [1; 10]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_that_cannot_be_stored_blocks_nothing_and_keeps_its_error() -> Result<()> {
    let bus = bus().await;
    let admin = bus.client().admin();
    admin.create_topic(NewTopic::new("small").set("max-batch-bytes", "1KiB")).await?;
    publish(&bus, (0..20).rev()).await?;
    let handler = |filed: Filed| async move {
        if filed.number == 0 { Ok(()) } else { Err(Nack::dead_letter("long ".repeat(400))) }
    };
    let _running = started(service(&bus).concurrency(1).dead_letters("small").on(handler)).await?;
    until_unsettled(&bus, 19).await;
    sleep(25 * SECOND).await;
    assert!(!logged("cannot store the dead letter; the event stays in its queue").is_empty());
    let setting = ("dead-letters".to_owned(), "large".to_owned());
    bus.client().queues().alter("cases", QUEUE, [setting].into()).await?;
    until_unsettled(&bus, 0).await;
    let letters = dead_letters(&bus, "large").await;
    assert_eq!(letters.len(), 19);
    assert_failed(&letters[0], 1, "failed", "long long");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_explicit_dead_letter_settles_its_event_and_is_redriven_to_its_reader() -> Result<()> {
    async fn check(filed: Filed, attempt: Attempt, bus: Bus) -> Result<Scored, Nack> {
        if attempt.offset > 0 {
            return score(filed).await;
        }
        bus.dead_letter(&attempt, "no such case", [("clerk", "ana")]).await?;
        Err("this causes no retry".into())
    }
    for is_queue in [true, false] {
        let bus = bus().await;
        let reader = if is_queue { service(&bus) } else { Service::new(&bus).group(QUEUE) };
        let _running = started(reader.on(check)).await?;
        let note = |_: Filed| async { Ok(Noted(String::new())) };
        let _other = started(Service::new(&bus).queue("audit").on(note)).await?;
        publish(&bus, [7]).await?;
        sleep(60 * SECOND).await;
        let letters = dead_letters(&bus, "cases.dlq").await;
        assert_eq!(letters.len(), 1);
        assert_failed(&letters[0], 1, "failed", "no such case");
        assert_eq!(Vec::from_iter(letters[0].metadata()), [("clerk", "ana")]);
        Box::pin(DeadLetters::new(bus.client()).redrive(&letters, None)).await?;
        sleep(60 * SECOND).await;
        assert_eq!((scores(&bus).await, events(&bus, "notes").await.len()), (vec![7], 1));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_service_follows_a_reset_and_fails_after_a_deletion() -> Result<()> {
    let bus = bus().await;
    let queues = bus.client().queues();
    publish(&bus, [1]).await?;
    let running = started(service(&bus).start_at(Start::Latest).on(score)).await?;
    publish(&bus, [2]).await?;
    assert_eq!(bus.next::<Scored>().await, Scored(2));
    // A reset replays the event only after its ack.
    sleep(SECOND).await;
    queues.reset("cases", QUEUE, Start::Earliest).await?;
    assert_eq!(bus.next::<Scored>().await.0 + bus.next::<Scored>().await.0, 3);
    queues.delete("cases", QUEUE).await?;
    let error = timeout(DEADLINE, running.stopped()).await?.unwrap_err();
    let code = Some(ErrorCode::UnknownQueue);
    assert!(matches!(&error, ServiceError::Client(it) if it.code() == code), "{error}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_service_reports_how_its_queue_differs_from_its_code() -> Result<()> {
    let bus = bus().await;
    let old = NewQueue::new("cases", "old").set("types", "Closed").set("max-deliveries", "2");
    bus.client().queues().declare(old).await?;
    let service = || Service::new(&bus).queue("old").on(score);
    for conflicting in [service().order_by_key(), service().types(["Filed"])] {
        let error = started(conflicting).await.unwrap_err().to_string();
        assert!(error.contains("cannot change"), "{error}");
    }
    let _running = started(service().lock(5 * SECOND)).await?;
    let warnings = logged("quipu queue set old --topic cases");
    assert!(warnings.len() == 1 && warnings[0].contains("--lock 5s"), "{warnings:?}");
    assert!(!logged("the queue does not deliver Filed").is_empty());
    bus.publish(Closed { case: "A-1".into() }).await?;
    assert_failed(&dead_letter(&bus, "cases.dlq").await, 1, "unknown-type", "Closed");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn options_of_groups_and_of_queues_cannot_be_mixed() -> Result<()> {
    let bus = bus().await;
    for (service, text) in [
        (service(&bus).group("clerks"), "Service::group: the service has a queue"),
        (service(&bus).topics(["court.*"]), "a queue cannot follow a pattern"),
        (Service::new(&bus).lock(SECOND), "Service::lock: it applies only to queues"),
        (service(&bus).lock(Duration::ZERO), "from 1s to 12h"),
    ] {
        let error = started(service.on(score)).await.unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
    let cases = || bus.client().subscribe(["cases"]);
    for (worker, text) in [
        (Worker::new(cases().queue(QUEUE).instance("a")), "instance() applies only to groups"),
        (Worker::new(cases().queue(QUEUE).concurrency(usize::MAX)), "it must be 1 to 65536"),
        (Worker::new(cases().group("clerks")).types(["Filed"]), "types() applies only to queues"),
    ] {
        let error = worker.run_until(|_| async { Ok(()) }, sleep(SECOND)).await.unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
    assert!(cases().queue(QUEUE).join().await.unwrap_err().to_string().contains("no members"));
    assert_eq!(bus.client().queues().list(None, None).await?, []);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_event_is_delivered_after_72_hours_unless_it_is_cancelled() -> Result<()> {
    let (bus, delay) = (Bus::memory("court").topic_prefix("north"), Duration::from_hours(72));
    bus.prepare::<Filed>().await?;
    bus.publish(filed(0)).after(delay).await.expect_err("the topic has no queue");
    let _running = started(service(&bus).on(score)).await?;
    let kept = bus.publish(filed(1)).after(delay).await?;
    bus.cancel(&bus.publish(filed(2)).after(delay).await?).await?;
    bus.publish(filed(3)).at(std::time::UNIX_EPOCH).await?;
    sleep(10 * SECOND).await;
    tokio::time::advance(delay - 30 * SECOND).await;
    assert_eq!(bus.next::<Scored>().await, Scored(3));
    assert!(timeout(15 * SECOND, bus.next::<Scored>()).await.is_err(), "an event is early");
    assert_eq!(bus.next::<Scored>().await, Scored(1));
    assert!(timeout(30 * SECOND, bus.next::<Scored>()).await.is_err());
    let late = bus.cancel(&kept).await.unwrap_err();
    assert!(matches!(late, BusError::Client(it) if it.code() == Some(ErrorCode::TooLate)));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_ticket_of_an_outbox_row_fits_the_record_that_the_relay_publishes() -> Result<()> {
    let bus = Bus::memory("court").topic_prefix("north");
    let delayed = bus.publish(filed(1)).tenant("west").delayed(60 * SECOND)?;
    let ticket = delayed.ticket().clone();
    let row = delayed.into_outbox_row().await?;

    let record = NewRecord::new(row.topic.as_str(), "").key(row.key.unwrap());
    let headers: serde_json::Value = serde_json::from_str(&row.headers)?;
    for header in ticket.attach(record)?.headers {
        assert_eq!(headers[header.key()], str::from_utf8(header.value().unwrap())?);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_publisher_learns_whether_a_handler_has_succeeded() -> Result<()> {
    let (bus, wait) = (Bus::memory("court").topic_prefix("north"), 10 * SECOND);
    let _running = started(service(&bus).on(slow)).await?;
    bus.publish(filed(1)).handled_by("missing", wait).await.unwrap_err();
    assert!(events(&bus, "north.cases").await.is_empty());
    assert_eq!(bus.publish(filed(1)).handled_by(QUEUE, wait).await?, Handling::Handled);
    assert_eq!(bus.publish(filed(20)).handled_by(QUEUE, wait).await?, Handling::Pending);
    // A type without a handler is skipped only if its publisher does not wait.
    let closed = Closed { case: "A-1".into() };
    bus.publish(&closed).await?;
    assert_eq!(bus.publish(&closed).handled_by(QUEUE, wait).await?, Handling::NotHandled);
    assert_eq!(dead_letters(&bus, "north.cases.dlq").await.len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_event_that_a_store_may_drop_needs_its_ticket_first() {
    #[derive(Event, Serialize, Deserialize)]
    #[event(topic = "accounts", store, key = account)]
    struct Reminded {
        account: String,
    }

    let bus = Bus::memory("court");
    let event = bus.publish(Reminded { account: "a".to_owned() }).id("1");
    let error = event.after(SECOND).await.unwrap_err();
    assert!(matches!(error, BusError::Client(it) if it.to_string().contains("use `delayed`")));
}

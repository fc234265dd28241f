//! Queues, delays, and waiting until an event is handled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::{join_all, select_all, try_join_all};
use parking_lot::Mutex;
use quipu_client::queue::{
    Delayed, EntryState, Filter, Handling, Locked, NewQueue, QueueDescription, Receipt, Receiver,
    ReviseOutcome, Revision, SettleOutcome, Span, Ticket, Verb,
};
use quipu_client::{ErrorCode, NewRecord, Start};
use quipu_testkit::until;
use quipu_types::limits::PARTITION_QUEUE_ENTRIES_MAX;

use super::{Fixture, WAIT, assert_fails, value};

const HOUR: Duration = Duration::from_hours(1);

impl Fixture {
    fn queue(&self, name: &str) -> NewQueue {
        NewQueue::new(&self.topic, name).set("lock", "1h")
    }

    fn receiver(&self, name: &str) -> Receiver {
        self.client.queues().receiver([(&self.topic, name)])
    }

    async fn open(&self, queue: NewQueue) -> Result<Receiver> {
        Ok(self.receiver(&self.client.queues().declare(queue).await?.queue.name))
    }

    async fn state(&self, name: &str) -> Result<QueueDescription> {
        until("a complete description", WAIT, || async {
            let state =
                self.client.queues().describe(Some(&self.topic), Some(name)).await?.remove(0);
            ensure!(state.unavailable.is_empty(), "{state:?}");
            Ok(state)
        })
        .await
    }

    async fn has_delayed(&self, name: &str, count: u64) -> Result<()> {
        until("the number of delayed records", WAIT, || async {
            let delayed = self.state(name).await?.sum(|it| it.delayed);
            ensure!(delayed == count, "{delayed} records are delayed, and not {count}");
            Ok(())
        })
        .await
    }

    async fn publish_all(&self, records: impl Iterator<Item = NewRecord>) -> Result<()> {
        for record in records {
            drop(self.client.enqueue(record).await?);
        }
        Ok(self.client.flush().await?)
    }

    async fn publish_after(&self, value: &str, delay: Duration) -> quipu_client::Result<Ticket> {
        let queues = self.client.queues();
        let (record, ticket) = queues.delay(self.record(value), delay).await?;
        self.client.publish(record).await?;
        ticket.to_string().parse()
    }
}

async fn next(receiver: &mut Receiver) -> Result<Locked> {
    receiver.receive(1, WAIT).await?.pop().context("no record was delivered")
}

pub(super) async fn eight_receivers_share_one_partition(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    it.open(it.queue("q")).await?;
    it.publish_all((0..8).map(|_| it.record("x"))).await?;
    let mut receivers = Vec::from_iter((0..8).map(|_| it.receiver("q")));
    let held = try_join_all(receivers.iter_mut().map(next)).await?;
    assert_eq!(BTreeSet::from_iter(held.iter().map(|it| it.record.offset)), (0..8).collect());
    assert_eq!(it.state("q").await?.sum(|it| it.locked), 8);
    assert_eq!(it.receiver("q").receive(1, Duration::ZERO).await?, []);
    it.client.queues().settle(&Vec::from_iter(held.iter().map(|it| it.receipt.ack()))).await;
    assert_eq!(it.state("q").await?.unsettled(), 0);
    Ok(())
}

pub(super) async fn a_queue_gets_only_its_types_and_a_full_one_does_not_stop_it(
    it: &Fixture,
) -> Result<()> {
    it.create(1).await?;
    let mut full = it.open(it.queue("full")).await?;
    let mut fees = it.open(it.queue("fees").set("types", "Fee")).await?;
    it.publish_all(std::iter::repeat_n(it.record(""), PARTITION_QUEUE_ENTRIES_MAX)).await?;
    while !it.state("full").await?.partitions[0].is_full {
        full.receive(1_000, Duration::from_secs(1)).await?;
    }
    let typed = ["Fine", "Fee"].map(|name| it.record(name).header("ce_type", name));
    it.publish_all(typed.into_iter()).await?;
    assert_eq!(value(&next(&mut fees).await?.record), "Fee");
    assert_eq!(it.state("fees").await?.unsettled(), 1);
    Ok(())
}

pub(super) async fn a_stuck_key_blocks_no_other_and_then_arrives_in_order(
    it: &Fixture,
) -> Result<()> {
    it.create(1).await?;
    let mut receiver = it.open(it.queue("q").set("order", "key")).await?;
    it.publish_all(std::iter::repeat_n(it.record("stuck").key("north"), 80)).await?;
    let mut held = next(&mut receiver).await?;
    it.client.publish(it.record("other").key("south")).await?;
    assert_eq!(value(&next(&mut receiver).await?.record), "other");
    assert_eq!(it.state("q").await?.sum(|it| it.blocked), 79);

    for offset in 1..80 {
        it.client.queues().settle_one(held.receipt.ack()).await?;
        held = next(&mut receiver).await?;
        assert_eq!(held.record.offset, offset);
    }
    Ok(())
}

pub(super) async fn delays_are_listed_revised_cancelled_and_purged(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    let queues = it.client.queues();
    let queue = queues.declare(it.queue("q")).await?.queue;
    for value in ["dropped", "dead", "run", "cancelled", "kept"] {
        it.publish_after(value, HOUR).await?;
    }
    it.has_delayed("q", 5).await?;

    let mut letters = Vec::new();
    for (offset, verb) in [(0, Verb::Drop), (1, Verb::DeadLetter), (2, Verb::Run)] {
        let revision = Revision { verb, includes_locked: false };
        assert_fails(
            queues.revise(&queue, 0, &[offset, 99], revision).await,
            ErrorCode::OffsetOutOfRange,
        );
        let revised = queues.revise(&queue, 0, &[offset], revision).await?;
        assert_eq!(revised.outcomes, [ReviseOutcome::Done]);
        letters.extend(revised.locked.iter().map(|it| value(&it.record)));
    }
    assert_eq!(letters, ["dead"]);
    assert_eq!(value(&next(&mut it.receiver("q")).await?.record), "run");
    assert_eq!(queues.cancel_range(&it.topic, 0, 3..4).await?, 1);

    let filter = Filter { key: None, state: Some(EntryState::Delayed) };
    let listed =
        queues.unsettled(&queue, &mut Span { partition: 0, offsets: 0..5 }, &filter).await?;
    assert_eq!(Vec::from_iter(listed.iter().map(|it| it.offset)), [4]);
    queues.purge(&it.topic, "q", Delayed::Keep).await?;
    assert_eq!(it.state("q").await?.sum(|it| it.locked), 0);
    it.has_delayed("q", 1).await
}

pub(super) async fn sixty_four_keys_keep_their_order_through_retries(it: &Fixture) -> Result<()> {
    it.create(3).await?;
    it.open(it.queue("q").set("order", "key").set("first-pause", "50ms")).await?;
    let record = |n: u32| it.record(&(n / 64).to_string()).key((n % 64).to_string());
    it.publish_all((0..4 * 64).map(record)).await?;
    let handled = Mutex::new(BTreeMap::<_, String>::new());
    let work = async || {
        let mut receiver = it.receiver("q");
        while handled.lock().values().map(String::len).sum::<usize>() < 4 * 64 {
            let verdicts =
                Vec::from_iter(receiver.receive(16, WAIT).await?.into_iter().map(|it| {
                    if u64::from(it.deliveries) <= (it.record.offset / 5) % 3 {
                        return it.receipt.nack();
                    }
                    *handled.lock().entry(it.record.key.clone()).or_default() += &value(&it.record);
                    it.receipt.ack()
                }));
            for outcome in it.client.queues().settle(&verdicts).await {
                assert_eq!(outcome?, SettleOutcome::Done);
            }
        }
        anyhow::Ok(())
    };
    select_all((0..4).map(|_| Box::pin(work()))).await.0?;
    assert_eq!(Vec::from_iter(handled.lock().values()), ["0123"; 64]);
    Ok(())
}

pub(super) async fn a_delayed_record_is_not_early_blocks_no_other_and_can_be_cancelled(
    it: &Fixture,
) -> Result<()> {
    it.client.admin().create_topic(it.new_topic().set("retention-time", "2h")).await?;
    assert_fails(it.publish_after("no queue", HOUR).await, ErrorCode::InvalidDelay);
    // Another client creates the queue, so this one must not remember the rejection.
    Box::pin(it.builder.clone().connect()).await?.queues().declare(it.queue("q")).await?;
    let later = it.publish_after("later", HOUR).await?;
    for delay in [2 * HOUR, Duration::MAX] {
        assert_fails(it.publish_after("too long", delay).await, ErrorCode::InvalidDelay);
    }
    let (queues, mut receiver, begun) = (it.client.queues(), it.receiver("q"), it.client.now());
    let plain = it.client.publish(it.record("now")).await?.offset.context("no offset")?;
    queues.cancel(&it.publish_after("cancelled", Duration::from_secs(8)).await?).await?;
    let soon = it.publish_after("soon", Duration::from_secs(8)).await?;
    assert_eq!(value(&next(&mut receiver).await?.record), "now");
    assert_eq!(value(&next(&mut receiver).await?.record), "soon");
    assert!(it.client.now().get() >= begun.get() + 8_000);
    assert_fails(queues.cancel(&soon).await, ErrorCode::TooLate);
    assert_fails(
        queues.cancel_range(&it.topic, 0, plain..plain + 1).await,
        ErrorCode::InvalidDelay,
    );
    assert_fails(queues.cancel_range(&it.topic, 0, 99..100).await, ErrorCode::OffsetOutOfRange);
    for waiting in [1, 0] {
        it.has_delayed("q", waiting).await?;
        queues.cancel(&later).await?;
    }
    Ok(())
}

pub(super) async fn a_ticket_cancels_its_copies_under_each_partition_count(
    it: &Fixture,
) -> Result<()> {
    it.create(1).await?;
    it.open(it.queue("q")).await?;
    let queues = it.client.queues();
    // This key is in partition 1 of 5.
    let (record, ticket) = queues.delay(it.record("copy").key("foobar"), HOUR).await?;
    it.client.publish(record.clone()).await?;

    // Another client adds the partitions, so the one that cancels may not know them.
    let other = Box::pin(it.builder.clone().connect()).await?;
    other.admin().add_partitions(&it.topic, 5).await?;
    assert_eq!(other.publish(record.clone()).await?.partition, 0, "an earlier cancel is there");
    other.publish(record.partition(1)).await?;
    let (record, new_ticket) = other.queues().delay(it.record("new").key("foobar"), HOUR).await?;
    assert_eq!(other.publish(record).await?.partition, 1, "a new ticket uses added partitions");
    it.has_delayed("q", 4).await?;

    queues.cancel(&ticket).await?;
    queues.cancel(&new_ticket).await?;
    it.has_delayed("q", 0).await
}

pub(super) async fn a_guessed_ticket_and_a_hash_from_the_log_cancel_nothing(
    it: &Fixture,
) -> Result<()> {
    it.create(1).await?;
    it.open(it.queue("q")).await?;
    let queues = it.client.queues();
    let ticket = it.publish_after("kept", HOUR).await?;
    let [_, header] = ticket.headers();
    let hash = str::from_utf8(header.value().context("no hash")?)?;

    queues.cancel(&Ticket::new(&it.record(""), ticket.due())).await?;
    for half in [&hash[..32], &hash[32..]] {
        let body = format!("{}~0~{}~{half}", it.topic, ticket.due().get());
        let forged = format!("{body}~{:08x}", quipu_types::key_hash(body.as_bytes()));
        queues.cancel(&forged.parse::<Ticket>()?).await?;
    }

    // A count that includes this record also includes the effects of the cancellations.
    it.publish_after("last", HOUR).await?;
    it.has_delayed("q", 2).await
}

pub(super) async fn waiting_until_handled_has_four_results(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    let (queues, fee) = (it.client.queues(), || it.record("x").header("ce_type", "Fee"));
    assert_fails(queues.handler(&it.topic, "q", Some("Fee")).await, ErrorCode::UnknownQueue);
    let mut receiver = it.open(it.queue("q").set("types", "Fee")).await?;
    assert_fails(queues.handler(&it.topic, "q", Some("Fine")).await, ErrorCode::InvalidQueue);
    let queue = queues.handler(&it.topic, "q", Some("Fee")).await?;
    for expected in [Handling::Handled, Handling::NotHandled] {
        let stored = it.client.publish(fee()).await?;
        let handle = async {
            let timeout = Duration::from_millis(200);
            assert_eq!(queues.wait_settled(&queue, &stored, timeout).await, Handling::Pending);
            let receipt = next(&mut receiver).await?.receipt;
            if expected == Handling::NotHandled {
                assert_eq!(queues.settle_one(receipt.reject()).await?, SettleOutcome::Exhausted);
            }
            anyhow::Ok(queues.settle_one(receipt.ack()).await?)
        };
        // More calls wait than one connection carries, and must not block the receiver.
        let waits = join_all((0..300).map(|_| queues.wait_settled(&queue, &stored, Duration::MAX)));
        let (results, outcome) = tokio::join!(waits, Box::pin(handle));
        assert_eq!((results, outcome?), (vec![expected; 300], SettleOutcome::Done));
    }
    let purged = it.client.publish(fee()).await?;
    queues.purge(&it.topic, "q", Delayed::Keep).await?;
    assert_eq!(queues.wait_settled(&queue, &purged, WAIT).await, Handling::Unknown);
    Ok(())
}

pub(super) async fn only_a_forced_trim_deletes_unsettled_records(it: &Fixture) -> Result<()> {
    let admin = it.client.admin();
    it.create(1).await?;
    it.publish(0, &["a", "b", "c"]).await?;
    let mut receiver = it.open(it.queue("mail")).await?;

    let error = admin.delete_records(&it.topic, 0, None).await.expect_err("the queue holds");
    assert_eq!(error.code(), Some(ErrorCode::RecordsHeld), "{error}");
    assert!(error.to_string().contains(r#"queue "mail""#), "{error}");

    assert_eq!(value(&next(&mut receiver).await?.record), "a");
    assert_eq!(admin.force_delete_records(&it.topic, 0, Some(1)).await?, 1);
    assert_eq!(it.state("mail").await?.sum(|it| it.lost), 1);

    it.client.queues().delete(&it.topic, "mail").await?;
    assert_eq!(admin.delete_records(&it.topic, 0, None).await?, 3);
    Ok(())
}

pub(super) async fn an_invalid_delay_fails_alone_and_a_worker_shortens_a_pause(
    it: &Fixture,
) -> Result<()> {
    it.client.admin().create_topic(it.new_topic().set("delay-max", "1d")).await?;
    let mut receiver = it.open(it.queue("q")).await?;
    let producer = it.client.producer().linger(Duration::from_secs(1)).build()?;
    let invalid = producer.enqueue(it.record("invalid").header("quipu-due", "soon")).await?;
    let valid = producer.enqueue(it.record("valid")).await?;
    assert_fails(invalid.await, ErrorCode::InvalidDelay);
    valid.await?;

    let queues = it.client.queues();
    let deferral = next(&mut receiver).await?.receipt.defer(25 * HOUR);
    assert_fails(queues.settle_one(deferral.clone()).await, ErrorCode::InvalidDelay);
    assert_eq!(queues.settle_within_limit(&[deferral]).await.remove(0)?, SettleOutcome::Done);
    Ok(())
}

pub(super) async fn each_verdict_has_its_own_result(it: &Fixture) -> Result<()> {
    it.create(1).await?;
    let mut receiver = it.open(it.queue("q").set("lock", "1s")).await?;
    it.publish(0, &["a"]).await?;
    let (expired, current) = (next(&mut receiver).await?, next(&mut receiver).await?);
    assert_eq!((expired.deliveries, current.deliveries), (1, 2));
    let receipt = current.receipt;
    let verdicts = [
        expired.receipt.ack(),
        Receipt { partition: 9, ..receipt.clone() }.ack(),
        receipt.defer(Duration::MAX),
        receipt.ack(),
        receipt.ack(),
    ];
    let results = it.client.queues().settle(&verdicts).await.into_iter();
    let expected = [
        Ok(SettleOutcome::LockLost),
        Err(Some(ErrorCode::UnknownPartition)),
        Err(Some(ErrorCode::InvalidDelay)),
        Ok(SettleOutcome::Done),
        Ok(SettleOutcome::AlreadySettled),
    ];
    assert_eq!(Vec::from_iter(results.map(|it| it.map_err(|error| error.code()))), expected);
    Ok(())
}

pub(super) async fn a_receiver_follows_a_reset_and_new_partitions_until_the_queue_is_deleted(
    it: &Fixture,
) -> Result<()> {
    it.create(1).await?;
    it.publish(0, &["a", "b"]).await?;
    let mut receiver = it.open(it.queue("q").start(Start::Last(1))).await?;
    let old = next(&mut receiver).await?;
    assert_eq!(value(&old.record), "b");
    let operator = Box::pin(it.builder.clone().connect()).await?;
    let queues = operator.queues();
    assert_fails(queues.reset(&it.topic, "q", Start::Offset(3)).await, ErrorCode::OffsetOutOfRange);
    queues.reset(&it.topic, "q", Start::Earliest).await?;
    assert_eq!(value(&next(&mut receiver).await?.record), "a");
    assert_eq!(queues.settle_one(old.receipt.ack()).await?, SettleOutcome::Done);
    assert_eq!(receiver.receive(1, Duration::from_millis(300)).await?, []);
    operator.admin().add_partitions(&it.topic, 2).await?;
    operator.publish(it.record("c").partition(1)).await?;
    // This is shorter than the `Wait` calls that are in progress.
    let added = receiver.receive(1, Duration::from_secs(20)).await?.pop().context("no record")?;
    assert_eq!(it.client.queues().settle_one(added.receipt.ack()).await?, SettleOutcome::Done);
    queues.delete(&it.topic, "q").await?;
    assert_fails(receiver.receive(1, WAIT).await, ErrorCode::UnknownQueue);
    Ok(())
}

pub(super) async fn a_deleted_queue_is_created_again_only_on_request(it: &Fixture) -> Result<()> {
    let queues = it.client.queues();
    it.create(1).await?;
    queues.declare(it.queue("q")).await?;
    queues.delete(&it.topic, "q").await?;

    let again = it.queue("q").may_recreate(true);
    queues.clone().validate_only(true).declare(again.clone()).await?;
    assert_fails(queues.declare(it.queue("q")).await, ErrorCode::QueueDeleted);
    assert!(queues.declare(again).await?.is_new);
    assert!(!queues.declare(it.queue("q")).await?.is_new);
    Ok(())
}

pub(super) async fn a_queue_keeps_its_settings_until_it_is_altered(it: &Fixture) -> Result<()> {
    let queues = it.client.queues();
    assert_fails(queues.declare(it.queue("q")).await, ErrorCode::UnknownTopic);
    it.create(1).await?;
    for validate_only in [true, false] {
        assert!(queues.clone().validate_only(validate_only).declare(it.queue("q")).await?.is_new);
    }
    let again = queues.declare(it.queue("q").set("lock", "5s")).await?;
    assert_eq!((again.is_new, &*again.queue.settings["lock"]), (false, "1h"));
    assert!(matches!(&again.warnings[..], [it] if it.ends_with("--lock 5s`")), "{again:?}");
    assert_fails(queues.declare(it.queue("q").set("order", "key")).await, ErrorCode::QueueConflict);
    assert_fails(queues.declare(it.queue("r").set("lock", "1ms")).await, ErrorCode::InvalidQueue);
    let altered = queues.alter(&it.topic, "q", [("lock".into(), "5s".into())].into()).await?;
    assert_eq!(altered.settings["lock"], "5s");
    assert_eq!(queues.list(Some(&it.topic), None).await?, [altered]);
    assert_fails(queues.describe(Some(&it.topic), Some("r")).await, ErrorCode::UnknownQueue);
    Ok(())
}

//! Each verb of an operator, on a record in each place.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::queue::QueueEntryState::{Backlog, Blocked, Delayed, Locked, Ready, Retrying};
use quipu_client::queue::{
    self, Filter, NewQueue, Queue, QueueEntryState, Queues, Receiver, ReviseOutcome, Revision,
    SettleOutcome, Settlement, Span, UnsettledRecord, Verb,
};
use quipu_client::{Client, NewRecord, NewTopic, Start};
use quipu_testkit::{Cluster, ClusterOptions, SharedCluster, until};
use quipu_types::limits::PARTITION_QUEUE_ENTRIES_MAX;
use tokio::time::timeout;

const QUEUE: &str = "verbs";
const WAIT: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(100);
const HOUR: Duration = Duration::from_hours(1);
/// More records of one key than get an entry.
const BUSY_RECORDS: usize = 40;
/// More records than a queue keeps ready.
const FILLERS: usize = 5_000;
/// Enough long pauses for a crowded queue to postpone them.
const PAUSES: usize = 100;

#[derive(Clone, Copy, Debug)]
enum Action {
    /// With whether it includes locked records.
    Revise(Verb, bool),
    Purge(queue::Delayed),
    Reset(Start),
}

/// Each action, the places whose records are delivered after it, and those that then still wait.
const CASES: [(Action, &str, &str); 9] = [
    (Action::Revise(Verb::Drop, false), "", "locked"),
    (Action::Revise(Verb::Drop, true), "", ""),
    (Action::Revise(Verb::DeadLetter, false), "", "locked"),
    (Action::Revise(Verb::DeadLetter, true), "", ""),
    (Action::Revise(Verb::Run, false), "paused delayed ready blocked parked ahead", "locked"),
    (Action::Purge(queue::Delayed::Keep), "", "delayed"),
    (Action::Purge(queue::Delayed::Drop), "", ""),
    (Action::Reset(Start::Earliest), "acked paused ready blocked parked ahead", "locked delayed"),
    (Action::Reset(Start::Latest), "ready blocked parked ahead", "locked paused delayed"),
];

struct Place {
    name: &'static str,
    offset: u64,
    state: Option<QueueEntryState>,
}

/// A queue with one partition, which has a record in each place.
struct Scene {
    queues: Queues,
    queue: Queue,
    receiver: Receiver,
    places: [Place; 9],
}

impl Scene {
    async fn new(client: &Client, topic: &str, fillers: usize) -> Result<Self> {
        let queues = client.queues();
        client.admin().create_topic(NewTopic::new(topic).partitions(1)).await?;
        let new_queue = NewQueue::new(topic, QUEUE).set("order", "key").set("lock", "1h");
        let queue = queues.declare(new_queue).await?.queue;

        let plain = NewRecord::new(topic, "x");
        let (delayed, _) = queues.delay(plain.clone(), HOUR).await?;
        let busy = vec![plain.clone().key("busy"); BUSY_RECORDS];
        let records = [vec![plain.clone(); 4], vec![delayed], busy, vec![plain; fillers]].concat();
        let last_offset = records.len() as u64 - 1;
        for record in records {
            drop(client.enqueue(record).await?);
        }
        client.flush().await?;

        let places = [
            ("acked", 0, None),
            ("locked", 1, Some(Locked)),
            ("paused", 2, Some(Retrying)),
            ("dropped", 3, None),
            ("delayed", 4, Some(Delayed)),
            ("ready", 5, Some(Ready)),
            ("blocked", 6, Some(Blocked)),
            ("parked", 4 + BUSY_RECORDS as u64, Some(Blocked)),
            ("ahead", last_offset, Some(Backlog)),
        ]
        .map(|(name, offset, state)| Place { name, offset, state });
        let receiver = queues.receiver([(topic, QUEUE)]);
        let mut scene = Self { queues, queue, receiver, places };

        let acked = scene.next().await?;
        let _locked = scene.next().await?;
        let paused = scene.next().await?;
        scene.settle(&[acked.ack(), paused.defer(HOUR)]).await?;
        scene.revise(&[3], Revision { verb: Verb::Drop, includes_locked: false }).await?;
        Ok(scene)
    }

    async fn next(&mut self) -> Result<queue::Receipt> {
        Ok(self.receiver.receive(1, WAIT).await?.pop().context("no record is ready")?.receipt)
    }

    async fn settle(&self, settlements: &[Settlement]) -> Result<()> {
        for outcome in self.queues.settle(settlements).await {
            ensure!(outcome? != SettleOutcome::LockLost);
        }
        Ok(())
    }

    /// Locks records until the queue is full, which postpones the paused ones. Returns their acks.
    async fn fill(&mut self) -> Result<Vec<Settlement>> {
        let ready = self.next().await?;
        for _ in 0..PAUSES {
            let filler = self.next().await?;
            self.settle(&[filler.defer(HOUR)]).await?;
        }

        let mut acks = Vec::new();
        loop {
            let batch = self.receiver.receive(1_000, POLL).await?;
            acks.extend(batch.iter().map(|it| it.receipt.ack()));
            let described = self.queues.describe(Some(&self.queue.topic), Some(QUEUE)).await?;
            if !batch.is_empty() || !described[0].partitions.iter().any(|it| it.is_full) {
                continue;
            }

            // A call of the old receiver could lock the record again.
            let fresh = self.queues.receiver([(&self.queue.topic, QUEUE)]);
            std::mem::replace(&mut self.receiver, fresh).close().await;
            self.settle(&[ready.defer(Duration::ZERO)]).await?;
            return Ok(acks);
        }
    }

    async fn unsettled(&self, mut span: Span) -> Result<Vec<UnsettledRecord>> {
        let mut records = Vec::new();
        while !span.offsets.is_empty() {
            records
                .extend(self.queues.unsettled(&self.queue, &mut span, &Filter::default()).await?);
        }
        Ok(records)
    }

    async fn check_places(&self) -> Result<()> {
        for Place { name, offset, state } in &self.places {
            let found = self.unsettled(Span { partition: 0, offsets: *offset..offset + 1 }).await?;
            ensure!(found.first().map(UnsettledRecord::state) == *state, "{name}: {found:?}");
        }
        Ok(())
    }

    async fn revise(&self, mut offsets: &[u64], revision: Revision) -> Result<()> {
        while !offsets.is_empty() {
            let revised = self.queues.revise(&self.queue, 0, offsets, revision).await?;
            if revision.verb == Verb::DeadLetter {
                let done = revised.outcomes.iter().filter(|it| **it == ReviseOutcome::Done).count();
                let exhausted = revised.locked.iter().filter(|it| it.is_exhausted).count();
                ensure!(done == exhausted, "{revised:?}");
            }
            self.settle(&Vec::from_iter(revised.locked.iter().map(|it| it.receipt.ack()))).await?;
            offsets = &offsets[revised.outcomes.len()..];
        }
        Ok(())
    }

    async fn apply(&self, action: Action) -> Result<()> {
        let topic = &self.queue.topic;
        match action {
            Action::Revise(verb, includes_locked) => {
                let offsets = Vec::from_iter(self.places.iter().map(|it| it.offset));
                self.revise(&offsets, Revision { verb, includes_locked }).await
            }
            Action::Purge(delayed) => Ok(self.queues.purge(topic, QUEUE, delayed).await?),
            Action::Reset(start) => Ok(self.queues.reset(topic, QUEUE, start).await?),
        }
    }

    /// Acks records until the others wait for an hour. Returns the offsets of both.
    async fn drain(&mut self) -> Result<(Vec<u64>, Vec<u64>)> {
        let mut delivered = Vec::new();
        loop {
            let batch = self.receiver.receive(1_000, POLL).await?;
            delivered.extend(batch.iter().map(|it| it.record.offset));
            self.settle(&Vec::from_iter(batch.iter().map(|it| it.receipt.ack()))).await?;
            if !batch.is_empty() {
                continue;
            }

            let rest = self.unsettled(Span::whole(0)).await?;
            let is_unchanged = |record: &UnsettledRecord| {
                let place = self.places.iter().find(|it| it.offset == record.offset);
                place.map_or(Some(Retrying), |it| it.state) == Some(record.state())
            };
            if rest.iter().all(|it| it.until_ms.is_some() && is_unchanged(it)) {
                return Ok((delivered, rest.iter().map(|it| it.offset).collect()));
            }
        }
    }

    /// The name of each place, as often as its offset occurs.
    fn names(&self, offsets: &[u64]) -> String {
        let mut names = Vec::new();
        for place in &self.places {
            names.extend(offsets.iter().filter(|it| **it == place.offset).map(|_| place.name));
        }
        names.join(" ")
    }
}

async fn check_case(
    client: &Client,
    topic: &str,
    is_full: bool,
    (action, delivered, waiting): (Action, &str, &str),
) -> Result<()> {
    let fillers = if is_full { PARTITION_QUEUE_ENTRIES_MAX } else { FILLERS };
    let mut scene = Box::pin(Scene::new(client, topic, fillers)).await?;
    let acks = if is_full { scene.fill().await? } else { Vec::new() };
    until("a record in each place", WAIT / 5, || scene.check_places()).await?;

    // The second call stands for a retry after a lost response.
    scene.apply(action).await?;
    scene.apply(action).await?;

    scene.settle(&acks).await?;
    let (delivered_offsets, waiting_offsets) = scene.drain().await?;
    // A reset ends the pause of an entry, but not that of a postponed record.
    let (delivered, waiting) = if is_full && matches!(action, Action::Reset(Start::Earliest)) {
        ("acked ready blocked parked ahead", "locked paused delayed")
    } else {
        (delivered, waiting)
    };
    ensure!(scene.names(&delivered_offsets) == delivered);
    ensure!(scene.names(&waiting_offsets) == waiting);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it fills and drains 18 queues"]
async fn each_verb_acts_on_a_record_in_each_place_also_in_a_full_queue() -> Result<()> {
    let cluster = Cluster::start_with(ClusterOptions { nodes: 3, ..<_>::default() }).await?;
    let client = cluster.client().await?;
    for is_full in [false, true] {
        for (index, case) in CASES.into_iter().enumerate() {
            let topic = format!("case-{index}-{is_full}");
            let context = || format!("{case:?}, full: {is_full}");
            let checking = Box::pin(check_case(&client, &topic, is_full, case));
            timeout(WAIT, checking).await.with_context(context)?.with_context(context)?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_repeated_purge_keeps_the_records_that_were_published_after_its_preview() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let client = cluster.client().await?;
    let queues = client.queues();
    let topic = cluster.topic();
    client.admin().create_topic(NewTopic::new(topic).partitions(1)).await?;
    let queue = queues.declare(NewQueue::new(topic, QUEUE)).await?.queue;

    client.publish(NewRecord::new(topic, "old")).await?;
    let preview = queues.preview_purge(&queue, queue::Delayed::Drop).await?[0];
    ensure!(preview.dropped == 1, "{preview:?}");
    let mut newer_offsets = Vec::new();
    for _ in 0..2 {
        newer_offsets.extend(client.publish(NewRecord::new(topic, "new")).await?.offset);
        queues.purge_partition(&queue, preview).await?;
    }

    let mut receiver = queues.receiver([(topic, QUEUE)]);
    for offset in newer_offsets {
        let locked = receiver.receive(1, WAIT).await?.pop().context("no record is ready")?;
        ensure!(locked.record.offset == offset, "{locked:?}");
    }
    Ok(())
}

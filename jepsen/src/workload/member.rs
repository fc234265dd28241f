//! Consumer group members that join, read, and then leave or crash.
//!
//! Each member is a thread with its own runtime. A crash is simulated by dropping the runtime with
//! all its tasks, so the member sends no leave request and its heartbeats simply stop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use quipu_client::{Consumer, ConsumerState, Message, Rebalance, TopicPartition};
use quipu_runtime::Rng;
use tokio::sync::watch;

use super::kafka_member::KafkaMember;
use super::payload;
use super::place::{EVENTS, WorkloadPartition};
use super::refusal::{of_client, unclear};
use crate::cluster::Servers;
use crate::history::{
    Batch, Call, Event, Membership, Outcome, Owned, Partition, Polled, Recorder, Session, Starts,
};
use crate::patience::{Patience, SESSION_TIMEOUT, Seconds};

/// The name of the consumer group.
pub(super) const GROUP: &str = "crew";
/// A poll returns `POLL_RECORDS` records, or whatever is available after `POLL_WAIT`.
const POLL_RECORDS: usize = 200;
const POLL_WAIT: Duration = Duration::from_millis(250);
/// The lifetime of a member: the minimum and the maximum random addition.
const LIFE_MS: (u64, u64) = (6_000, 14_000);
/// The same on a slow cluster, where a join alone can outlast the usual lifetime.
const PATIENT_LIFE_MS: (u64, u64) = (60_000, 140_000);
/// Timeout for a leaving member to commit.
pub(super) const SHUTDOWN_TIMEOUT: Seconds = Seconds { usual: 5, patient: 30 };
/// The size of the range of grant numbers that is reserved for each group epoch. A grant is one
/// assignment of partitions to a member. The client reports assignments without their epoch, so
/// each grant gets a distinct number within the range of the last known epoch.
const GRANTS_PER_EPOCH: u64 = 1_000_000;

/// Converts a group epoch to the history's numbering, which reserves a range of grant numbers per
/// epoch.
pub(super) const fn epoch(of_group: u64) -> u64 {
    of_group.saturating_mul(GRANTS_PER_EPOCH).saturating_add(GRANTS_PER_EPOCH - 1)
}

/// How a member talks to the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Native,
    Kafka,
}

/// The state that all members of a run share.
#[derive(Clone, Debug)]
pub(super) struct MemberEnv {
    pub(super) servers: Servers,
    pub(super) recorder: Recorder,
    pub(super) stop: watch::Receiver<bool>,
    /// Counts grants.
    pub(super) grants: Arc<AtomicU64>,
    /// How Kafka members connect.
    pub(super) kafka_servers: Servers,
    /// Counts the acknowledged commits of Kafka members.
    pub(super) kafka_commits: Arc<AtomicU64>,
}

impl MemberEnv {
    /// Starts a thread that runs one member after another until it is stopped.
    pub(super) fn spawn_member_slot(
        &self,
        protocol: Protocol,
        seed: u64,
    ) -> std::io::Result<JoinHandle<Result<()>>> {
        let env = self.clone();
        let name = format!("member-{seed}");
        std::thread::Builder::new().name(name).spawn(move || env.work(protocol, Rng::seeded(seed)))
    }

    fn work(&self, protocol: Protocol, mut rng: Rng) -> Result<()> {
        let (least, more) = match self.servers.patience {
            Patience::Usual => LIFE_MS,
            Patience::Patient => PATIENT_LIFE_MS,
        };
        while !*self.stop.borrow() {
            let life = Duration::from_millis(least + rng.below(more));
            let dies = rng.below(2) == 0;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let end = self.end_of(life);
            match protocol {
                Protocol::Native => runtime.block_on(self.live(end, dies)),
                Protocol::Kafka => runtime.block_on(KafkaMember::new(self).live(end, dies)),
            }
            runtime.shutdown_background();
        }
        Ok(())
    }

    async fn end_of(&self, life: Duration) {
        let mut stop = self.stop.clone();
        tokio::select! {
            () = tokio::time::sleep(life) => {}
            _ = stop.changed() => {}
        }
    }

    async fn live(&self, end: impl Future<Output = ()>, dies: bool) {
        let member = Member::new("m", self);
        tokio::pin!(end);
        let consumer = tokio::select! {
            () = &mut end => None,
            consumer = member.join(&self.servers) => consumer,
        };
        let Some(mut consumer) = consumer else { return };
        tokio::select! {
            () = &mut end => {}
            () = member.read(&mut consumer) => {}
        }
        if !dies {
            member.leave(consumer, self.servers.patience).await;
        }
    }
}

/// One member, from its join to its exit. Clones represent the same member.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) session: Session,
    name: String,
    grants: Arc<AtomicU64>,
    /// The last epoch received (`known_epoch`) and the epoch of the last grant (`granted`).
    pub(super) known_epoch: Arc<AtomicU64>,
    granted: Arc<AtomicU64>,
}

impl Member {
    pub(super) fn new(prefix: &str, env: &MemberEnv) -> Self {
        let session = env.recorder.session(None);
        let name = format!("{prefix}{}", session.process());
        let grants = env.grants.clone();
        Self { session, name, grants, known_epoch: Arc::default(), granted: Arc::default() }
    }

    /// The member's identity, with the epoch of its last grant.
    pub(super) fn by(&self) -> Membership {
        let epoch = self.granted.load(Ordering::Relaxed);
        Membership { group: GROUP.to_owned(), member: self.name.clone(), epoch }
    }

    async fn join(&self, servers: &Servers) -> Option<Consumer> {
        let client = servers.connect().await.ok()?;
        let told = self.clone();
        let builder = client
            .subscribe([EVENTS.name])
            .group(GROUP)
            .session_timeout(SESSION_TIMEOUT.with(servers.patience))
            .commit_interval(Duration::from_millis(500))
            .on_rebalance(move |change| told.told(change));
        let (by, starts) = (self.by(), Starts::Earliest);
        let id = self.session.invoke(Call::Join { by, instance: None, starts });
        match builder.join().await {
            Ok(consumer) => {
                let mut state = consumer.state();
                let settled = state.wait_for(|it| matches!(it, ConsumerState::Stable { .. })).await;
                if let Ok(settled) = settled
                    && let ConsumerState::Stable { epoch: known_epoch } = &*settled
                {
                    self.known_epoch.store(*known_epoch, Ordering::Relaxed);
                    self.session.ok(id, Outcome::Joined { epoch: epoch(*known_epoch) });
                }
                Some(consumer)
            }
            Err(error) => {
                self.session.failed(id, of_client(&error));
                None
            }
        }
    }

    /// Records a rebalance. Called from the consumer's own task.
    pub(super) fn told(&self, change: Rebalance) {
        let event = match change {
            Rebalance::Assigned(partitions) => {
                let number = self.grants.fetch_add(1, Ordering::Relaxed) % GRANTS_PER_EPOCH;
                let known_epoch = self.known_epoch.load(Ordering::Relaxed);
                let grant = known_epoch.saturating_mul(GRANTS_PER_EPOCH).saturating_add(number);
                self.granted.store(grant, Ordering::Relaxed);
                Event::Assigned(self.owned(&partitions))
            }
            Rebalance::Revoked(partitions) => Event::Revoked(self.owned(&partitions)),
            Rebalance::Lost(partitions) => Event::Lost(self.owned(&partitions)),
        };
        self.session.observe(event);
    }

    fn owned(&self, partitions: &[TopicPartition]) -> Owned {
        let name = |it: &TopicPartition| WorkloadPartition::new(&it.topic, it.partition).name();
        Owned { by: self.by(), partitions: partitions.iter().map(name).collect() }
    }

    /// Reads and acknowledges until the consumer is closed.
    async fn read(&self, consumer: &mut Consumer) {
        let state = consumer.state();
        loop {
            match &*state.borrow() {
                ConsumerState::Stable { epoch } => {
                    self.known_epoch.store(*epoch, Ordering::Relaxed)
                }
                ConsumerState::Closed => return,
                _ => {}
            }
            let id = self.session.invoke(Call::Poll { by: Some(self.by()), reads: Vec::new() });
            match consumer.next_batch(POLL_RECORDS, POLL_WAIT).await {
                Ok(batch) => {
                    let partitions = polled(&batch);
                    self.session.ok(id, Outcome::Polled { partitions });
                    self.ack(&batch).await;
                }
                Err(error) => self.session.failed(id, of_client(&error)),
            }
        }
    }

    /// Acknowledges a whole batch, so that the committed offset is the one after its last record.
    async fn ack(&self, batch: &[Message]) {
        let mut last: BTreeMap<(&str, u32), &Message> = BTreeMap::new();
        for message in batch {
            let before = last.insert((&message.topic, message.partition), message);
            if let Some(before) = before {
                before.ack_later();
            }
        }
        let acks = last.into_values().map(|message| async move {
            let (partition, offset) = (name_of(message), message.offset);
            let id = self.session.invoke(Call::Ack { by: self.by(), partition, offset });
            match message.ack().await {
                Ok(()) => self.session.ok(id, Outcome::Done {}),
                // A commit may have been in flight when the partition was taken away.
                Err(_gone) => self.session.failed(id, unclear("NOT_COMMITTED")),
            }
        });
        futures::future::join_all(acks).await;
    }

    async fn leave(&self, consumer: Consumer, patience: Patience) {
        let id = self.session.invoke(Call::Leave { by: self.by() });
        match consumer.shutdown(SHUTDOWN_TIMEOUT.with(patience)).await {
            Ok(()) => self.session.ok(id, Outcome::Done {}),
            Err(error) => self.session.failed(id, of_client(&error)),
        }
    }
}

fn name_of(message: &Message) -> Partition {
    WorkloadPartition::new(&message.topic, message.partition).name()
}

/// Groups the result of a poll by partition. A gap in the offsets starts a new batch.
fn polled(messages: &[Message]) -> Vec<Polled> {
    let mut found: BTreeMap<(&str, u32), Vec<Batch>> = BTreeMap::new();
    for message in messages {
        let at = message.timestamp.get();
        let value = payload::read(&message.key, &message.value, &message.headers, at);
        let batches = found.entry((&message.topic, message.partition)).or_default();
        let follows = |batch: &&mut Batch| {
            let count = u64::try_from(batch.values.len()).unwrap_or(u64::MAX);
            batch.offset + count == message.offset
        };
        match batches.last_mut().filter(follows) {
            Some(batch) => batch.values.push(value),
            None => {
                let (offset, values) = (message.offset, vec![value]);
                batches.push(Batch { offset, producer: None, values });
            }
        }
    }
    let of_partition = |((topic, index), batches): ((&str, u32), _)| Polled {
        partition: WorkloadPartition::new(topic, index).name(),
        log_start: None,
        high_watermark: None,
        batches,
    };
    found.into_iter().map(of_partition).collect()
}

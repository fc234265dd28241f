//! A transactional producer, and the fault that delays its requests into its next transaction.

use anyhow::{Context, Result, ensure};
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_kafka_wire::{ApiKey, KafkaError};
use quipu_runtime::Rng;
use quipu_testkit::{TransactionRequest, TransactionalProducer};
use tokio::time::{sleep, timeout};

use super::{COPIERS, COPIES, GROUP, ORIGINALS, PACE, note};
use crate::history::{Note, Session, TransactionStep as Step};
use crate::kafka::{ATTEMPT_WAIT, Kafka, Place, Route, accepted};
use crate::patience::{Patience, Seconds};

/// The timeout of a transaction. The longer faults exceed the usual one.
const TIMEOUT: Seconds = Seconds { usual: 6, patient: 240 };
/// The size of the range of transaction numbers of one copier.
const NUMBERS: u64 = 1_000_000;
/// The most requests in a transaction: two for each of three batches and the position, and the end.
const REQUESTS: u64 = 9;
/// One in this many of the requests that change a transaction's contents or result is held.
const HELD: u64 = 12;

/// A request that has not yet been sent on a connection that its client has abandoned.
struct Held {
    /// The transaction that it belongs to.
    number: u64,
    /// How many requests of later transactions precede it.
    after: u64,
    delivery: BoxFuture<'static, Result<KafkaError>>,
}

pub(super) struct Copier {
    index: u32,
    kafka: Kafka,
    coordinator: Route,
    producer: TransactionalProducer,
    /// The number of the current transaction.
    number: u64,
    held: Option<Held>,
    session: Session,
    rng: Rng,
}

impl Copier {
    pub(super) fn new(index: u32, kafka: Kafka, session: Session) -> Self {
        let id = format!("copier-{index}");
        let (producer, rng) = (TransactionalProducer::new(&id, -1, -1), Rng::from_entropy());
        let (coordinator, number) = (Route::Coordinator(id), u64::from(index + 1) * NUMBERS);
        Self { index, kafka, coordinator, producer, number, held: None, session, rng }
    }

    /// Runs transactions, and raises the epoch after each failure, as real clients do. Otherwise a
    /// batch that it has abandoned could join its next transaction.
    pub(super) async fn run(mut self) -> ! {
        loop {
            let Err(error) = self.run_epoch().await;
            note(&self.session, Note::Said { text: format!("{error:#}") });
            sleep(PACE).await;
        }
    }

    async fn run_epoch(&mut self) -> Result<!> {
        self.init(true).await?;
        loop {
            self.copy().await?;
            sleep(PACE).await;
        }
    }

    /// Gets a new epoch, as the same instance or as a new one. Returns the previous producer. After a
    /// failure, the next attempt is that of a new instance.
    pub(super) async fn init(&mut self, is_same: bool) -> Result<TransactionalProducer> {
        let new = TransactionalProducer::new(&self.producer.id, -1, -1);
        let old = std::mem::replace(&mut self.producer, new);
        let timeout_ms = i32::try_from(TIMEOUT.with(self.kafka.patience).as_millis())?;
        let request = if is_same { &old } else { &self.producer }.reinit(timeout_ms);
        let (id, epoch) = self.kafka.init(&self.coordinator, &request).await?;
        self.producer = TransactionalProducer::new(&old.id, id, epoch);
        Ok(old)
    }

    /// One transaction. It writes a copy for each record that it reads at the group's position, and
    /// some originals for later transactions to copy.
    async fn copy(&mut self) -> Result<()> {
        let source = Place::new(ORIGINALS.0, self.index + COPIERS * self.below(2));
        let Some(from) = self.kafka.position(GROUP, source).await? else { return Ok(()) };
        note(&self.session, Note::Position { partition: source.name(), offset: from });
        let read = self.kafka.read(source, from).await?;
        let (copies, next) = (read.records.len() as u64, read.next);
        let batches = [COPIES, ORIGINALS, ORIGINALS].map(|(topic, partitions)| {
            let count = if topic == COPIES.0 { copies } else { 1 + self.rng.below(2) };
            (Place::new(topic, self.below(partitions)), count)
        });
        self.number += 1;
        let records = batches.iter().map(|(_, count)| count).sum();
        self.step(Step::Began { records, source: source.name(), from, next });
        note(&self.session, Note::Read { by: Some(self.number), read });

        self.write(batches).await.inspect_err(|_| self.step(Step::Aborted))?;
        // Only a read after the writes can close a cycle between transactions.
        if let Ok(read) = self.kafka.follow(batches[1].0, false).await {
            note(&self.session, Note::Read { by: Some(self.number), read });
        }
        // Real clients keep their epoch if they abort because positions could not be staged.
        if let Err(error) = self.stage(source, next).await {
            note(&self.session, Note::Said { text: format!("{error:#}") });
            return self.abort().await;
        }
        if self.always_commits() {
            return self.commit().await;
        }
        match self.below(20) {
            0 => self.commit_as_zombie().await,
            1..5 => self.abort().await,
            _ => self.commit().await,
        }
    }

    async fn write(&mut self, batches: [(Place, u64); 3]) -> Result<()> {
        let mut first = 0;
        for (place, count) in batches.into_iter().filter(|(_, count)| *count > 0) {
            let add = self.producer.add_partitions(&[(place.topic, place.index)]);
            self.require(self.coordinator.clone(), add).await?;
            let value = |index| format!("{} {index}", self.number);
            let values: Vec<String> = (first..first + count).map(value).collect();
            let values: Vec<&str> = values.iter().map(String::as_str).collect();
            let batch = self.producer.produce(place.topic, place.index, &values);
            self.require(Route::Leader(place), batch).await?;
            first += count;
        }
        Ok(())
    }

    async fn stage(&mut self, source: Place, next: u64) -> Result<()> {
        self.require(self.coordinator.clone(), self.producer.add_group(GROUP)).await?;
        let stage = self.producer.stage(GROUP, &[(source.topic, source.index, next.try_into()?)]);
        self.require(Route::Coordinator(GROUP.to_owned()), stage).await
    }

    async fn abort(&mut self) -> Result<()> {
        self.step(Step::Aborted);
        self.require(self.coordinator.clone(), self.producer.end(false)).await
    }

    async fn commit(&mut self) -> Result<()> {
        self.step(Step::Committing);
        let code = self.send(self.coordinator.clone(), self.producer.end(true)).await?;
        // Other errors leave the result unknown, because an earlier attempt may have succeeded.
        match code {
            KafkaError::None => self.step(Step::Committed),
            KafkaError::InvalidTxnState => self.step(Step::Aborted),
            _ => {}
        }
        accepted((code, ())).context("EndTxn")
    }

    /// Lets a new instance take the transactional id, and then commits as the old instance.
    async fn commit_as_zombie(&mut self) -> Result<()> {
        let zombie = self.init(false).await.inspect_err(|_| self.step(Step::Aborted))?;
        self.step(Step::Fenced);
        self.step(Step::Committing);
        if self.kafka.transact(&self.coordinator, &zombie.end(true)).await? == KafkaError::None {
            self.step(Step::Committed);
        }
        Ok(())
    }

    async fn require<R>(&mut self, route: Route, request: R) -> Result<()>
    where
        R: TransactionRequest<Response: Send> + Clone + Send + Sync + 'static,
    {
        accepted((self.send(route, request).await?, ())).context(R::API.name())
    }

    /// Sends a request, or holds it as a stalled connection would. The client then either retries on
    /// a new connection or fails, as after a timeout.
    async fn send<R>(&mut self, route: Route, request: R) -> Result<KafkaError>
    where
        R: TransactionRequest<Response: Send> + Clone + Send + Sync + 'static,
    {
        self.deliver(R::API == ApiKey::EndTxn).await;
        if matches!(R::API, ApiKey::Produce | ApiKey::TxnOffsetCommit | ApiKey::EndTxn)
            && !self.always_commits()
            && self.held.is_none()
            && self.rng.below(HELD) == 0
            && let Some(mut connection) = self.kafka.abandon(&route)
        {
            let late = request.clone();
            let delivery = async move { connection.attempt(&late).await }.boxed();
            let after = self.rng.below(REQUESTS);
            self.held = Some(Held { number: self.number, after, delivery });
            ensure!(self.rng.below(2) == 0, "a held {} is not retried", R::API.name());
        }
        self.kafka.transact(&route, &request).await
    }

    /// Sends the held request of an earlier transaction if it is due, at the latest before the last
    /// request of this one.
    async fn deliver(&mut self, is_last: bool) {
        let Some(held) = self.held.as_mut().filter(|it| it.number < self.number) else { return };
        if held.after > 0 && !is_last {
            held.after -= 1;
            return;
        }
        let response = timeout(ATTEMPT_WAIT.with(self.kafka.patience), &mut held.delivery).await;
        self.held = None;
        if let Ok(Ok(code)) = response {
            self.step(Step::LateRequest { response: format!("{code:?}") });
        }
    }

    /// A slow cluster has time for few transactions, and all of them could abort at random. Half of
    /// the copiers therefore neither abort nor hold requests there.
    fn always_commits(&self) -> bool {
        self.kafka.patience == Patience::Patient && self.index.is_multiple_of(2)
    }

    fn below(&mut self, bound: u32) -> u32 {
        u32::try_from(self.rng.below(bound.into())).expect("it is below a u32")
    }

    fn step(&self, step: Step) {
        note(&self.session, Note::Transaction { number: self.number, step });
    }
}

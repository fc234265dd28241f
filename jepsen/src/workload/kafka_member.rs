//! A member of the group that uses the Kafka port and its consumer protocol (KIP-848).
//!
//! It records the same lines as a native member, so the same checks apply. It sends no heartbeat
//! while it retries a fetch, so it sometimes commits after its session has expired.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Rebalance, TopicPartition};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use quipu_testkit::GroupMember;
use tokio::time::{Instant, sleep, timeout};

use super::member::{GROUP, Member, MemberEnv, SHUTDOWN_TIMEOUT, epoch};
use super::place::{EVENTS, WorkloadPartition};
use super::raw_client::batches;
use super::refusal::unclear;
use crate::history::{Call, KAFKA_MEMBER, Outcome, Polled, Starts};
use crate::kafka::{Kafka, Place, Route, accepted};
use crate::patience::SESSION_TIMEOUT;

/// The pause before each round: a heartbeat, then a fetch and a commit for one partition.
const PACE: Duration = Duration::from_millis(200);
const FETCH_BYTES: i32 = 64 << 10;

/// One member, from its join to its exit.
#[derive(Debug)]
pub(super) struct KafkaMember {
    recorded: Member,
    state: GroupMember,
    kafka: Kafka,
    /// The partitions that it owns. The first is read next.
    cursors: VecDeque<Cursor>,
    /// Whether the next heartbeat reports the whole state.
    has_news: bool,
    /// When the last accepted heartbeat was first sent.
    renewed: Instant,
    commits: Arc<AtomicU64>,
}

#[derive(Clone, Copy, Debug)]
struct Cursor {
    index: u32,
    /// `None` until the group's position has been read.
    next: Option<u64>,
}

impl KafkaMember {
    pub(super) fn new(env: &MemberEnv) -> Self {
        let recorded = Member::new(KAFKA_MEMBER, env);
        Self {
            state: GroupMember::new(GROUP, &recorded.by().member, &[EVENTS.name]),
            recorded,
            kafka: Kafka::new(&env.kafka_servers),
            cursors: VecDeque::new(),
            has_news: true,
            renewed: Instant::now(),
            commits: env.kafka_commits.clone(),
        }
    }

    /// Takes part in the group until `end`. It leaves earlier if it cannot continue safely.
    pub(super) async fn live(mut self, end: impl Future<Output = ()>, dies: bool) {
        let gave_up = tokio::select! {
            () = end => false,
            _ = self.take_part() => true,
        };
        if gave_up {
            self.tell(Rebalance::Lost, &self.owned());
        }
        if gave_up || !dies {
            self.leave().await;
        }
    }

    async fn take_part(&mut self) -> Result<!> {
        sleep(PACE).await;
        self.join().await?;
        loop {
            self.reconcile();
            self.consume().await?;
            sleep(PACE).await;
            self.renew().await?;
        }
    }

    async fn join(&mut self) -> Result<()> {
        let call = Call::Join { by: self.recorded.by(), instance: None, starts: Starts::Earliest };
        let id = self.recorded.session.invoke(call);
        let joined = self.renew().await;
        let group_epoch = self.record_failure(id, joined)?;
        self.recorded.session.ok(id, Outcome::Joined { epoch: epoch(group_epoch) });

        ensure!(!self.kafka.has_stray_copy, "a late join would fence the member");
        Ok(())
    }

    /// Sends a heartbeat, and returns the epoch.
    async fn renew(&mut self) -> Result<u64> {
        let sent = Instant::now();
        let request = if self.has_news { self.state.full() } else { self.state.brief() };
        let mut response = self.heartbeat(&request).await?;
        if response.error_code == KafkaError::NotCoordinator {
            let full = self.state.full();
            response = self.heartbeat(&full).await?;
        }
        let is_in_time = self.renewed.elapsed() < SESSION_TIMEOUT.with(self.kafka.patience);
        ensure!(is_in_time, "the session may have expired since the response was sent");
        self.renewed = sent;

        self.state.apply(&response);
        // The protocol requires a full heartbeat after an error.
        self.has_news = self.kafka.has_retried || self.state.assigned != self.state.owned;
        let group_epoch = u64::try_from(self.state.epoch)?;
        self.recorded.known_epoch.store(group_epoch, Ordering::Relaxed);
        Ok(group_epoch)
    }

    async fn heartbeat(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Result<ConsumerGroupHeartbeatResponse> {
        // The coordinator asks for the list with this code, so a brief request is not repeated.
        let is_brief = request.member_epoch > 0 && request.topic_partitions.is_none();
        let with_code = |it: ConsumerGroupHeartbeatResponse| {
            let needs_list = is_brief && it.error_code == KafkaError::NotCoordinator;
            Some((if needs_list { KafkaError::None } else { it.error_code }, it))
        };
        accepted(self.kafka.call(&coordinator(), 1, request, with_code).await?)
    }

    /// Releases and takes partitions, so that it owns its assignment.
    fn reconcile(&mut self) {
        let assigned = Vec::from_iter(self.state.indexes().into_iter().map(i32::cast_unsigned));
        let owned = self.owned();
        let released = Vec::from_iter(owned.iter().copied().filter(|it| !assigned.contains(it)));
        let taken = Vec::from_iter(assigned.iter().copied().filter(|it| !owned.contains(it)));
        self.tell(Rebalance::Revoked, &released);
        self.tell(Rebalance::Assigned, &taken);

        self.cursors.retain(|cursor| assigned.contains(&cursor.index));
        self.cursors.extend(taken.into_iter().map(|index| Cursor { index, next: None }));
        self.state.owned.clone_from(&self.state.assigned);
    }

    fn owned(&self) -> Vec<u32> {
        self.cursors.iter().map(|cursor| cursor.index).collect()
    }

    fn tell(&self, change: fn(Vec<TopicPartition>) -> Rebalance, indexes: &[u32]) {
        if !indexes.is_empty() {
            let partitions = indexes.iter().map(|&index| TopicPartition::new(EVENTS.name, index));
            self.recorded.told(change(partitions.collect()));
        }
    }

    /// Reads the partition whose turn it is, and commits what it has read.
    async fn consume(&mut self) -> Result<()> {
        let Some(&Cursor { index, next }) = self.cursors.front() else { return Ok(()) };
        let place = Place::new(EVENTS.name, index);
        let from = match next {
            Some(next) => next,
            None => self.kafka.position(GROUP, place).await?.context("a position is staged")?,
        };

        let next = self.poll(place, from).await?;
        if next > from {
            self.commit(place, next).await?;
        }
        self.cursors[0].next = Some(next);
        self.cursors.rotate_left(1);
        Ok(())
    }

    /// Fetches once, and returns the offset at which to continue.
    async fn poll(&mut self, place: Place, from: u64) -> Result<u64> {
        let call = Call::Poll { by: Some(self.recorded.by()), reads: Vec::new() };
        let id = self.recorded.session.invoke(call);
        let fetched = self.kafka.fetch(place, from, FETCH_BYTES).await;
        let bytes = self.record_failure(id, fetched)?;

        let partition = WorkloadPartition::new(place.topic, place.index.cast_unsigned());
        let batches = batches(bytes, &partition, from);
        let next = batches.last().map_or(from, |last| last.offset + last.values.len() as u64);
        let polled =
            Polled { partition: place.name(), log_start: None, high_watermark: None, batches };
        self.recorded.session.ok(id, Outcome::Polled { partitions: vec![polled] });
        Ok(next)
    }

    async fn commit(&mut self, place: Place, next: u64) -> Result<()> {
        let request = self.state.commit(&[(place.topic, place.index, next.cast_signed())]);
        let call = Call::Ack { by: self.recorded.by(), partition: place.name(), offset: next - 1 };
        let id = self.recorded.session.invoke(call);
        let code = self.kafka.transact(&coordinator(), &request).await;
        self.record_failure(id, code.and_then(|code| accepted((code, ()))))?;
        self.recorded.session.ok(id, Outcome::Done {});
        self.commits.fetch_add(1, Ordering::Relaxed);

        // Kafka's protocol does not order the commits of one member across connections.
        ensure!(!self.kafka.has_stray_copy, "a late commit would overwrite the member's next one");
        Ok(())
    }

    async fn leave(&mut self) {
        let id = self.recorded.session.invoke(Call::Leave { by: self.recorded.by() });
        let request = self.state.leave();
        let wait = SHUTDOWN_TIMEOUT.with(self.kafka.patience);
        let left = timeout(wait, self.heartbeat(&request)).await;
        if self.record_failure(id, left.unwrap_or_else(|late| Err(late.into()))).is_ok() {
            self.recorded.session.ok(id, Outcome::Done {});
        }
    }

    /// Every failure is indeterminate, because an earlier attempt may have taken effect.
    fn record_failure<T>(&self, id: u64, result: Result<T>) -> Result<T> {
        result.inspect_err(|error| self.recorded.session.failed(id, unclear(&format!("{error:#}"))))
    }
}

fn coordinator() -> Route {
    Route::Coordinator(GROUP.to_owned())
}

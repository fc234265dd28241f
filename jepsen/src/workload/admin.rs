//! Queries partition offsets and the consumer group, and occasionally deletes records.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use quipu_client::{Client, TopicPartition};
use quipu_runtime::Rng;
use tokio::sync::watch;

use super::member::{GROUP, epoch};
use super::place::{EVENTS, TRIMMED, WorkloadPartition};
use super::raw_client::RawClient;
use super::refusal::of_client;
use crate::history::{Call, Event, Failure, Outcome, Session, TrimCause, Trimmed};

/// Minimum interval between two requests.
const PACE: Duration = Duration::from_millis(200);
/// Minimum number of records that a deletion leaves.
const KEPT: u64 = 100;

/// The client that sends administrative queries and deletions.
#[derive(Debug)]
pub(super) struct Admin {
    pub(super) session: Session,
    pub(super) rng: Rng,
    pub(super) raw: RawClient,
    pub(super) client: Client,
    /// The log starts of partitions with time-based retention.
    pub(super) starts: BTreeMap<WorkloadPartition, u64>,
}

impl Admin {
    /// Runs until it is stopped.
    pub(super) async fn run(mut self, mut stop: watch::Receiver<bool>) -> Result<()> {
        let mut pace = tokio::time::interval(PACE);
        loop {
            tokio::select! {
                biased;
                _ = stop.changed() => return Ok(()),
                _ = pace.tick() => {}
            }
            match self.rng.below(9) {
                0..4 => {
                    let place = self.pick(&WorkloadPartition::all());
                    self.offsets(&place).await;
                }
                4 | 5 => self.committed().await,
                6 => self.describe().await,
                7 => self.cluster().await,
                _ => self.delete().await,
            }
        }
    }

    fn pick(&mut self, places: &[WorkloadPartition]) -> WorkloadPartition {
        let count = u64::try_from(places.len()).unwrap_or(1);
        let place = usize::try_from(self.rng.below(count)).unwrap_or_default();
        places[place].clone()
    }

    /// Returns the log start and end of a partition, if its leader responds.
    async fn offsets(&mut self, place: &WorkloadPartition) -> Option<(u64, u64)> {
        if self.raw.leader(place).is_none() {
            self.raw.refresh_leaders().await.ok()?;
        }
        let node = self.raw.leader(place)?;
        let found = offsets(&self.session, &self.raw, node, place).await;
        if found.is_err() {
            // Ignore a failed metadata refresh. A later one will succeed.
            let _refreshed = self.raw.refresh_leaders().await;
        }
        let (log_start, end) = found.ok()?;
        let known = self.starts.insert(place.clone(), log_start);
        if place.is_aging() && known.is_some_and(|known| known < log_start) {
            let trimmed = Trimmed {
                partition: place.name(),
                log_start,
                cause: TrimCause::Time,
                bytes_left: None,
                active_segment: None,
            };
            self.session.observe(Event::Trimmed(trimmed));
        }
        Some((log_start, end))
    }

    /// Queries a random node for its cluster id.
    async fn cluster(&mut self) {
        let Some(node) = self.raw.node(self.rng.next_u64()) else { return };
        if let Some(id) = self.raw.cluster(node).await {
            self.session.at(node).observe(Event::Cluster { id });
        }
    }

    async fn committed(&self) {
        let places: Vec<WorkloadPartition> = WorkloadPartition::all_of(EVENTS).collect();
        let partitions = places.iter().map(WorkloadPartition::name).collect();
        let call = Call::FetchCommitted { group: GROUP.to_owned(), partitions };
        let id = self.session.invoke(call);
        match self.client.admin().fetch_offsets(GROUP).await {
            Ok(stored) => {
                let offset = |place: &WorkloadPartition| {
                    let name = TopicPartition::new(place.topic.clone(), place.index);
                    (place.name(), stored.get(&name).map(|stored| stored.offset))
                };
                let offsets = places.iter().map(offset).collect();
                self.session.ok(id, Outcome::Positions { offsets });
            }
            Err(error) => self.session.failed(id, of_client(&error)),
        }
    }

    async fn describe(&self) {
        let id = self.session.invoke(Call::Describe { group: GROUP.to_owned() });
        match self.client.admin().describe_group(GROUP).await {
            Ok(group) => {
                let known = group.partitions.iter().filter(|it| !it.topic.is_empty());
                let owners = known
                    .map(|it| {
                        (WorkloadPartition::new(&it.topic, it.partition).name(), it.owner.clone())
                    })
                    .collect();
                let lag = group.partitions.iter().map(|it| it.lag).sum();
                let epoch = epoch(group.summary.epoch);
                self.session.ok(id, Outcome::Described { epoch, owners, lag });
            }
            Err(error) => self.session.failed(id, of_client(&error)),
        }
    }

    async fn delete(&mut self) {
        let places: Vec<WorkloadPartition> = WorkloadPartition::all_of(TRIMMED).collect();
        let place = self.pick(&places);
        let Some((log_start, end)) = self.offsets(&place).await else { return };
        let before = log_start + self.rng.below(end.saturating_sub(log_start + KEPT));
        let id = self.session.invoke(Call::DeleteRecords { partition: place.name(), before });
        match self.client.admin().delete_records(&place.topic, place.index, Some(before)).await {
            Ok(log_start) => self.session.ok(id, Outcome::Deleted { log_start }),
            Err(error) => self.session.failed(id, of_client(&error)),
        }
    }
}

/// Requests the log start and end of a partition and records the call.
pub(super) async fn offsets(
    session: &Session,
    raw: &RawClient,
    node: u64,
    place: &WorkloadPartition,
) -> Result<(u64, u64), Failure> {
    let session = session.at(node);
    let id = session.invoke(Call::ListOffsets { partition: place.name() });
    let found = raw.offsets(node, place).await;
    match &found {
        Ok((log_start, high_watermark)) => {
            let (log_start, high_watermark) = (*log_start, *high_watermark);
            session.ok(id, Outcome::Offsets { log_start, high_watermark });
        }
        Err(error) => session.failed(id, error.clone()),
    }
    found
}

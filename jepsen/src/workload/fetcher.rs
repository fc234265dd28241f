//! Reads all partitions repeatedly during the run, using plain fetches.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use quipu_runtime::Rng;
use tokio::sync::watch;

use super::place::WorkloadPartition;
use super::raw_client::RawClient;
use crate::history::{Call, Failure, Outcome, Polled, Session};

/// Minimum interval between two fetches.
const PACE: Duration = Duration::from_millis(25);
/// How long a node may wait for new records.
const WAIT_MS: u32 = 50;
/// One in this many fetches goes to a random node.
const RANDOM_NODE_ONE_IN: u64 = 48;
/// Number of records to rewind.
const REWIND_RECORDS: u64 = 300;

/// How far a fetcher occasionally moves back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rewind {
    /// By [`REWIND_RECORDS`].
    Short,
    /// To a random earlier offset.
    Anywhere,
    /// It stays at the end of the log, and skips the records that it cannot read immediately.
    Never,
}

impl Rewind {
    /// One in this many fetches rewinds.
    const fn one_in(self) -> u64 {
        match self {
            // Even on a slow machine, it must read released records during each outage.
            Self::Anywhere => 8,
            Self::Short | Self::Never => 96,
        }
    }
}

/// Reads all partitions.
#[derive(Debug)]
pub(super) struct Fetcher {
    pub(super) session: Session,
    pub(super) rng: Rng,
    pub(super) raw: RawClient,
    pub(super) rewind: Rewind,
}

impl Fetcher {
    /// Reads until it is stopped.
    pub(super) async fn run(mut self, mut stop: watch::Receiver<bool>) -> Result<()> {
        let mut positions: BTreeMap<WorkloadPartition, u64> =
            WorkloadPartition::all().into_iter().map(|place| (place, 0)).collect();
        let places = WorkloadPartition::all();
        let mut pace = tokio::time::interval(PACE);
        for place in places.iter().cycle() {
            tokio::select! {
                biased;
                _ = stop.changed() => break,
                _ = pace.tick() => {}
            }
            let position = positions.entry(place.clone()).or_default();
            if self.rng.below(self.rewind.one_in()) == 0 {
                *position = match self.rewind {
                    Rewind::Short => position.saturating_sub(REWIND_RECORDS),
                    Rewind::Anywhere => self.rng.below(*position + 1),
                    Rewind::Never => *position,
                };
            }
            self.fetch(place, position).await;
        }
        Ok(())
    }

    async fn fetch(&mut self, place: &WorkloadPartition, position: &mut u64) {
        let known = self.raw.leader(place).filter(|_| self.rng.below(RANDOM_NODE_ONE_IN) > 0);
        let random = self.rng.next_u64();
        let Some(node) = known.or_else(|| self.raw.node(random)) else { return };
        match fetch(&self.session, &self.raw, node, place, *position, WAIT_MS).await {
            Ok(Polled { high_watermark: Some(end), .. }) if self.rewind == Rewind::Never => {
                *position = end
            }
            Ok(polled) => *position = next_of(&polled, *position),
            Err(error) => {
                if let Some(start) = error.log_start.filter(|start| *position < *start) {
                    *position = start;
                }
                if self.rewind == Rewind::Never
                    && let Ok((_, end)) = self.raw.offsets(node, place).await
                {
                    *position = end;
                }
                // Ignore a failed metadata refresh. The next round tries again.
                let _refreshed = self.raw.refresh_leaders().await;
            }
        }
    }
}

/// Performs one fetch and records it in the history.
pub(super) async fn fetch(
    session: &Session,
    raw: &RawClient,
    node: u64,
    place: &WorkloadPartition,
    from: u64,
    wait_ms: u32,
) -> Result<Polled, Failure> {
    let session = session.at(node);
    let id = session.invoke(Call::Poll { by: None, reads: vec![(place.name(), from)] });
    let answer = raw.fetch(node, place, from, wait_ms).await;
    match &answer {
        Ok(polled) => session.ok(id, Outcome::Polled { partitions: vec![polled.clone()] }),
        Err(error) => session.failed(id, error.clone()),
    }
    answer
}

/// The offset at which to continue reading after a response.
pub(super) fn next_of(polled: &Polled, from: u64) -> u64 {
    let count = |values: usize| u64::try_from(values).unwrap_or(u64::MAX);
    polled.batches.last().map_or(from, |last| last.offset + count(last.values.len()))
}

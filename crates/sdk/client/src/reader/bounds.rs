//! Resolves the caller's start and end specifications to offsets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quipu_types::{Effect, NodeId, OffsetGaps, TimestampMs};
use tokio::time::Instant;

use crate::admin::offsets::{self, Lookup, LookupError, OffsetAt};
use crate::cluster_view::Topic;
use crate::error::TimeoutError;
use crate::position::{End, Start};
use crate::shared::Shared;
use crate::{Error, Result, backoff};

/// How long [`Search::resolve_available`] waits for the bounds of all partitions, before it is
/// satisfied with those of some.
const SLOW_LEADERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Allowed clock skew between clients and nodes.
const CLOCK_SKEW_MS: i64 = 60_000;

/// The offset range to read from a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) start: u64,
    /// End offset (exclusive).
    pub(crate) end: Option<u64>,
}

/// The start and end that the caller requested for one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestedRange {
    pub(crate) start: Start,
    pub(crate) end: End,
    /// The current time, used to resolve relative times.
    pub(crate) now: TimestampMs,
}

/// Offsets that the server reported for one partition. Fields that were not queried keep their
/// defaults.
#[derive(Clone, Debug, Default)]
struct PartitionOffsets {
    earliest: u64,
    latest: u64,
    /// First offset at or after the requested time.
    start_at_time: Option<u64>,
    end_at_time: Option<u64>,
    gaps: OffsetGaps,
}

/// Bounds by partition. An error here is permanent.
type BoundsByPartition = BTreeMap<u32, Result<Bounds>>;

/// Resolves the bounds of partitions of one topic. Each leader is queried independently, so a
/// partition without a leader or an unresponsive node delays no other partition.
pub(crate) struct Search {
    client: Arc<Shared>,
    topic: Arc<Topic>,
    /// Partitions that are not yet resolved.
    unresolved: BTreeMap<u32, RequestedRange>,
    steps: FuturesUnordered<BoxFuture<'static, Step>>,
    started_at: Instant,
    attempts: u32,
    last_error: Option<Error>,
}

enum Step {
    /// The pause before the next query for these partitions has ended.
    Retry { partitions: Vec<u32>, attempts: u32 },
    /// A query of one leader has ended.
    Response { results: BTreeMap<u32, Result<Bounds, LookupError>>, attempts: u32 },
}

impl Search {
    pub(crate) fn new(
        client: &Arc<Shared>,
        topic: &Arc<Topic>,
        requested: BTreeMap<u32, RequestedRange>,
    ) -> Self {
        let search = Self {
            client: Arc::clone(client),
            topic: Arc::clone(topic),
            unresolved: requested,
            steps: FuturesUnordered::new(),
            started_at: Instant::now(),
            attempts: 0,
            last_error: None,
        };
        search.start_queries(search.unresolved.keys().copied().collect(), 0);
        search
    }

    /// Returns the next resolved bounds, or `None` once all are resolved. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<BoundsByPartition> {
        while let Some(step) = self.steps.next().await {
            let (results, attempts) = match step {
                Step::Retry { partitions, attempts } => {
                    self.start_queries(partitions, attempts);
                    continue;
                }
                Step::Response { results, attempts } => (results, attempts),
            };
            self.attempts = self.attempts.max(attempts);

            let mut found = BoundsByPartition::new();
            let mut retry_partitions = Vec::new();
            for (index, result) in results {
                let result = match result {
                    Ok(bounds) => Ok(bounds),
                    Err(LookupError::Permanent(error)) => Err(error),
                    Err(LookupError::Transient(error)) => {
                        self.last_error = Some(error);
                        retry_partitions.push(index);
                        continue;
                    }
                };
                self.unresolved.remove(&index);
                found.insert(index, result);
            }

            if !retry_partitions.is_empty() {
                self.steps.push(Box::pin(async move {
                    tokio::time::sleep(backoff::pause(attempts, Duration::ZERO)).await;
                    Step::Retry { partitions: retry_partitions, attempts }
                }));
            }
            if !found.is_empty() {
                return Some(found);
            }
        }
        None
    }

    /// Returns the bounds that can be resolved promptly. If every partition has a responsive
    /// leader, the result covers all partitions.
    ///
    /// # Errors
    /// Fails if no partition is resolved within the client's request timeout.
    pub(crate) async fn resolve_available(&mut self) -> Result<BoundsByPartition> {
        self.collect(SLOW_LEADERS_TIMEOUT).await
    }

    /// Returns the unresolved partitions for a later lookup. A start at the latest offset becomes a
    /// start by time, so that records written from now on are read.
    pub(crate) fn into_unresolved(mut self) -> BTreeMap<u32, RequestedRange> {
        for range in self.unresolved.values_mut() {
            if range.start == Start::Latest {
                range.start = approximate_end_at(range.now);
            }
        }
        self.unresolved
    }

    /// Collects bounds until all are resolved, or until `timeout` has elapsed and at least one is
    /// resolved.
    async fn collect(&mut self, timeout: Duration) -> Result<BoundsByPartition> {
        let mut found = BoundsByPartition::new();
        while !self.unresolved.is_empty() {
            let request_timeout = self.client.settings.request_timeout;
            let timeout =
                if found.is_empty() { request_timeout } else { timeout.min(request_timeout) };
            match tokio::time::timeout_at(self.started_at + timeout, self.next()).await {
                Ok(more) => found.extend(more.into_iter().flatten()),
                Err(_) if found.is_empty() => return Err(self.timeout_error()),
                Err(_) => break,
            }
        }
        Ok(found)
    }

    fn timeout_error(&self) -> Error {
        let first_unresolved = self.unresolved.keys().next().copied().unwrap_or_default();
        Error::timeout(TimeoutError {
            action: format!("find offsets of {}/{first_unresolved}", self.topic.name),
            waited: self.started_at.elapsed(),
            attempts: self.attempts,
            effect: Effect::None,
            last: self.last_error.clone(),
        })
    }

    fn start_queries(&self, partitions: Vec<u32>, attempts: u32) {
        for (leader, partitions) in offsets::by_leader(&self.client, &self.topic, partitions) {
            let client = Arc::clone(&self.client);
            let topic = Arc::clone(&self.topic);
            let requested =
                partitions.into_iter().map(|index| (index, self.unresolved[&index])).collect();
            self.steps.push(Box::pin(async move {
                let results = query_bounds(&client, &topic, leader, requested).await;
                Step::Response { results, attempts: attempts + 1 }
            }));
        }
    }
}

/// A start position that approximates the end of a partition at the time `now`, for when that end
/// offset is not known. The position is one minute before `now`, to allow for clock skew: reading
/// some extra events is better than skipping any.
pub(crate) fn approximate_end_at(now: TimestampMs) -> Start {
    Start::Timestamp(TimestampMs::new(now.get().saturating_sub(CLOCK_SKEW_MS)))
}

/// Resolves the bounds of all the given partitions.
///
/// # Errors
/// The error of the first partition whose bounds cannot be resolved, or are not resolved within the
/// client's request timeout.
pub(crate) async fn find(
    client: &Arc<Shared>,
    topic: &Arc<Topic>,
    requested: BTreeMap<u32, RequestedRange>,
) -> Result<BTreeMap<u32, Bounds>> {
    let mut search = Search::new(client, topic, requested);
    let mut found = BTreeMap::new();
    for (index, bounds) in search.collect(client.settings.request_timeout).await? {
        found.insert(index, bounds?);
    }
    if search.unresolved.is_empty() { Ok(found) } else { Err(search.timeout_error()) }
}

/// Queries one leader for all offsets that the bounds of its partitions depend on.
async fn query_bounds(
    client: &Shared,
    topic: &Topic,
    leader: Option<NodeId>,
    requested: BTreeMap<u32, RequestedRange>,
) -> BTreeMap<u32, Result<Bounds, LookupError>> {
    let mut offsets_by_partition: BTreeMap<u32, Result<PartitionOffsets, LookupError>> =
        requested.keys().map(|index| (*index, Ok(PartitionOffsets::default()))).collect();

    for kind in OFFSET_QUERIES {
        let mut queries = Vec::new();
        for (index, range) in &requested {
            if offsets_by_partition[index].is_ok()
                && let Some(at) = range.query(kind)
            {
                queries.push((*index, at));
            }
        }
        if queries.is_empty() {
            continue;
        }
        for (index, result) in offsets::query_leader(client, topic, leader, &queries).await {
            let Some(Ok(offsets)) = offsets_by_partition.get_mut(&index) else { continue };
            match result {
                Ok(lookup) => offsets.set(kind, lookup),
                Err(error) => {
                    offsets_by_partition.insert(index, Err(error));
                }
            }
        }
    }

    let mut results = BTreeMap::new();
    for (index, result) in offsets_by_partition {
        let RequestedRange { start, end, .. } = requested[&index];
        let bounds = result.map(|offsets| Bounds {
            start: start_offset(start, &offsets),
            end: end_offset(end, &offsets),
        });
        results.insert(index, bounds);
    }
    results
}

/// A field of [`PartitionOffsets`].
#[derive(Clone, Copy, Debug)]
enum OffsetKind {
    Latest,
    Earliest,
    StartAtTime,
    EndAtTime,
}

/// The order in which a leader is queried. The latest offset must be first, so that records written
/// between the queries are read instead of skipped.
const OFFSET_QUERIES: [OffsetKind; 4] =
    [OffsetKind::Latest, OffsetKind::Earliest, OffsetKind::StartAtTime, OffsetKind::EndAtTime];

impl PartitionOffsets {
    fn set(&mut self, kind: OffsetKind, lookup: Lookup) {
        let offset = lookup.found.map(|found| found.offset);
        match kind {
            OffsetKind::Latest => {
                self.latest = offset.unwrap_or(0);
                self.gaps = lookup.gaps;
            }
            OffsetKind::Earliest => self.earliest = offset.unwrap_or(0),
            OffsetKind::StartAtTime => self.start_at_time = offset,
            OffsetKind::EndAtTime => self.end_at_time = offset,
        }
    }
}

impl RequestedRange {
    /// The query for this kind of offset, if the range depends on it.
    fn query(self, kind: OffsetKind) -> Option<OffsetAt> {
        match kind {
            OffsetKind::Latest if self.needs_latest() => Some(OffsetAt::Latest),
            OffsetKind::Earliest if self.needs_earliest() => Some(OffsetAt::Earliest),
            OffsetKind::Latest | OffsetKind::Earliest => None,
            OffsetKind::StartAtTime => self.start.timestamp(self.now).map(OffsetAt::Timestamp),
            OffsetKind::EndAtTime => self.end.timestamp(self.now).map(OffsetAt::Timestamp),
        }
    }

    fn needs_latest(self) -> bool {
        matches!(self.start, Start::Latest | Start::Last(_))
            || self.end == End::Latest
            || self.start.timestamp(self.now).is_some()
            || self.end.timestamp(self.now).is_some()
    }

    fn needs_earliest(self) -> bool {
        matches!(self.start, Start::Earliest | Start::Last(_))
    }
}

fn start_offset(start: Start, offsets: &PartitionOffsets) -> u64 {
    match start {
        Start::Earliest => offsets.earliest,
        Start::Latest => offsets.latest,
        Start::Offset(offset) => offset,
        Start::Last(count) => {
            offsets.gaps.start_of_last(count, offsets.latest).max(offsets.earliest)
        }
        Start::Timestamp(_) | Start::Ago(_) => offsets.start_at_time.unwrap_or(offsets.latest),
    }
}

fn end_offset(end: End, offsets: &PartitionOffsets) -> Option<u64> {
    match end {
        End::Never => None,
        End::Latest => Some(offsets.latest),
        End::Offset(offset) => Some(offset),
        End::Timestamp(_) | End::Ago(_) => Some(offsets.end_at_time.unwrap_or(offsets.latest)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const FACTS: PartitionOffsets = PartitionOffsets {
        earliest: 100,
        latest: 120,
        start_at_time: None,
        end_at_time: None,
        gaps: OffsetGaps::NONE,
    };

    #[test]
    fn starts_become_offsets() {
        let cases = [
            (Start::Earliest, 100),
            (Start::Latest, 120),
            (Start::Offset(7), 7),
            (Start::Last(5), 115),
            (Start::Last(50), 100),
            (Start::Ago(Duration::from_secs(1)), 120),
        ];
        for (start, expected) in cases {
            assert_eq!(start_offset(start, &FACTS), expected, "{start:?}");
        }
        let found = PartitionOffsets { start_at_time: Some(110), ..FACTS };
        assert_eq!(start_offset(Start::Timestamp(TimestampMs::new(9)), &found), 110);
    }

    #[test]
    fn ends_become_offsets() {
        let cases = [
            (End::Never, None),
            (End::Latest, Some(120)),
            (End::Offset(7), Some(7)),
            (End::Ago(Duration::from_secs(1)), Some(120)),
        ];
        for (end, expected) in cases {
            assert_eq!(end_offset(end, &FACTS), expected, "{end:?}");
        }
        let found = PartitionOffsets { end_at_time: Some(110), ..FACTS };
        assert_eq!(end_offset(End::Timestamp(TimestampMs::new(9)), &found), Some(110));
    }
}

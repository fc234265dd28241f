//! Resolves the caller's start and end specifications to offsets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quipu_types::{Effect, NodeId, TimestampMs};
use tokio::time::Instant;

use crate::admin::offsets::{self, OffsetAt, Refused};
use crate::cluster_view::Topic;
use crate::error::TimeoutError;
use crate::position::{End, Start};
use crate::shared::Shared;
use crate::{Error, Result, backoff};

/// How long resolved partitions wait for the remaining ones.
const OTHERS_WAIT: Duration = Duration::from_secs(1);
/// Allowed clock skew between clients and nodes.
const CLOCKS_DIFFER_MS: i64 = 60_000;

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
#[derive(Clone, Copy, Debug, Default)]
struct PartitionOffsets {
    earliest: u64,
    latest: u64,
    /// First offset at or after the requested time.
    start_at_time: Option<u64>,
    end_at_time: Option<u64>,
}

/// Bounds by partition. An error here is permanent.
type Found = BTreeMap<u32, Result<Bounds>>;

/// Resolves the bounds of partitions of one topic. Each leader is queried independently, so a
/// partition without a leader or an unresponsive node delays no other partition.
pub(crate) struct Search {
    client: Arc<Shared>,
    topic: Arc<Topic>,
    /// Partitions that are not yet resolved.
    open: BTreeMap<u32, RequestedRange>,
    steps: FuturesUnordered<BoxFuture<'static, Step>>,
    begun: Instant,
    attempts: u32,
    last_error: Option<Error>,
}

enum Step {
    /// Query these partitions. The number counts the previous attempts.
    Ask(Vec<u32>, u32),
    /// A leader's response, and the number of the attempt.
    Answered(BTreeMap<u32, Result<Bounds, Refused>>, u32),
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
            open: requested,
            steps: FuturesUnordered::new(),
            begun: Instant::now(),
            attempts: 0,
            last_error: None,
        };
        search.ask(search.open.keys().copied().collect(), 0);
        search
    }

    /// Returns the next resolved bounds, or `None` once all are resolved. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Found> {
        while let Some(step) = self.steps.next().await {
            let (answers, attempts) = match step {
                Step::Ask(partitions, attempts) => {
                    self.ask(partitions, attempts);
                    continue;
                }
                Step::Answered(answers, attempts) => (answers, attempts),
            };
            self.attempts = self.attempts.max(attempts);

            let mut found = Found::new();
            let mut again = Vec::new();
            for (index, answer) in answers {
                let answer = match answer {
                    Ok(bounds) => Ok(bounds),
                    Err(Refused::Permanent(error)) => Err(error),
                    Err(Refused::Transient(error)) => {
                        self.last_error = Some(error);
                        again.push(index);
                        continue;
                    }
                };
                self.open.remove(&index);
                found.insert(index, answer);
            }

            if !again.is_empty() {
                self.steps.push(Box::pin(async move {
                    tokio::time::sleep(backoff::pause(attempts, Duration::ZERO)).await;
                    Step::Ask(again, attempts)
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
    pub(crate) async fn first(&mut self) -> Result<Found> {
        self.collect(OTHERS_WAIT).await
    }

    /// Returns the unresolved partitions for a later lookup. A start at the latest offset becomes a
    /// start by time, so that records written from now on are read.
    pub(crate) fn rest(self) -> BTreeMap<u32, RequestedRange> {
        let later = |requested: RequestedRange| match requested.start {
            Start::Latest => RequestedRange { start: since(requested.now), ..requested },
            Start::Earliest
            | Start::Offset(_)
            | Start::Last(_)
            | Start::Timestamp(_)
            | Start::Ago(_) => requested,
        };
        self.open.into_iter().map(|(index, requested)| (index, later(requested))).collect()
    }

    /// Collects bounds until all are resolved, or until `timeout` has elapsed and at least one is
    /// resolved.
    async fn collect(&mut self, timeout: Duration) -> Result<Found> {
        let mut found = Found::new();
        while !self.open.is_empty() {
            let whole = self.client.settings.request_timeout;
            let timeout = if found.is_empty() { whole } else { timeout.min(whole) };
            match tokio::time::timeout_at(self.begun + timeout, self.next()).await {
                Ok(more) => found.extend(more.into_iter().flatten()),
                Err(_) if found.is_empty() => return Err(self.timed_out()),
                Err(_) => break,
            }
        }
        Ok(found)
    }

    fn timed_out(&self) -> Error {
        let missing = self.open.keys().next().copied().unwrap_or_default();
        Error::timeout(TimeoutError {
            action: format!("find offsets of {}/{missing}", self.topic.name),
            waited: self.begun.elapsed(),
            attempts: self.attempts,
            effect: Effect::None,
            last: self.last_error.clone(),
        })
    }

    fn ask(&self, partitions: Vec<u32>, attempts: u32) {
        for (leader, partitions) in offsets::by_leader(&self.client, &self.topic, partitions) {
            let client = Arc::clone(&self.client);
            let topic = Arc::clone(&self.topic);
            let requested =
                partitions.into_iter().map(|index| (index, self.open[&index])).collect();
            self.steps.push(Box::pin(async move {
                Step::Answered(query_bounds(&client, &topic, leader, requested).await, attempts + 1)
            }));
        }
    }
}

/// A start position that approximates the end of a partition at the time `now`, for when that end
/// offset is not known. The position is one minute before `now`, to allow for clock skew: reading
/// some extra events is better than skipping any.
pub(crate) fn since(now: TimestampMs) -> Start {
    Start::Timestamp(TimestampMs::new(now.get().saturating_sub(CLOCKS_DIFFER_MS)))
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
    let found = search.collect(client.settings.request_timeout).await?;
    let found = found.into_iter().map(|(index, bounds)| Ok((index, bounds?)));
    let found = found.collect::<Result<_>>()?;
    if search.open.is_empty() { Ok(found) } else { Err(search.timed_out()) }
}

/// Queries one leader for all offsets that the bounds of its partitions depend on.
async fn query_bounds(
    client: &Shared,
    topic: &Topic,
    leader: Option<NodeId>,
    requested: BTreeMap<u32, RequestedRange>,
) -> BTreeMap<u32, Result<Bounds, Refused>> {
    let mut known: BTreeMap<u32, Result<PartitionOffsets, Refused>> =
        requested.keys().map(|index| (*index, Ok(PartitionOffsets::default()))).collect();

    for (question, learn) in OFFSET_QUERIES {
        let open = requested.iter().filter(|(index, _)| known[index].is_ok());
        let queries: Vec<_> =
            open.filter_map(|(index, requested)| Some((*index, question(*requested)?))).collect();
        if queries.is_empty() {
            continue;
        }
        for (index, answer) in offsets::ask(client, topic, leader, &queries).await {
            let Some(Ok(facts)) = known.get_mut(&index) else { continue };
            match answer {
                Ok(found) => learn(facts, found.map(|found| found.offset)),
                Err(refused) => drop(known.insert(index, Err(refused))),
            }
        }
    }

    let bounds = |index: u32, facts: PartitionOffsets| {
        let RequestedRange { start, end, .. } = requested[&index];
        Bounds { start: first(start, facts), end: after_last(end, facts) }
    };
    let known = known.into_iter();
    known.map(|(index, facts)| (index, facts.map(|facts| bounds(index, facts)))).collect()
}

/// A function that builds an offset query if it is needed, and a function that stores the result.
type OffsetQuery = (fn(RequestedRange) -> Option<OffsetAt>, fn(&mut PartitionOffsets, Option<u64>));

/// The latest offset is queried first, so that records written between the queries are read instead
/// of skipped.
const OFFSET_QUERIES: [OffsetQuery; 4] = [
    (RequestedRange::latest, |facts, found| facts.latest = found.unwrap_or(0)),
    (RequestedRange::earliest, |facts, found| facts.earliest = found.unwrap_or(0)),
    (
        |it| it.start.timestamp(it.now).map(OffsetAt::Timestamp),
        |facts, found| {
            facts.start_at_time = found;
        },
    ),
    (
        |it| it.end.timestamp(it.now).map(OffsetAt::Timestamp),
        |facts, found| {
            facts.end_at_time = found;
        },
    ),
];

impl RequestedRange {
    fn latest(self) -> Option<OffsetAt> {
        let is_needed = matches!(self.start, Start::Latest | Start::Last(_))
            || self.end == End::Latest
            || self.start.timestamp(self.now).is_some()
            || self.end.timestamp(self.now).is_some();
        is_needed.then_some(OffsetAt::Latest)
    }

    fn earliest(self) -> Option<OffsetAt> {
        matches!(self.start, Start::Earliest | Start::Last(_)).then_some(OffsetAt::Earliest)
    }
}

fn first(start: Start, facts: PartitionOffsets) -> u64 {
    match start {
        Start::Earliest => facts.earliest,
        Start::Latest => facts.latest,
        Start::Offset(offset) => offset,
        Start::Last(count) => facts.latest.saturating_sub(count).max(facts.earliest),
        Start::Timestamp(_) | Start::Ago(_) => facts.start_at_time.unwrap_or(facts.latest),
    }
}

fn after_last(end: End, facts: PartitionOffsets) -> Option<u64> {
    match end {
        End::Never => None,
        End::Latest => Some(facts.latest),
        End::Offset(offset) => Some(offset),
        End::Timestamp(_) | End::Ago(_) => Some(facts.end_at_time.unwrap_or(facts.latest)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const FACTS: PartitionOffsets =
        PartitionOffsets { earliest: 100, latest: 120, start_at_time: None, end_at_time: None };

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
            assert_eq!(first(start, FACTS), expected, "{start:?}");
        }
        let found = PartitionOffsets { start_at_time: Some(110), ..FACTS };
        assert_eq!(first(Start::Timestamp(TimestampMs::new(9)), found), 110);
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
            assert_eq!(after_last(end, FACTS), expected, "{end:?}");
        }
        let found = PartitionOffsets { end_at_time: Some(110), ..FACTS };
        assert_eq!(after_last(End::Timestamp(TimestampMs::new(9)), found), Some(110));
    }
}

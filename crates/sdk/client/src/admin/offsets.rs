//! Looks up offsets by querying each partition's leader, with one request per node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use quipu_proto::v1;
use quipu_types::{Effect, ErrorCode, NodeId, OffsetGaps, Retry, TimestampMs};
use tokio::time::Instant;

use crate::call::Target;
use crate::cluster_view::Topic;
use crate::error::TimeoutError;
use crate::shared::Shared;
use crate::{Error, Result, backoff};

/// How long a leader may take for a lookup.
const LOOKUP_TIMEOUT_MS: u32 = 5_000;

/// The kind of offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetAt {
    /// The first retained offset.
    Earliest,
    /// The next offset to be written, or the first offset of the oldest open transaction. It is
    /// confirmed by a quorum.
    Latest,
    /// The next offset to be written, even while a transaction is open. It is confirmed by a quorum.
    HighWatermark,
    /// The offset of the first record at or after this time.
    Timestamp(TimestampMs),
}

/// An offset that was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetFound {
    /// The offset.
    pub offset: u64,
    /// The record's timestamp, for a lookup by time.
    pub timestamp: Option<TimestampMs>,
}

/// A leader's answer for one partition.
pub(crate) struct Lookup {
    pub(crate) found: Option<OffsetFound>,
    /// Empty for a lookup by time.
    pub(crate) gaps: OffsetGaps,
}

/// The reason why a partition's offset lookup failed.
#[derive(Clone, Debug)]
pub(crate) enum LookupError {
    /// The error is transient, so a retry may succeed.
    Transient(Error),
    Permanent(Error),
}

/// Finds an offset in each of `partitions`.
pub(crate) async fn list(
    client: &Shared,
    topic: &Topic,
    partitions: &[u32],
    at: OffsetAt,
) -> Result<BTreeMap<u32, Lookup>> {
    let started_at = Instant::now();
    let deadline = started_at + client.settings.request_timeout;
    let mut offsets = BTreeMap::new();
    let mut unresolved = partitions.to_vec();
    let mut attempts = 0;
    let mut last_error = None;

    while !unresolved.is_empty() {
        if attempts > 0 {
            tokio::time::sleep(backoff::pause(attempts, Duration::ZERO)).await;
        }
        if Instant::now() >= deadline {
            let action = format!("find offsets of {}/{}", topic.name, unresolved[0]);
            let waited = started_at.elapsed();
            let effect = Effect::None;
            return Err(Error::timeout(TimeoutError {
                action,
                waited,
                attempts,
                effect,
                last: last_error,
            }));
        }

        attempts += 1;
        let partitions_by_leader = by_leader(client, topic, std::mem::take(&mut unresolved));
        let calls = partitions_by_leader.into_iter().map(async |(leader, partitions)| {
            let queries: Vec<_> = partitions.into_iter().map(|index| (index, at)).collect();
            query_leader(client, topic, leader, &queries).await
        });

        for (index, response) in join_all(calls).await.into_iter().flatten() {
            match response {
                Ok(offset) => {
                    offsets.insert(index, offset);
                }
                Err(LookupError::Permanent(error)) => return Err(error),
                Err(LookupError::Transient(error)) => {
                    last_error = Some(error);
                    unresolved.push(index);
                }
            }
        }
    }

    Ok(offsets)
}

/// Groups partitions by their leader, where it is known.
pub(crate) fn by_leader(
    client: &Shared,
    topic: &Topic,
    partitions: impl IntoIterator<Item = u32>,
) -> BTreeMap<Option<NodeId>, Vec<u32>> {
    let current_topic = client.view.topic(&topic.name);
    let mut by_leader: BTreeMap<_, Vec<u32>> = BTreeMap::new();
    for index in partitions {
        let leader = current_topic.as_ref().and_then(|topic| topic.leader(index));
        by_leader.entry(leader).or_default().push(index);
    }
    by_leader
}

/// Sends one request to a leader, without retries. Returns one result per query.
pub(crate) async fn query_leader(
    client: &Shared,
    topic: &Topic,
    leader: Option<NodeId>,
    queries: &[(u32, OffsetAt)],
) -> Vec<(u32, Result<Lookup, LookupError>)> {
    let call_result = match leader {
        Some(leader) => send_request(client, topic, leader, queries).await,
        None => {
            let text = format!("no leader of topic {:?} is known for a partition", topic.name);
            Err(LookupError::Transient(Error::local(ErrorCode::LeaderUnknown, text)))
        }
    };
    let (mut answers, from) = match call_result {
        Ok((response, from)) => (response.answers.into_iter(), from),
        Err(failure) => {
            client.want_refresh();
            return queries.iter().map(|(index, _)| (*index, Err(failure.clone()))).collect();
        }
    };

    let mut results = Vec::with_capacity(queries.len());
    for &(index, _) in queries {
        let result = match answers.next() {
            Some(answer) => handle_result(client, topic, index, answer, &from),
            None => Err(LookupError::Transient(Error::stream_ended(
                "list offsets of",
                &from,
                "a result is missing from the response",
            ))),
        };
        results.push((index, result));
    }
    results
}

async fn send_request(
    client: &Shared,
    topic: &Topic,
    leader: NodeId,
    queries: &[(u32, OffsetAt)],
) -> Result<(v1::ListOffsetsResponse, String), LookupError> {
    let queries = queries.iter().map(|(partition, at)| v1::OffsetQuery {
        topic_id: topic.id.to_bytes().to_vec().into(),
        partition: *partition,
        at: Some(match at {
            OffsetAt::Earliest => v1::offset_query::At::Earliest(v1::Earliest {}),
            OffsetAt::Latest => v1::offset_query::At::Latest(v1::Latest {}),
            OffsetAt::HighWatermark => v1::offset_query::At::HighWatermark(v1::Latest {}),
            OffsetAt::Timestamp(at) => v1::offset_query::At::TimestampMs(at.get()),
        }),
    });
    let request =
        v1::ListOffsetsRequest { queries: queries.collect(), timeout_ms: LOOKUP_TIMEOUT_MS };

    client.once(Target::Node(leader), request).await.map_err(|error| {
        if error.retry() == Retry::Never && error.code().is_some() {
            LookupError::Permanent(error)
        } else {
            LookupError::Transient(error)
        }
    })
}

/// Converts the result of one partition. A transient error also updates the cached metadata.
fn handle_result(
    client: &Shared,
    topic: &Topic,
    partition: u32,
    response: v1::OffsetAnswer,
    from: &str,
) -> Result<Lookup, LookupError> {
    let Some(error) = response.error else {
        let timestamp = response.timestamp_ms.map(TimestampMs::new);
        let found = response.offset.map(|offset| OffsetFound { offset, timestamp });
        return Ok(Lookup { found, gaps: v1::OffsetGap::parse_list(&response.gaps) });
    };

    let error = Error::from_proto(error, from);
    match error.retry() {
        Retry::Never => return Err(LookupError::Permanent(error)),
        Retry::At(node) => client.view.set_leader(&topic.name, partition, node),
        Retry::After(_) if client.is_final(&error) => return Err(LookupError::Permanent(error)),
        Retry::After(_) => client.want_refresh(),
    }
    Err(LookupError::Transient(error))
}

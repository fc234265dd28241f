//! Looks up offsets by querying each partition's leader, with one request per node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use quipu_proto::v1;
use quipu_types::{Effect, ErrorCode, NodeId, Retry, TimestampMs};
use tokio::time::Instant;

use super::timestamp;
use crate::call::Target;
use crate::cluster_view::Topic;
use crate::error::TimeoutError;
use crate::shared::Shared;
use crate::{Error, Result, backoff};

/// The kind of offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetAt {
    /// The first retained offset.
    Earliest,
    /// The next offset to be written, or the first offset of the oldest open transaction. It is
    /// confirmed by a quorum.
    Latest,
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

/// The reason why a partition's offset lookup failed.
#[derive(Clone, Debug)]
pub(crate) enum Refused {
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
) -> Result<BTreeMap<u32, Option<OffsetFound>>> {
    let begun = Instant::now();
    let deadline = begun + client.settings.request_timeout;
    let mut found = BTreeMap::new();
    let mut open = partitions.to_vec();
    let mut attempts = 0;
    let mut last = None;

    while !open.is_empty() {
        if attempts > 0 {
            tokio::time::sleep(backoff::pause(attempts, Duration::ZERO)).await;
        }
        if Instant::now() >= deadline {
            let action = format!("find offsets of topic {:?}", topic.name);
            let waited = begun.elapsed();
            let effect = Effect::None;
            return Err(Error::timeout(TimeoutError { action, waited, attempts, effect, last }));
        }

        attempts += 1;
        let asked = by_leader(client, topic, std::mem::take(&mut open));
        let answers = asked.into_iter().map(async |(leader, partitions)| {
            let queries: Vec<_> = partitions.into_iter().map(|index| (index, at)).collect();
            ask(client, topic, leader, &queries).await
        });

        for (index, response) in join_all(answers).await.into_iter().flatten() {
            match response {
                Ok(offset) => drop(found.insert(index, offset)),
                Err(Refused::Permanent(error)) => return Err(error),
                Err(Refused::Transient(error)) => {
                    last = Some(error);
                    open.push(index);
                }
            }
        }
    }

    Ok(found)
}

/// Groups partitions by their leader, where it is known.
pub(crate) fn by_leader(
    client: &Shared,
    topic: &Topic,
    partitions: impl IntoIterator<Item = u32>,
) -> BTreeMap<Option<NodeId>, Vec<u32>> {
    let view = client.view.topic(&topic.name);
    let mut by_leader: BTreeMap<_, Vec<u32>> = BTreeMap::new();
    for index in partitions {
        let leader = view.as_ref().and_then(|topic| topic.leader(index));
        by_leader.entry(leader).or_default().push(index);
    }
    by_leader
}

/// Sends one request to a leader, without retries. Returns one result per query.
pub(crate) async fn ask(
    client: &Shared,
    topic: &Topic,
    leader: Option<NodeId>,
    queries: &[(u32, OffsetAt)],
) -> Vec<(u32, Result<Option<OffsetFound>, Refused>)> {
    let asked = match leader {
        Some(leader) => request(client, topic, leader, queries).await,
        None => {
            let text = format!("no leader of topic {:?} is known for a partition", topic.name);
            Err(Refused::Transient(Error::local(ErrorCode::LeaderUnknown, text)))
        }
    };
    let (mut answers, from) = match asked {
        Ok((response, from)) => (response.answers.into_iter(), from),
        Err(refused) => {
            client.want_refresh();
            return queries.iter().map(|(index, _)| (*index, Err(refused.clone()))).collect();
        }
    };

    let response = |(index, _): &(u32, OffsetAt)| match answers.next() {
        Some(response) => (*index, settle(client, topic, *index, response, &from)),
        None => {
            let error = Error::stream_ended(
                "list offsets of",
                &from,
                "a result is missing from the response",
            );
            (*index, Err(Refused::Transient(error)))
        }
    };
    queries.iter().map(response).collect()
}

async fn request(
    client: &Shared,
    topic: &Topic,
    leader: NodeId,
    queries: &[(u32, OffsetAt)],
) -> Result<(v1::ListOffsetsResponse, String), Refused> {
    let queries = queries.iter().map(|(partition, at)| v1::OffsetQuery {
        topic_id: topic.id.to_bytes().to_vec().into(),
        partition: *partition,
        at: Some(match at {
            OffsetAt::Earliest => v1::offset_query::At::Earliest(v1::Earliest {}),
            OffsetAt::Latest => v1::offset_query::At::Latest(v1::Latest {}),
            OffsetAt::Timestamp(at) => v1::offset_query::At::TimestampMs(at.get()),
        }),
    });
    let request = v1::ListOffsetsRequest { queries: queries.collect(), timeout_ms: 5_000 };

    let asked = client.once(Target::Node(leader), request);
    asked.await.map_err(|error| {
        if error.retry() == Retry::Never && error.code().is_some() {
            Refused::Permanent(error)
        } else {
            Refused::Transient(error)
        }
    })
}

fn settle(
    client: &Shared,
    topic: &Topic,
    partition: u32,
    response: v1::OffsetAnswer,
    from: &str,
) -> Result<Option<OffsetFound>, Refused> {
    let Some(error) = response.error else {
        let time = timestamp(response.timestamp_ms);
        return Ok(response.offset.map(|offset| OffsetFound { offset, timestamp: time }));
    };

    let error = Error::from_proto(error, from);
    match error.retry() {
        Retry::Never => return Err(Refused::Permanent(error)),
        Retry::At(node) => client.view.set_leader(&topic.name, partition, node),
        Retry::After(_) => client.want_refresh(),
    }
    Err(Refused::Transient(error))
}

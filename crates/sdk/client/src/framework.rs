//! What Quipu's other crates need beyond the public API, together with the methods that are marked
//! `#[doc(hidden)]`. Not for applications: it may change in any release.

pub mod leaders;

use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;

pub use crate::backoff::with_jitter;
pub use crate::clock::{set_wall, wall};
pub use crate::cluster_view::Topic;
pub use crate::consumer::{ErasureCheck, Handle, Held, QueueSubscription};
pub use crate::error::ArchiveOutage;
pub use crate::first_use::auto_create;
pub use crate::metrics::{Consuming, SkipReason, skipped};
use crate::position::NO_LEADER_EPOCH;
pub use crate::queue::calls::type_filter;
pub use crate::reader::cursor::Undecodable;
pub use crate::record::REDRIVE_TIMESTAMP;
pub use crate::tasks::{Task, spawn_detached, spawn_owned};
use crate::{Client, Error, ErrorCode, NewTopic, Result, TopicId, TopicPartition};

/// The cached metadata of a topic, or of the last topic of an alias. It is looked up if it is not
/// known yet.
pub async fn topic(client: &Client, name: &str) -> Result<Arc<Topic>> {
    client.shared.written_topic(name).await
}

/// Fails if the cached topic `name` does not have the id `id`. The topic was then deleted and
/// created again, so the caller's offsets do not apply to it.
pub async fn check_topic(client: &Client, name: &str, id: TopicId) -> Result<()> {
    if Box::pin(client.shared.topic(name)).await?.id == id {
        return Ok(());
    }
    let text =
        format!("topic {name:?} was deleted and created again while it was read: start again");
    Err(Error::local(ErrorCode::UnknownTopicId, text))
}

/// Resolves once another cluster has replaced the client's. A loop that retries through outages
/// must end then, because the client never changes its cluster. Cancel-safe.
pub async fn cluster_replaced(client: &Client) -> Error {
    let mut refreshes = client.shared.view.changes();
    loop {
        if let Err(error) = client.shared.channels.check_not_replaced() {
            return error;
        }
        refreshes.changed().await.expect("the client has the sender");
    }
}

/// Resolves once `grace` has passed and the client reaches no node of the majority. It ends a wait
/// for a commit that is not merely slow.
pub async fn outage_after(client: &Client, grace: Duration) {
    client.shared.view.outage_after(grace).await;
}

/// How far the cluster's time was ahead of [`wall`] when the client connected, or 0 if the node did
/// not report its time.
pub fn cluster_ahead_ms(client: &Client) -> i64 {
    client.shared.view.ahead_ms.get().copied().unwrap_or(0)
}

/// The longest time that one long poll on a queue may wait.
pub fn long_poll(client: &Client) -> Duration {
    Duration::from_millis(client.shared.channels.long_poll_ms().into())
}

/// Creates a topic that a lookup did not find. It also succeeds if another client has just created
/// the topic.
pub async fn create_missing(client: &Client, topic: NewTopic) -> Result<()> {
    client.shared.create_missing(topic.into_proto()).await.map(drop)
}

/// The metadata of a topic, from a node instead of the cache.
pub async fn current_topic(client: &Client, name: &str) -> Result<Arc<Topic>> {
    client.shared.current_topic(name).await
}

/// The topics of an alias, or the topic itself. They are looked up if they are not known yet.
pub async fn topics_of(client: &Client, name: &str) -> Result<Arc<[Arc<str>]>> {
    client.shared.topics_of(name).await
}

/// The aliases that list a topic, among those that this client has used. A consumer updates them
/// before it reads a new topic.
pub fn aliases_of(client: &Client, topic: &str) -> Vec<Arc<str>> {
    let view = client.shared.view.load();
    view.aliases
        .iter()
        .filter(|(_, topics)| topics.iter().any(|name| **name == *topic))
        .map(|(name, _)| Arc::clone(name))
        .collect()
}

/// Commits offsets, each with its metadata string, for a group that has no members.
pub async fn store_offsets(
    client: &Client,
    group: &str,
    positions: Vec<(TopicPartition, u64, String)>,
) -> Result<()> {
    let mut offsets = Vec::new();
    for (TopicPartition { topic, partition }, offset, metadata) in positions {
        let topic_id = client.shared.topic(&topic).await?.id.to_bytes().to_vec().into();
        offsets.push(v1::CommitOffset {
            topic_id,
            partition,
            offset,
            leader_epoch: NO_LEADER_EPOCH,
            metadata,
        });
    }

    if offsets.is_empty() {
        return Ok(());
    }
    let request = v1::CommitOffsetsRequest { group: group.to_owned(), offsets, ..<_>::default() };
    client.admin().send_commit(request).await
}

/// Commits offsets for a group that has no members, except where its position is already further.
pub async fn advance_offsets(
    client: &Client,
    group: &str,
    positions: Vec<(TopicId, u32, u64)>,
) -> Result<()> {
    let offsets = positions.into_iter().map(|(topic, partition, offset)| {
        let topic_id = topic.to_bytes().to_vec().into();
        v1::CommitOffset {
            topic_id,
            partition,
            offset,
            leader_epoch: NO_LEADER_EPOCH,
            ..<_>::default()
        }
    });
    let request = v1::CommitOffsetsRequest {
        group: group.to_owned(),
        offsets: offsets.collect(),
        only_forward: true,
        ..<_>::default()
    };
    client.admin().send_commit(request).await
}

/// YAML without a last line of `---`, which a parser would read as a second, empty document.
#[must_use]
pub fn trim_yaml(text: &str) -> &str {
    text.trim_end().strip_suffix("---").filter(|rest| rest.ends_with('\n')).unwrap_or(text)
}

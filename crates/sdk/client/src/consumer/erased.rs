//! Finds the messages in memory that an erasure or a trim covers.
//!
//! Each topic has a *mark*, which shows whether a message may have been erased after its fetch. Only
//! then is its key sent to a node, which compares it with the erasures. No record is fetched again,
//! because a gap would not distinguish an erasure from retention or compaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_proto::v1;
use tokio::time::Instant;

use super::message::{Handle, Message};
use crate::metrics::{SkipReason, skipped};
use crate::{Client, Error, Result, TopicId};

const REQUEST_KEYS_MAX: usize = 1_000;
/// The size of the keys in one request, unless one key is larger.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Subtracted from the age of an erasure, in case the cluster's time has jumped.
const AGE_MARGIN: Duration = Duration::from_secs(60);

/// Locked during a request, so that concurrent checks share its response.
type SharedMark = Arc<tokio::sync::Mutex<Option<Mark>>>;

/// What identifies a message to an erasure.
#[derive(Clone, Copy, Debug)]
pub struct Held<'a> {
    /// The name of its topic.
    pub topic: &'a str,
    /// A message without a key can only be trimmed.
    pub key: Option<&'a [u8]>,
    /// Its position, and the time of its fetch.
    pub handle: &'a Handle,
}

impl<'a> From<&'a Message> for Held<'a> {
    fn from(message: &'a Message) -> Self {
        Self { topic: &message.topic, key: message.key.as_deref(), handle: &message.handle }
    }
}

/// Checks the messages of a consumer.
#[derive(Debug)]
pub struct ErasureCheck {
    client: Client,
    marks: Mutex<BTreeMap<TopicId, SharedMark>>,
}

/// The state of a topic's erasures. The first fields are those of [`v1::ListErasedResponse`].
#[derive(Debug)]
struct Mark {
    completed_id: Option<u64>,
    ends: Vec<u64>,
    trimmed: Vec<u64>,
    /// When this `completed_id` was complete at the latest.
    changed_at: Instant,
    received_at: Instant,
}

/// What a mark shows about a message.
enum Verdict {
    Kept,
    Trimmed,
    /// It depends on the key.
    Doubtful,
}

impl Mark {
    fn new(previous: Option<&Self>, response: v1::ListErasedResponse, now: Instant) -> Self {
        let v1::ListErasedResponse { completed_id, completed_age_ms, ends, trimmed, .. } = response;
        let age = Duration::from_millis(completed_age_ms).saturating_sub(AGE_MARGIN);
        let changed_at = match previous {
            Some(previous) if previous.completed_id == completed_id => previous.changed_at,
            Some(_) => now,
            // Nodes limit the checks of keys, so an old erasure must not cause any at each start.
            None => now.checked_sub(age).unwrap_or(now),
        };
        Self { completed_id, ends, trimmed, changed_at, received_at: now }
    }

    fn verdict(&self, Held { key, handle, .. }: Held<'_>) -> Verdict {
        let partition = handle.id.index.get();
        if self.trimmed.get(partition as usize).is_some_and(|end| handle.offset < *end) {
            Verdict::Trimmed
        } else if key.is_some() && self.may_cover(partition, handle.offset, handle.fetched_at) {
            Verdict::Doubtful
        } else {
            Verdict::Kept
        }
    }

    /// Nodes serve the records of an erasure until it is complete.
    fn may_cover(&self, partition: u32, offset: u64, fetched_at: Instant) -> bool {
        let is_below_end = self.ends.get(partition as usize).is_some_and(|end| offset < *end);
        is_below_end && (self.completed_id.is_none() || fetched_at <= self.changed_at)
    }
}

impl ErasureCheck {
    /// An age that is shorter than the usual pause before a retry, and longer than a record waits
    /// in a consumer without a backlog.
    pub const RECENT: Duration = Duration::from_millis(500);

    /// Creates a check that knows no mark yet.
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), marks: Mutex::default() }
    }

    /// Acknowledges and counts the erased or trimmed messages, and returns for each message whether
    /// it is one. A fetch or a mark that is younger than `age_max` is trusted. Cancel-safe.
    pub async fn skip(&self, messages: &[Held<'_>], age_max: Duration) -> Result<Vec<bool>> {
        let mut are_erased = vec![false; messages.len()];
        let mut doubtful: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
        for (index, held) in messages.iter().enumerate() {
            match self.verdict(*held, age_max).await? {
                Verdict::Kept => {}
                Verdict::Trimmed => are_erased[index] = true,
                Verdict::Doubtful => doubtful.entry(held.handle.id.topic).or_default().push(index),
            }
        }

        for indexes in doubtful.values() {
            let mut rest = indexes.as_slice();
            while let Some(first) = rest.first() {
                let records = first_records(messages, rest);
                let (sent, unsent) = rest.split_at(records.len());
                let response = self.request(messages[*first], records).await?;
                for (index, is_erased) in sent.iter().zip(response.are_erased) {
                    are_erased[*index] = is_erased;
                }
                rest = unsent;
            }
        }

        for (held, is_erased) in messages.iter().zip(&are_erased) {
            if *is_erased {
                skipped(self.client.service(), held.topic, SkipReason::Erased, 1);
                held.handle.ack_later();
            }
        }
        Ok(are_erased)
    }

    async fn verdict(&self, held: Held<'_>, age_max: Duration) -> Result<Verdict> {
        let handle = held.handle;
        if handle.age() < age_max {
            return Ok(Verdict::Kept);
        }

        let shared = Arc::clone(self.marks.lock().entry(handle.id.topic).or_default());
        let mut mark = shared.lock().await;
        if mark.as_ref().is_none_or(|it| it.received_at.elapsed() >= age_max) {
            let response = self.request(held, Vec::new()).await?;
            *mark = Some(Mark::new(mark.as_ref(), response, Instant::now()));
        }

        Ok(mark.as_ref().map_or(Verdict::Kept, |it| it.verdict(held)))
    }

    /// Asks about records in the topic of `held`.
    async fn request(
        &self,
        held: Held<'_>,
        records: Vec<v1::HeldRecord>,
    ) -> Result<v1::ListErasedResponse> {
        let count = records.len();
        let topic_id = Bytes::copy_from_slice(&held.handle.id.topic.to_bytes());
        let request = v1::ListErasedRequest { topic: held.topic.to_owned(), topic_id, records };
        let response = Box::pin(self.client.shared.call("check for erasures", request)).await?;
        if response.are_erased.len() != count {
            return Err(Error::invalid("the response does not have one result for each record"));
        }
        Ok(response)
    }
}

/// As many of the messages at these indexes as fit into a request, and at least one.
fn first_records(messages: &[Held<'_>], indexes: &[usize]) -> Vec<v1::HeldRecord> {
    let mut records = Vec::new();
    let mut bytes = 0;
    for index in indexes.iter().take(REQUEST_KEYS_MAX) {
        let Held { key, handle, .. } = messages[*index];
        let key = Bytes::copy_from_slice(key.unwrap_or_default());
        bytes += key.len();
        if bytes > REQUEST_BYTES_MAX && !records.is_empty() {
            break;
        }
        records.push(v1::HeldRecord {
            partition: handle.id.index.get(),
            offset: handle.offset,
            key,
        });
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_sent_only_if_it_was_fetched_before_an_erasure_was_complete() {
        let mut now = Instant::now();
        let mut previous = None;
        for (state, completed_id, ends, expected) in [
            ("no erasure", None, vec![], false),
            ("an erasure of earlier offsets", None, vec![5], false),
            ("an open erasure", None, vec![6], true),
            ("completed after the fetch", Some(2), vec![6], true),
            ("completed before the fetch", Some(2), vec![6], false),
            ("a whole erasure after the fetch", Some(3), vec![6], true),
        ] {
            let fetched_at = now + Duration::from_secs(1);
            now += Duration::from_secs(2);
            let response = v1::ListErasedResponse { completed_id, ends, ..<_>::default() };

            let mark = Mark::new(previous.as_ref(), response, now);

            assert_eq!(mark.may_cover(0, 5, fetched_at), expected, "{state}");
            previous = Some(mark);
        }
    }
}

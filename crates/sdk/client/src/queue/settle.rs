//! Receipts, and the verdicts that their holders send.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quipu_proto::v1;
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::{SettleOutcome, Verdict};
use quipu_types::{ErrorCode, TopicId, TopicName};

use super::calls::{Queues, millis};
use crate::{Error, IntoName, Result};

/// One lock on one record. Any client can settle the record with it. Its text needs no escaping in
/// a URL, and has everything except the queue's name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Receipt {
    /// The record's topic.
    pub topic: Arc<str>,
    /// The queue's name.
    pub queue: Arc<str>,
    /// The queue's id.
    pub queue_id: u64,
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
    /// The number of the lock.
    pub lock: u64,
}

/// A verdict on a locked record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "pass it to Queues::settle"]
pub struct Settlement {
    /// The record and its lock.
    pub receipt: Receipt,
    /// What to do with the record.
    pub verdict: Verdict,
    /// The pause of a nack or a deferral, which the topic limits. By default, a nack has the
    /// queue's pause, and a deferral has none.
    pub pause: Option<Duration>,
}

impl Receipt {
    /// Parses the text of a receipt of the queue with this name.
    ///
    /// # Errors
    /// `INVALID_RECEIPT`.
    pub fn parse(queue: impl IntoName, text: &str) -> Result<Self> {
        let receipt = fields(text).and_then(|[topic, queue_id, partition, offset, lock]| {
            Some(Self {
                topic: topic.into(),
                queue: queue.into_name(),
                queue_id: u64::from_str_radix(queue_id, 16).ok()?,
                partition: partition.parse().ok()?,
                offset: offset.parse().ok()?,
                lock: lock.parse().ok()?,
            })
        });
        receipt.ok_or_else(|| {
            let excerpt = format!("{text:.64}");
            let text = format!("{excerpt:?} is not a receipt: pass that of a received record");
            Error::local(ErrorCode::InvalidReceipt, text)
        })
    }

    /// [`Verdict::Ack`].
    pub fn ack(&self) -> Settlement {
        self.with(Verdict::Ack)
    }

    /// [`Verdict::Nack`], with the queue's pause.
    pub fn nack(&self) -> Settlement {
        self.with(Verdict::Nack)
    }

    /// [`Verdict::Defer`].
    pub fn defer(&self, pause: Duration) -> Settlement {
        Settlement { pause: Some(pause), ..self.with(Verdict::Defer) }
    }

    /// [`Verdict::Renew`].
    pub fn renew(&self) -> Settlement {
        self.with(Verdict::Renew)
    }

    /// [`Verdict::Reject`].
    pub fn reject(&self) -> Settlement {
        self.with(Verdict::Reject)
    }

    fn with(&self, verdict: Verdict) -> Settlement {
        Settlement { receipt: self.clone(), verdict, pause: None }
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, queue_id, partition, offset, lock, .. } = self;
        write!(f, "{topic}~{queue_id:x}~{partition}~{offset}~{lock}")
    }
}

/// The parts of the text of a receipt or a ticket. The first is the name of a topic.
pub(super) fn fields<const N: usize>(text: &str) -> Option<[&str; N]> {
    let fields: [&str; N] = Vec::from_iter(text.splitn(N, '~')).try_into().ok()?;
    TopicName::readable(fields[0]).is_ok().then_some(fields)
}

impl Queues {
    /// Applies verdicts, and returns for each the result that [`Self::settle_one`] describes.
    /// Partitions are settled concurrently, and the verdicts of one partition in their order.
    /// If the future is dropped, any of them may have taken effect.
    pub async fn settle(&self, settlements: &[Settlement]) -> Vec<Result<SettleOutcome>> {
        let mut by_partition = BTreeMap::<_, Vec<_>>::new();
        for (index, Settlement { receipt, .. }) in settlements.iter().enumerate() {
            let partition = (&receipt.topic, &receipt.queue, receipt.queue_id, receipt.partition);
            by_partition.entry(partition).or_default().push(index);
        }

        let calls =
            by_partition.into_values().map(|indexes| self.settle_in_chunks(settlements, indexes));
        let partition_results = join_all(calls).await;

        let mut results = Vec::from_iter(partition_results.into_iter().flatten());
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Applies a verdict. It is safe to repeat. A lost lock is an outcome, and not an error.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE` if the queue was deleted since the record was received;
    /// `INVALID_DELAY` for a pause above the topic's limit.
    pub async fn settle_one(&self, settlement: Settlement) -> Result<SettleOutcome> {
        self.settle(&[settlement]).await.remove(0)
    }

    /// Like [`Self::settle`], but shortens a pause that the topic does not allow, and logs that. It
    /// is for workers, which cannot return the error to the handler that chose the pause.
    pub async fn settle_within_limit(
        &self,
        settlements: &[Settlement],
    ) -> Vec<Result<SettleOutcome>> {
        let mut results = Box::pin(self.settle(settlements)).await;

        let mut indexes = Vec::new();
        let mut shortened = Vec::new();
        for (index, result) in results.iter().enumerate() {
            if let Err(error) = result
                && let Some(limit) = pause_limit(error)
            {
                let settlement = &settlements[index];
                tracing::warn!(receipt = %settlement.receipt, %error, "the pause is shortened");
                indexes.push(index);
                shortened.push(Settlement { pause: Some(limit), ..settlement.clone() });
            }
        }

        let retried = Box::pin(self.settle(&shortened)).await;
        for (index, result) in indexes.into_iter().zip(retried) {
            results[index] = result;
        }
        results
    }

    /// Applies the settlements at `indexes`, which are all for one partition, in as many calls as
    /// necessary. Returns each index with its result.
    async fn settle_in_chunks(
        &self,
        settlements: &[Settlement],
        indexes: Vec<usize>,
    ) -> Vec<(usize, Result<SettleOutcome>)> {
        let mut results = Vec::new();
        for chunk in indexes.chunks(QUEUE_CALL_ITEMS_MAX) {
            let chunk = Vec::from_iter(chunk.iter().map(|index| &settlements[*index]));
            results.extend(self.settle_chunk(&chunk).await);
        }
        indexes.into_iter().zip(results).collect()
    }

    /// A node rejects a whole call because of one pause, so the other settlements are sent again.
    async fn settle_chunk(&self, chunk: &[&Settlement]) -> Vec<Result<SettleOutcome>> {
        let error = match self.settle_partition(chunk).await {
            Ok(outcomes) => return outcomes.into_iter().map(Ok).collect(),
            Err(error) => error,
        };
        let limit = pause_limit(&error);
        let mut results = vec![Err(error); chunk.len()];
        let valid = Vec::from_iter((0..chunk.len()).filter(|index| chunk[*index].pause <= limit));
        if limit.is_none() || valid.is_empty() {
            return results;
        }

        let rest = Vec::from_iter(valid.iter().map(|index| chunk[*index]));
        let outcomes = self.settle_partition(&rest).await;
        for (position, index) in valid.into_iter().enumerate() {
            results[index] = outcomes.as_ref().map(|all| all[position]).map_err(Error::clone);
        }
        results
    }

    async fn settle_partition(&self, settlements: &[&Settlement]) -> Result<Vec<SettleOutcome>> {
        let Receipt { topic, queue, queue_id, partition, .. } = &settlements[0].receipt;
        let call = |id: TopicId| {
            let settlements = settlements.iter().map(|settlement| v1::Settlement {
                offset: settlement.receipt.offset,
                lock: settlement.receipt.lock,
                verdict: v1::settlement::Verdict::encode(settlement.verdict),
                pause_ms: settlement.pause.map(millis),
            });
            let topic_id = id.to_bytes().to_vec().into();
            let name = queue.to_string();
            let request = v1::SettleRequest {
                queue: Some(v1::QueueRef { topic_id, name, queue_id: *queue_id }),
                partition: *partition,
                settlements: settlements.collect(),
                timeout_ms: 0,
            };
            self.shared.call_leader("settle records of", (topic, *partition), request)
        };

        let response = match call(self.shared.topic(topic).await?.id).await {
            // The cached topic was deleted. The receipt may belong to a new topic of that name, so
            // retry with the current id.
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicId) => {
                call(self.shared.current_topic(topic).await?.id).await?
            }
            result => result?,
        };

        let outcomes: Option<Vec<_>> =
            response.outcomes.into_iter().map(v1::settle_response::Outcome::decode).collect();
        match outcomes {
            Some(outcomes) if outcomes.len() == settlements.len() => Ok(outcomes),
            _ => Err(Error::stream_ended(
                "settle records of",
                topic,
                "the response lacks an outcome",
            )),
        }
    }
}

/// The topic's limit, if `error` rejects a pause.
fn pause_limit(error: &Error) -> Option<Duration> {
    let Error::Server(refusal) = error else { return None };
    if error.code() != Some(ErrorCode::InvalidDelay) {
        return None;
    }
    refusal.fields.get("limit")?.parse().ok().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_receipt_is_read_back_and_any_other_is_rejected() {
        let text = "fees.v2~ffffffffffffffff~3~17~5";
        let receipt = Receipt::parse("billing", text).unwrap();
        assert_eq!((receipt.partition, receipt.offset, receipt.lock), (3, 17, 5));
        assert_eq!(receipt.to_string(), text);
        let long = "é~".repeat(9_999);
        for text in ["", "f~1~2~3", "f~1~2~3~4~5", "~1~2~3~4", "f~1~4294967296~3~4", &long] {
            let error = Receipt::parse("billing", text).unwrap_err();
            assert_eq!(error.code(), Some(ErrorCode::InvalidReceipt));
            assert!(error.to_string().len() < 200, "{error}");
        }
    }
}

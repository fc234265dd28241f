//! Raw gRPC calls that bypass the client library, so that a node's responses are recorded
//! unmodified.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::StreamExt;
use quipu_proto::v1;
use quipu_proto::v1::cluster_client::ClusterClient;
use quipu_proto::v1::log_client::LogClient;
use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use quipu_types::record::ValidatedBatch;
use tokio::sync::oneshot;
use tonic::transport::Channel;

use super::payload;
use super::place::{TOPICS, WorkloadPartition};
use super::refusal::{of_wire, unclear};
use crate::cluster::Cluster;
use crate::history::{Batch, Failure, Polled, Stamp};

/// Timeout for one call.
const CALL_WAIT: Duration = Duration::from_secs(4);
/// Maximum size of one fetch.
const FETCH_BYTES: u32 = 128 << 10;
/// Maximum size of a response, with headroom for the fields around its records.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Connections to all nodes, and the known leader of each partition.
#[derive(Debug)]
pub(super) struct RawClient {
    nodes: BTreeMap<u64, Channel>,
    ids: BTreeMap<String, Bytes>,
    leaders: BTreeMap<WorkloadPartition, u64>,
}

impl RawClient {
    /// Creates the channels. They connect lazily on first use.
    pub(super) fn new(cluster: &Cluster) -> Result<Self> {
        let (servers, mut nodes) = (cluster.load_user(), BTreeMap::new());
        for (id, address) in cluster.addresses() {
            nodes.insert(id, servers.channel(address)?);
        }
        Ok(Self { nodes, ids: BTreeMap::new(), leaders: BTreeMap::new() })
    }

    /// The last known leader of a partition.
    pub(super) fn leader(&self, place: &WorkloadPartition) -> Option<u64> {
        self.leaders.get(place).copied()
    }

    /// Selects a node using a random number.
    pub(super) fn node(&self, random: u64) -> Option<u64> {
        let place = usize::try_from(random).ok()? % self.nodes.len().max(1);
        self.nodes.keys().nth(place).copied()
    }

    /// The cluster id that a node reports, if any.
    pub(super) async fn cluster(&self, node: u64) -> Option<String> {
        let channel = self.nodes.get(&node)?.clone();
        let request = v1::MetadataRequest::default();
        let answer = bounded(async { ClusterClient::new(channel).metadata(request).await }).await;
        answer.ok().map(|answer| answer.into_inner().cluster_id).filter(|id| !id.is_empty())
    }

    /// Refreshes the leaders by querying one node after another until one responds.
    pub(super) async fn refresh_leaders(&mut self) -> Result<()> {
        let mut last = None;
        for channel in self.nodes.values().cloned() {
            match metadata(channel).await {
                Ok(answer) => {
                    self.learn(answer);
                    return Ok(());
                }
                Err(error) => last = Some(error),
            }
        }
        Err(last.context("there are no nodes")?)
    }

    fn learn(&mut self, answer: v1::MetadataResponse) {
        for topic in answer.topics.into_iter().filter(|topic| topic.error.is_none()) {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let place = WorkloadPartition::new(&topic.name, index);
                match partition.leader_node {
                    Some(leader) => self.leaders.insert(place, leader),
                    None => self.leaders.remove(&place),
                };
            }
            self.ids.insert(topic.name, topic.topic_id);
        }
    }

    fn at(
        &self,
        node: u64,
        place: &WorkloadPartition,
    ) -> Result<(LogClient<Channel>, Bytes), Failure> {
        let channel = self.nodes.get(&node).ok_or_else(|| unclear("UNKNOWN_NODE"))?;
        let topic = self.ids.get(&*place.topic).ok_or_else(|| unclear("UNKNOWN_TOPIC_ID"))?;
        let client = LogClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        Ok((client, topic.clone()))
    }

    /// Fetches from an offset, omitting any records below it.
    pub(super) async fn fetch(
        &self,
        node: u64,
        place: &WorkloadPartition,
        from: u64,
        wait_ms: u32,
    ) -> Result<Polled, Failure> {
        let (mut client, topic_id) = self.at(node, place)?;
        let position = v1::FetchPosition {
            topic_id,
            partition: place.index,
            offset: from,
            max_bytes: FETCH_BYTES,
            ..<_>::default()
        };
        let request = v1::FetchRequest {
            request_id: 1,
            max_wait_ms: wait_ms,
            min_bytes: 1,
            max_bytes: FETCH_BYTES,
            positions: vec![position],
            rack: String::new(),
        };
        // Keep the stream open only until the response arrives, because a connection allows only a
        // few hundred streams.
        let (_open, end) = oneshot::channel::<()>();
        let requests = futures::stream::iter([request]).chain(futures::stream::pending());
        let requests = requests.take_until(end);
        let answered = async {
            let mut answers = client.fetch(requests).await?.into_inner();
            answers.message().await
        };
        let answer = bounded(answered).await?.ok_or_else(|| unclear("STREAM_ENDED"))?;
        polled(place, from, answer)
    }

    /// Returns the log start and end. It requests the end first, because only that request makes
    /// the node confirm its leadership with a quorum. The log start that it reads afterwards is
    /// therefore up to date too.
    pub(super) async fn offsets(
        &self,
        node: u64,
        place: &WorkloadPartition,
    ) -> Result<(u64, u64), Failure> {
        use v1::offset_query::At;
        let high_watermark = self.offset(node, place, At::Latest(v1::Latest {})).await?;
        let log_start = self.offset(node, place, At::Earliest(v1::Earliest {})).await?;
        Ok((log_start, high_watermark))
    }

    async fn offset(
        &self,
        node: u64,
        place: &WorkloadPartition,
        at: v1::offset_query::At,
    ) -> Result<u64, Failure> {
        let (mut client, topic_id) = self.at(node, place)?;
        let query = v1::OffsetQuery { topic_id, partition: place.index, at: Some(at) };
        let request = v1::ListOffsetsRequest { queries: vec![query], timeout_ms: 3_000 };
        let asked = async { client.list_offsets(request).await.map(tonic::Response::into_inner) };
        let mut answers = bounded(asked).await?.answers;
        let answer = answers.pop().ok_or_else(|| unclear("NO_ANSWER"))?;
        match (answer.error, answer.offset) {
            (Some(error), _) => Err(of_wire(&error)),
            (None, offset) => offset.ok_or_else(|| unclear("NO_OFFSET")),
        }
    }
}

async fn metadata(channel: Channel) -> Result<v1::MetadataResponse> {
    let names = TOPICS.iter().map(|topic| topic.name.to_owned()).collect();
    let request = v1::MetadataRequest { names, ..v1::MetadataRequest::default() };
    let mut client = ClusterClient::new(channel);
    let answer = tokio::time::timeout(CALL_WAIT, client.metadata(request)).await??.into_inner();
    ensure!(!answer.topics.is_empty(), "the metadata response contains no topic");
    Ok(answer)
}

async fn bounded<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, Failure> {
    match tokio::time::timeout(CALL_WAIT, call).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(_broken)) => Err(unclear("UNREACHABLE")),
        Err(_late) => Err(unclear("TIMED_OUT")),
    }
}

fn polled(
    place: &WorkloadPartition,
    from: u64,
    answer: v1::FetchResponse,
) -> Result<Polled, Failure> {
    if let Some(error) = answer.error {
        return Err(of_wire(&error));
    }
    let empty =
        Polled { partition: place.name(), log_start: None, high_watermark: None, batches: vec![] };
    // There are no new records, and the log bounds have not changed.
    let Some(fetched) = answer.partitions.into_iter().next() else { return Ok(empty) };
    if let Some(error) = fetched.error {
        return Err(of_wire(&error));
    }
    Ok(Polled {
        log_start: Some(fetched.log_start),
        high_watermark: Some(fetched.high_watermark),
        batches: batches(fetched.records, place, from),
        ..empty
    })
}

/// Decodes the records at or after `from`, batch by batch.
pub(super) fn batches(mut bytes: Bytes, place: &WorkloadPartition, from: u64) -> Vec<Batch> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let Some(parts) = next(&mut bytes, place, from) else {
            found.push(Batch { offset: from, producer: None, values: vec![payload::unreadable()] });
            return found;
        };
        found.extend(parts);
    }
    found
}

/// Decodes the next batch, and splits it where records were erased, because the offsets of a batch
/// in the history are consecutive. Returns `None` if it is corrupt.
fn next(bytes: &mut Bytes, place: &WorkloadPartition, from: u64) -> Option<Vec<Batch>> {
    let batch = ValidatedBatch::split_first(bytes).ok()?;
    let base = batch.header().base_offset.get();
    let mut parts: Vec<Batch> = Vec::new();
    for record in quipu_compression::records(&batch, DECOMPRESSED_BYTES_MAX).ok()? {
        let (offset, record) = record.ok()?;
        let offset = offset.get();
        if offset < from {
            continue;
        }

        let at = place.stamp(record.timestamp.get());
        let value = payload::read(&record.key, &record.value, &record.headers, at);
        match parts.last_mut().filter(|part| part.offset + part.values.len() as u64 == offset) {
            Some(part) => part.values.push(value),
            None => {
                let skipped = usize::try_from(offset.checked_sub(base)?).ok()?;
                let producer = stamp(&batch).map(|stamp| stamp.after(skipped));
                parts.push(Batch { offset, producer, values: vec![value] });
            }
        }
    }
    Some(parts)
}

fn stamp(batch: &ValidatedBatch) -> Option<Stamp> {
    let header = batch.header();
    header.is_idempotent().then_some(())?;
    Some(Stamp {
        id: u64::try_from(header.producer_id.get()).ok()?,
        epoch: u16::try_from(header.producer_epoch.get()).ok()?,
        sequence: header.base_sequence.get(),
    })
}

#[cfg(test)]
mod tests {
    use quipu_types::record::{BatchBuilder, Record};
    use quipu_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, TimestampMs};

    use super::*;

    /// A batch for the offsets 10 to 13. A record's number and its sequence equal its offset.
    fn stored(kept: &[u64]) -> Bytes {
        let mut builder = BatchBuilder::new(TimestampMs::new(0));
        for number in 10..14 {
            let value = Some(Bytes::from(format!("{number:016x}")));
            builder.push(&Record { value, ..Record::default() }).unwrap();
        }
        let mut whole = builder.finish_plain();
        whole.set_producer(ProducerId::new(1), ProducerEpoch::new(0), Sequence::new(10)).unwrap();

        let thinned = whole.with_gaps(&whole.section(), |at, _| kept.contains(&(10 + at.get())));
        let batch = thinned.unwrap().unwrap_or(whole);
        let prefix = batch.stamped_prefix(Offset::new(10), LeaderEpoch::new(1));
        Bytes::from([&prefix[..], &batch.bytes()[prefix.len()..]].concat())
    }

    #[test]
    fn records_keep_their_offsets_and_sequences_in_a_partly_erased_batch() {
        let place = WorkloadPartition::new("trimmed", 0);
        let cases: [&[u64]; 5] = [&[10, 11, 12, 13], &[11, 12, 13], &[10, 12, 13], &[10, 11], &[]];
        for kept in cases {
            for from in 9..15 {
                let mut found = Vec::new();
                for batch in batches(stored(kept), &place, from) {
                    assert_eq!(u64::try_from(batch.producer.unwrap().sequence), Ok(batch.offset));
                    found.extend((batch.offset..).zip(batch.values.iter().map(|value| value.0)));
                }
                let expected = kept.iter().filter(|&&at| at >= from).map(|&at| (at, at));
                assert_eq!(found, Vec::from_iter(expected), "{kept:?} from {from}");
            }
        }
    }
}

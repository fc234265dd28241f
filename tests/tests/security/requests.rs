//! Valid requests for partition 0 of a topic.

use bytes::Bytes;
use quipu_proto::v1;
use quipu_types::TimestampMs;
use quipu_types::record::{BatchBuilder, Record};

use super::{now_ms, texts};

pub(super) const WHO_AM_I: v1::WhoAmIRequest = v1::WhoAmIRequest {};

/// A record batch with one event.
pub(super) fn batch() -> Bytes {
    batch_of(Record { value: Some("sent".into()), ..Record::default() })
}

pub(super) fn batch_of(record: Record) -> Bytes {
    let timestamp = TimestampMs::new(now_ms());
    let mut builder = BatchBuilder::new(timestamp);
    let record = Record { timestamp, ..record };
    builder.push(&record).expect("a small record fits");
    Bytes::copy_from_slice(builder.finish_plain().bytes())
}

/// Appends one event to each topic.
pub(super) fn produce(topics: &[&Bytes]) -> v1::ProduceRequest {
    let to =
        |id: &&Bytes| v1::ProduceBatch { topic_id: (*id).clone(), partition: 0, records: batch() };
    v1::ProduceRequest { batches: topics.iter().map(to).collect(), ..<_>::default() }
}

/// A fetch that waits for 30 s if there is nothing at `offset`.
pub(super) fn fetch(topic: &Bytes, offset: u64) -> v1::FetchRequest {
    let position = v1::FetchPosition { topic_id: topic.clone(), offset, ..<_>::default() };
    v1::FetchRequest { max_wait_ms: 30_000, positions: vec![position], ..<_>::default() }
}

/// Searches for the first event, whose id is its position.
pub(super) fn search(topic: &Bytes, name: &str) -> v1::SearchRequest {
    let key = Some(v1::search_request::Key::EventId(format!("{name}/0@0")));
    v1::SearchRequest { topic_id: topic.clone(), key, ..<_>::default() }
}

/// Joins a group as the member `m1`.
pub(super) fn join(group: &str, topic: &str) -> v1::JoinRequest {
    let subscription = Some(v1::Subscription { topics: texts(&[topic]), ..<_>::default() });
    v1::JoinRequest { group: group.into(), member_id: "m1".into(), subscription, ..<_>::default() }
}

/// Commits an offset without being a member.
pub(super) fn commit(group: &str, topic: &Bytes, offset: u64) -> v1::CommitOffsetsRequest {
    let topic_id = topic.clone();
    let offsets = vec![v1::CommitOffset { topic_id, offset, leader_epoch: -1, ..<_>::default() }];
    v1::CommitOffsetsRequest { group: group.into(), offsets, ..<_>::default() }
}

/// The Avro schema of a primitive type.
pub(super) fn avro(of: &str) -> v1::SchemaSource {
    v1::SchemaSource { format: "AVRO".into(), text: format!("{of:?}"), references: Vec::new() }
}

pub(super) fn register_schema(subject: &str) -> v1::RegisterSchemaRequest {
    let source = Some(avro("int"));
    v1::RegisterSchemaRequest { subject: subject.into(), source, ..<_>::default() }
}

pub(super) fn offsets(group: &str) -> v1::FetchOffsetsRequest {
    v1::FetchOffsetsRequest { group: group.into(), ..<_>::default() }
}

pub(super) fn describe_group(group: &str) -> v1::DescribeGroupRequest {
    v1::DescribeGroupRequest { group: group.into(), timeout_ms: 0 }
}

pub(super) fn create(topic: &str) -> v1::CreateTopicRequest {
    v1::CreateTopicRequest { name: topic.into(), partitions: 1, ..<_>::default() }
}

pub(super) fn delete(topic: &str) -> v1::DeleteTopicRequest {
    v1::DeleteTopicRequest { name: topic.into(), timeout_ms: 0 }
}

pub(super) fn alter(topic: &str, key: &str, value: &str) -> v1::AlterTopicRequest {
    let set = [(key.to_owned(), value.to_owned())].into();
    v1::AlterTopicRequest { name: topic.into(), set, ..<_>::default() }
}

pub(super) fn approve(topic: &str) -> v1::ApproveTopicRequest {
    v1::ApproveTopicRequest { name: topic.into(), ticket: "CHG-1".into(), timeout_ms: 0 }
}

pub(super) fn grow(topic: &str) -> v1::AddPartitionsRequest {
    v1::AddPartitionsRequest { name: topic.into(), total: 2, ..<_>::default() }
}

/// Deletes all events.
pub(super) fn trim(topic: &str) -> v1::DeleteRecordsRequest {
    let target = v1::DeleteRecordsTarget { topic: topic.into(), ..<_>::default() };
    v1::DeleteRecordsRequest { targets: vec![target], force: false, timeout_ms: 0 }
}

/// Without names, describes all topics.
pub(super) fn describe(topics: &[&str]) -> v1::DescribeTopicsRequest {
    v1::DescribeTopicsRequest { names: texts(topics) }
}

pub(super) fn metadata(topic: &str) -> v1::MetadataRequest {
    v1::MetadataRequest { names: texts(&[topic]), ..<_>::default() }
}

pub(super) fn all_metadata() -> v1::MetadataRequest {
    v1::MetadataRequest { all_topics: true, ..<_>::default() }
}

pub(super) fn policy(pattern: &str) -> v1::SetPolicyRequest {
    let config = [("retention-time".to_owned(), "30d".to_owned())].into();
    v1::SetPolicyRequest { pattern: pattern.into(), config, ..<_>::default() }
}

pub(super) fn change(changes: Vec<quipu_client::AccessChange>) -> v1::ChangeAccessRequest {
    let changes = changes.into_iter().map(|it| v1::AccessChange { change: Some(it) }).collect();
    v1::ChangeAccessRequest { changes, validate_only: false }
}

/// With an empty name, the token is for the caller.
pub(super) fn new_token(user: &str) -> v1::CreateTokenRequest {
    v1::CreateTokenRequest { user: user.into(), ..<_>::default() }
}

pub(super) fn revoke(id: &str) -> v1::RevokeTokenRequest {
    v1::RevokeTokenRequest { id: id.into() }
}

/// A queue whose locks outlast any test.
pub(super) fn declare(topic: &str, name: &str) -> v1::DeclareQueueRequest {
    let settings = [("lock".into(), "1h".into())].into();
    v1::DeclareQueueRequest { topic: topic.into(), name: name.into(), settings, ..<_>::default() }
}

pub(super) fn queue_ref(queue: Option<v1::Queue>) -> v1::QueueRef {
    let v1::Queue { topic_id, name, queue_id, .. } = queue.expect("the response has a queue");
    v1::QueueRef { topic_id, name, queue_id }
}

pub(super) fn wait_ready(queue: &v1::QueueRef, wait_ms: u32) -> v1::WaitReadyRequest {
    v1::WaitReadyRequest { queues: vec![queue.clone()], wait_ms }
}

pub(super) fn receive(queue: &v1::QueueRef) -> v1::ReceiveRequest {
    v1::ReceiveRequest { queue: Some(queue.clone()), max_records: 1, ..<_>::default() }
}

pub(super) fn settle(
    queue: &v1::QueueRef,
    record: &v1::LockedRecord,
    verdict: v1::settlement::Verdict,
) -> v1::SettleRequest {
    let (offset, lock, verdict) = (record.offset, record.lock, verdict.into());
    let settlements = vec![v1::Settlement { offset, lock, verdict, pause_ms: None }];
    v1::SettleRequest { queue: Some(queue.clone()), settlements, ..<_>::default() }
}

pub(super) fn stream(topic: &Bytes, name: &str) -> v1::StreamRef {
    v1::StreamRef { topic_id: topic.clone(), partition: 0, name: name.into() }
}

/// Appends one event for each id, without a condition.
pub(super) fn append(stream: &v1::StreamRef, ids: &[&str]) -> v1::AppendStreamRequest {
    let event = |id: &&str| {
        let id = v1::RecordHeader { name: "ce_id".into(), value: Some(id.to_string().into()) };
        v1::NewStreamEvent { value: Some("sent".into()), headers: vec![id] }
    };
    let events = ids.iter().map(event).collect();
    v1::AppendStreamRequest { stream: Some(stream.clone()), events, ..<_>::default() }
}

pub(super) fn list_streams(stream: &v1::StreamRef) -> v1::ListStreamsRequest {
    v1::ListStreamsRequest { topic_id: stream.topic_id.clone(), ..<_>::default() }
}

/// A request with the id 1, without a condition.
pub(super) fn request_stream(stream: &v1::StreamRef, subject: &str) -> v1::RequestStreamRequest {
    let event = append(stream, &["1"]).events.pop();
    let stream = Some(stream.clone());
    v1::RequestStreamRequest { stream, subject: subject.into(), event, ..<_>::default() }
}

pub(super) fn get_label(stream: &v1::StreamRef) -> v1::GetLabelRequest {
    v1::GetLabelRequest { stream: Some(stream.clone()), timeout_ms: 0 }
}

pub(super) fn read_stream(stream: &v1::StreamRef) -> v1::ReadStreamRequest {
    v1::ReadStreamRequest { stream: Some(stream.clone()), from: Some(1), ..<_>::default() }
}

pub(super) fn delete_stream(stream: &v1::StreamRef) -> v1::DeleteStreamRequest {
    v1::DeleteStreamRequest { stream: Some(stream.clone()), id: "end".into(), ..<_>::default() }
}

//! Compares every advertised version of every API with the crate `kafka-protocol`, which is
//! generated from Kafka's message specifications.
//!
//! A sample is encoded here, then decoded and encoded again there. The bytes must be equal, and
//! both codecs must decode the same value for each field name. Equal bytes alone would not reveal
//! two swapped fields of the same type.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};

use super::{Sample, Sampler, contents};
use crate::api::*;
use crate::{ApiKey, ApiRequest, KafkaError, Request, RequestHeader, Response, Uuid};

const CORRELATION_ID: i32 = 0x0A0B_0C0D;

/// The bodies of a request and a response in each version that only old clients send. The suite
/// `sarama` of `tests/kafka` sends these versions with an independent codec.
const REMOVED: &[(ApiKey, i16, &[u8], &[u8])] = &[
    (
        ApiKey::OffsetCommit,
        1,
        b"\0\x01gGENE\0\x01m\0\0\0\x01\0\x01t\0\0\0\x01PART_OFFSET___TIME__\0\x01n",
        b"\0\0\0\x01\0\x01t\0\0\0\x01PART\0\x03",
    ),
    (
        ApiKey::DescribeConfigs,
        0,
        b"\0\0\0\x01\x02\0\x01t\xFF\xFF\xFF\xFF",
        b"WAIT\0\0\0\x01\0\0\xFF\xFF\x02\0\x01t\0\0\0\x01\0\x01k\0\x01v\0\x01\0",
    ),
    (ApiKey::DescribeAcls, 0, b"\x02\0\x01t\0\x01p\0\x01h\x01\x01", b"WAIT\0\x36\0\x01e\0\0\0\0"),
    (ApiKey::DescribeLogDirs, 0, b"\xFF\xFF\xFF\xFF", b"WAIT\0\0\0\x01\0\0\0\x01d\0\0\0\0"),
];

/// The values of a message by the path of their field, such as `topics.partitions.index`.
///
/// They are parsed from the `Debug` output, which both codecs derive. Wrapper types are ignored.
/// Null and empty values are omitted, because the comparison of bytes distinguishes them.
fn fields(message: &impl Debug) -> BTreeMap<String, Vec<String>> {
    let text = format!("{message:#?}").replace("v3_and_below_", "").replace("_v3_and_below", "");
    let text = text.replace("generation_id_or_member_epoch", "generation_id");
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    let mut path = Vec::new();
    for line in text.lines().map(|line| line.trim().trim_end_matches(',')) {
        let named = line.split_once(": ").filter(|(name, _)| !name.contains('"'));
        let (name, value) = named.map_or((None, line), |(name, value)| (Some(name), value));
        if matches!(value, ")" | "]" | "}") {
            path.pop();
        } else if value.ends_with(['(', '[', '{']) {
            path.push(name);
        } else {
            let names: Vec<_> = path.iter().flatten().copied().chain(name).collect();
            let values = fields.entry(names.join(".")).or_default();
            let error = KafkaError::ALL.iter().find(|error| format!("{error:?}") == value);
            match error.filter(|_| name.is_some_and(|name| name.ends_with("error_code"))) {
                Some(error) => values.push(error.code().to_string()),
                None if matches!(value, "None" | "[]" | "\"\"" | "b\"\"") => {}
                None => values.push(value.to_owned()),
            }
        }
    }
    fields
}

/// Returns the header and the body that the second codec decodes from `frame`.
fn through_theirs<H, B>(frame: &Bytes, version: i16, case: &str) -> (H, B)
where
    H: Decodable + Encodable,
    B: Decodable + Encodable + HeaderVersion,
{
    let mut input = frame.clone();
    let header = H::decode(&mut input, B::header_version(version)).expect(case);
    let body = B::decode(&mut input, version).expect(case);
    assert!(input.is_empty(), "{case}: {} bytes are left", input.len());
    let mut output = BytesMut::new();
    header.encode(&mut output, B::header_version(version)).expect(case);
    body.encode(&mut output, version).expect(case);
    assert_eq!(output, frame, "{case}");
    (header, body)
}

fn assert_same_fields(ours: &impl Debug, theirs: &impl Debug, case: &str) {
    let (ours, theirs) = (fields(ours), fields(theirs));
    assert!(!ours.is_empty(), "{case}");
    // Only versions that the second codec lacks have these fields.
    let removed = ["topics.partitions.commit_timestamp", "results.configs.is_default"];
    for (path, values) in ours.iter().filter(|(path, _)| !removed.contains(&path.as_str())) {
        assert_eq!(Some(values), theirs.get(path), "{case}: {path}");
    }
}

fn compare<Ours, Theirs>()
where
    Ours: ApiRequest<Response: Sample> + Sample,
    Theirs: kafka_protocol::protocol::Request<Response: Debug> + Debug,
{
    let api = Ours::API;
    assert_eq!(api.key(), Theirs::KEY);
    let removed = api.versions().filter(|version| *version < Theirs::VERSIONS.min);
    for version in removed.filter(|_| api != ApiKey::Produce) {
        assert!(REMOVED.iter().any(|it| (it.0, it.1) == (api, version)), "{api:?} {version}");
    }
    // The versions that Kafka 4.0 removed have tests of their own.
    for version in api.versions().filter(|version| *version >= Theirs::VERSIONS.min) {
        // The second codec lacks ListOffsets 11, which has the layout of version 10.
        let layout = if (api, version) == (ApiKey::ListOffsets, 11) { 10 } else { version };
        for mut sampler in Sampler::variants() {
            let case = format!("{} request, version {version}, {sampler:?}", api.name());
            let client_id = (!sampler.has_nulls).then_some("client");
            let request = Ours::sample(&mut sampler);
            let frame = contents(request.encode(version, CORRELATION_ID, client_id));
            let (their_header, their_body) =
                through_theirs::<theirs::RequestHeader, Theirs>(&frame, layout, &case);
            assert_eq!(their_header.request_api_key, api.key(), "{case}");
            assert_eq!(their_header.request_api_version, version, "{case}");
            assert_eq!(their_header.correlation_id, CORRELATION_ID, "{case}");
            assert_eq!(their_header.client_id.as_deref(), client_id, "{case}");
            let (header, body) = Request::decode(frame.clone()).expect(&case);
            assert_same_fields(&body, &their_body, &case);
            assert_eq!(contents(body.encode(&header)), frame, "{case}");

            let case = case.replace("request", "response");
            let response: Response = Ours::Response::sample(&mut sampler).into();
            let frame = contents(response.encode(&header));
            let (their_header, their_body) =
                through_theirs::<theirs::ResponseHeader, Theirs::Response>(&frame, layout, &case);
            let (id, body) = Response::decode(api, version, frame.clone()).expect(&case);
            assert_eq!([id, their_header.correlation_id], [CORRELATION_ID; 2], "{case}");
            assert_same_fields(&body, &their_body, &case);
            assert_eq!(contents(body.encode(&header)), frame, "{case}");
        }
    }
}

#[test]
fn every_version_of_every_api_agrees_with_the_second_codec() {
    macro_rules! compare_all {
        ($($api:ident: $request:ident),+ $(,)?) => {
            for api in ApiKey::ALL {
                match api { $(ApiKey::$api => compare::<$request, theirs::$request>(),)+ }
            }
        };
    }
    compare_all! {
        Produce: ProduceRequest,
        Fetch: FetchRequest,
        ListOffsets: ListOffsetsRequest,
        Metadata: MetadataRequest,
        OffsetCommit: OffsetCommitRequest,
        OffsetFetch: OffsetFetchRequest,
        FindCoordinator: FindCoordinatorRequest,
        JoinGroup: JoinGroupRequest,
        Heartbeat: HeartbeatRequest,
        LeaveGroup: LeaveGroupRequest,
        SyncGroup: SyncGroupRequest,
        DescribeGroups: DescribeGroupsRequest,
        ListGroups: ListGroupsRequest,
        SaslHandshake: SaslHandshakeRequest,
        SaslAuthenticate: SaslAuthenticateRequest,
        ApiVersions: ApiVersionsRequest,
        CreateTopics: CreateTopicsRequest,
        DeleteTopics: DeleteTopicsRequest,
        DeleteRecords: DeleteRecordsRequest,
        InitProducerId: InitProducerIdRequest,
        OffsetForLeaderEpoch: OffsetForLeaderEpochRequest,
        DescribeConfigs: DescribeConfigsRequest,
        AlterConfigs: AlterConfigsRequest,
        DescribeLogDirs: DescribeLogDirsRequest,
        CreatePartitions: CreatePartitionsRequest,
        IncrementalAlterConfigs: IncrementalAlterConfigsRequest,
        DeleteGroups: DeleteGroupsRequest,
        OffsetDelete: OffsetDeleteRequest,
        DescribeAcls: DescribeAclsRequest,
        ElectLeaders: ElectLeadersRequest,
        ListPartitionReassignments: ListPartitionReassignmentsRequest,
        DescribeCluster: DescribeClusterRequest,
        UnregisterBroker: UnregisterBrokerRequest,
        AddPartitionsToTxn: AddPartitionsToTxnRequest,
        AddOffsetsToTxn: AddOffsetsToTxnRequest,
        EndTxn: EndTxnRequest,
        TxnOffsetCommit: TxnOffsetCommitRequest,
        DescribeProducers: DescribeProducersRequest,
        DescribeTransactions: DescribeTransactionsRequest,
        ListTransactions: ListTransactionsRequest,
        ConsumerGroupHeartbeat: ConsumerGroupHeartbeatRequest,
        ConsumerGroupDescribe: ConsumerGroupDescribeRequest,
    }
}

#[test]
fn the_comparison_sees_nested_and_wrapped_values() {
    let topic = theirs::fetch_request::ForgottenTopic::default()
        .with_topic(StrBytes::from_static_str("fees").into())
        .with_partitions(vec![4, 5]);
    let fields = fields(&theirs::FetchRequest::default().with_forgotten_topics_data(vec![topic]));
    assert_eq!(fields["replica_id"], ["-1"]);
    assert_eq!(fields["forgotten_topics_data.topic"], ["\"fees\""]);
    assert_eq!(fields["forgotten_topics_data.partitions"], ["4", "5"]);
}

#[test]
#[should_panic(expected = "swapped: max_wait_ms")]
fn the_comparison_detects_swapped_fields() {
    let ours = FetchRequest { max_wait_ms: 1, min_bytes: 2, ..Default::default() };
    let theirs = theirs::FetchRequest::default().with_max_wait_ms(2).with_min_bytes(1);
    assert_same_fields(&ours, &theirs, "swapped");
}

#[test]
fn error_codes_have_the_names_and_numbers_of_kafka() {
    for error in KafkaError::ALL {
        let theirs = kafka_protocol::ResponseError::try_from_code(error.code());
        let theirs = theirs.map_or_else(|| "None".to_owned(), |error| format!("{error:?}"));
        assert_eq!(format!("{error:?}"), theirs);
    }
}

#[test]
fn tagged_fields_that_are_not_declared_are_skipped() {
    let unknown = Bytes::from(vec![0xFF; 200]);
    let partition = theirs::fetch_request::FetchPartition::default()
        .with_fetch_offset(7)
        .with_replica_directory_id(Uuid::max())
        .with_unknown_tagged_field(300, unknown.clone());
    let topic = theirs::fetch_request::FetchTopic::default().with_partitions(vec![partition; 2]);
    let request = theirs::FetchRequest::default()
        .with_cluster_id(Some("cluster".into()))
        .with_topics(vec![topic])
        .with_rack_id("rack".into());
    let header = theirs::RequestHeader::default()
        .with_request_api_key(1)
        .with_request_api_version(17)
        .with_unknown_tagged_field(0, unknown);
    let mut frame = BytesMut::new();
    header.encode(&mut frame, 2).unwrap();
    request.encode(&mut frame, 17).unwrap();

    let partitions = vec![FetchPartition { fetch_offset: 7, ..Default::default() }; 2];
    let topics = vec![FetchTopic { partitions, ..Default::default() }];
    let expected = FetchRequest { topics, rack_id: "rack".into(), ..Default::default() };
    assert_eq!(Request::decode(frame.freeze()).unwrap().1, expected.into());
}

#[test]
fn the_versions_of_produce_that_kafka_removed_keep_their_layouts() {
    let topic = [&[0, 0, 0, 1][..], &[0, 1, b't'], &[0, 0, 0, 1], &[0, 0, 0, 5]].concat();
    for version in 0..=2 {
        let start = [0, 0, 0, version, 0, 0, 0, 9, 0xFF, 0xFF];
        let frame = [&start[..], &[0, 1], &[0, 0, 0, 100], &topic, &[0, 0, 0, 1, 0xAA]].concat();
        let (header, request) = Request::decode(frame.into()).unwrap();
        let (api, version) = (ApiKey::Produce, i16::from(version));
        assert_eq!(header, RequestHeader { api, version, correlation_id: 9, client_id: None });
        let partition = PartitionProduceData { index: 5, records: Some(vec![0xAA].into()) };
        let topic_data =
            vec![TopicProduceData { name: "t".into(), partition_data: vec![partition] }];
        let expected =
            ProduceRequest { acks: 1, timeout_ms: 100, topic_data, ..Default::default() };
        assert_eq!(request, expected.into());

        let partition_responses = vec![PartitionProduceResponse {
            index: 5,
            error_code: KafkaError::UnsupportedVersion,
            base_offset: 0x0101_0101_0101_0101,
            ..Default::default()
        }];
        let responses = vec![TopicProduceResponse { name: "t".into(), partition_responses }];
        let response = Response::from(ProduceResponse { responses, throttle_time_ms: 3 });
        let append_time: &[u8] = if version >= 2 { &[0xFF; 8] } else { &[] };
        let throttle_time: &[u8] = if version >= 1 { &[0, 0, 0, 3] } else { &[] };
        let expected = [&[0, 0, 0, 9][..], &topic, &[0, 35], &[1; 8], append_time, throttle_time];
        assert_eq!(contents(response.encode(&header)), expected.concat());
    }
}

#[test]
fn the_other_versions_that_kafka_removed_keep_their_layouts() {
    for &(api, version, request, response) in REMOVED {
        let start = [api.key().to_be_bytes(), version.to_be_bytes(), [0, 0], [0, 9], [0xFF; 2]];
        let frame = Bytes::from([start.as_flattened(), request].concat());
        let (header, body) = Request::decode(frame.clone()).unwrap();
        assert_eq!(contents(body.encode(&header)), frame, "{api:?}");
        let frame = Bytes::from([&[0, 0, 0, 9][..], response].concat());
        let (_, body) = Response::decode(api, version, frame.clone()).unwrap();
        assert_eq!(contents(body.encode(&header)), frame, "{api:?}");
    }
}

//! One request of the Kafka protocol, without its length.

use quipu_kafka_wire::api::*;
use quipu_kafka_wire::{ApiRequest, Request, Uuid};

use crate::input::shared;
use crate::{Seed, Verdict, samples};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let (header, request) = match Request::decode(shared(input)) {
        Ok(decoded) => decoded,
        Err(error) => {
            assert!(!error.to_string().is_empty());
            if let Some(response) = error.response() {
                let decoded =
                    ApiVersionsRequest::decode_response(0, response.into_bytes().slice(4..));
                let (correlation_id, _) = decoded.expect("a response in version 0");
                assert_eq!(correlation_id.to_be_bytes(), input[4..8]);
            }
            return Verdict::Refused;
        }
    };
    assert!(header.api.versions().contains(&header.version));
    let encoded = request.encode(&header).into_bytes().slice(4..);
    assert!(encoded.len() <= input.len(), "the encoder writes the shortest form");
    // The memory budget follows the size of the frame, so pad the frame to its original size.
    let mut padded = encoded.to_vec();
    padded.resize(input.len(), 0);
    assert_eq!(Request::decode(padded.into()), Ok((header, request)));
    Verdict::Accepted
}

/// The oldest and the newest version of each API.
pub(crate) fn seeds() -> Vec<Seed> {
    macro_rules! seeds {
        ($($name:literal: $request:expr,)+) => {
            vec![$(
                (concat!("ok-", $name, "-oldest"), encoded(&$request, Iterator::min)),
                (concat!("ok-", $name, "-newest"), encoded(&$request, Iterator::max)),
            )+]
        };
    }
    seeds! {
        "produce": produce(),
        "fetch": fetch(),
        "list-offsets": list_offsets(),
        "metadata": metadata(),
        "offset-commit": offset_commit(),
        "offset-fetch": offset_fetch(),
        "find-coordinator": FindCoordinatorRequest {
            key: group(),
            key_type: 0,
            coordinator_keys: vec![group()],
        },
        "join-group": join_group(),
        "heartbeat": HeartbeatRequest { group_id: group(), ..Default::default() },
        "leave-group": LeaveGroupRequest {
            group_id: group(),
            member_id: member(),
            members: vec![MemberIdentity { member_id: member(), ..Default::default() }],
        },
        "sync-group": sync_group(),
        "describe-groups": DescribeGroupsRequest { groups: vec![group()], ..Default::default() },
        "consumer-group-heartbeat": consumer_group_heartbeat(),
        "consumer-group-describe": ConsumerGroupDescribeRequest {
            group_ids: vec![group()],
            include_authorized_operations: false,
        },
        "list-groups": ListGroupsRequest {
            states_filter: vec!["Stable".into()],
            types_filter: vec!["classic".into()],
        },
        "delete-groups": DeleteGroupsRequest { groups_names: vec![group()] },
        "offset-delete": OffsetDeleteRequest {
            group_id: group(),
            topics: vec![OffsetDeleteRequestTopic {
                name: topic(),
                partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
            }],
        },
        "api-versions": ApiVersionsRequest {
            client_software_name: "librdkafka".into(),
            client_software_version: "2.11.0".into(),
        },
        "create-topics": create_topics(),
        "delete-topics": DeleteTopicsRequest {
            topics: vec![DeleteTopicState { name: None, topic_id: topic_id() }],
            topic_names: vec![topic()],
            timeout_ms: 1_000,
        },
        "create-partitions": create_partitions(),
        "delete-records": delete_records(),
        "alter-configs": alter_configs(),
        "incremental-alter-configs": incremental_alter_configs(),
        "init-producer-id": InitProducerIdRequest::default(),
        "add-partitions-to-txn": AddPartitionsToTxnRequest {
            transactional_id: member(),
            topics: vec![AddPartitionsToTxnTopic { name: topic(), partitions: vec![0, 1] }],
            ..Default::default()
        },
        "add-offsets-to-txn": AddOffsetsToTxnRequest { group_id: group(), ..Default::default() },
        "txn-offset-commit": TxnOffsetCommitRequest {
            group_id: group(),
            topics: vec![TxnOffsetCommitRequestTopic {
                name: topic(),
                partitions: vec![<_>::default()],
            }],
            ..Default::default()
        },
        "end-txn": EndTxnRequest { transactional_id: member(), ..Default::default() },
        "list-transactions": ListTransactionsRequest {
            state_filters: vec!["Ongoing".into()],
            producer_id_filters: vec![7],
            duration_filter: 1_000,
        },
        "describe-transactions": DescribeTransactionsRequest {
            transactional_ids: vec!["copy-0".into()],
        },
        "describe-producers": DescribeProducersRequest {
            topics: vec![DescribeProducersTopic { name: topic(), partition_indexes: vec![0] }],
        },
        "offset-for-leader-epoch": OffsetForLeaderEpochRequest {
            replica_id: -1,
            topics: vec![OffsetForLeaderTopic { topic: topic(), partitions: vec![<_>::default()] }],
        },
        "describe-acls": DescribeAclsRequest {
            resource_name_filter: Some(topic()),
            ..Default::default()
        },
        "elect-leaders": ElectLeadersRequest {
            topic_partitions: Some(vec![ElectLeadersTopic { topic: topic(), partitions: vec![0] }]),
            ..Default::default()
        },
        "list-partition-reassignments": ListPartitionReassignmentsRequest {
            timeout_ms: 1_000,
            topics: Some(vec![<_>::default()]),
        },
        "describe-cluster": DescribeClusterRequest::default(),
        "unregister-broker": UnregisterBrokerRequest { broker_id: 1 },
        "describe-configs": describe_configs(),
        "describe-log-dirs": DescribeLogDirsRequest {
            topics: Some(vec![DescribableLogDirTopic { topic: topic(), partitions: vec![0, 1] }]),
        },
    }
}

fn encoded<R: ApiRequest>(
    request: &R,
    select: fn(std::ops::RangeInclusive<i16>) -> Option<i16>,
) -> Vec<u8> {
    let version = select(R::API.versions()).expect("an API has a version");
    request.encode(version, 7, Some("billing")).into_bytes()[4..].to_vec()
}

fn topic() -> String {
    "fees".into()
}

fn topic_id() -> Uuid {
    samples::topic().get()
}

fn group() -> String {
    "sms".into()
}

fn member() -> String {
    "billing-1".into()
}

fn produce() -> ProduceRequest {
    let records = Some(samples::batch(2, b"value").bytes().clone());
    let partition_data = vec![PartitionProduceData { index: 0, records }];
    let topic_data = vec![TopicProduceData { name: topic(), partition_data }];
    ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 1_000, topic_data }
}

fn fetch() -> FetchRequest {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: topic(), topic_id: topic_id(), partitions }];
    let forgotten = ForgottenTopic { topic: topic(), topic_id: topic_id(), partitions: vec![1] };
    FetchRequest { topics, forgotten_topics_data: vec![forgotten], ..Default::default() }
}

fn list_offsets() -> ListOffsetsRequest {
    let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: topic(), partitions }];
    ListOffsetsRequest { replica_id: -1, topics, ..Default::default() }
}

fn metadata() -> MetadataRequest {
    let by_name = MetadataRequestTopic { topic_id: Uuid::nil(), name: Some(topic()) };
    let by_id = MetadataRequestTopic { topic_id: topic_id(), name: None };
    MetadataRequest { topics: Some(vec![by_name, by_id]), ..Default::default() }
}

fn offset_commit() -> OffsetCommitRequest {
    let partitions = vec![OffsetCommitRequestPartition {
        committed_offset: 42,
        committed_metadata: Some("note".into()),
        ..Default::default()
    }];
    let topics = vec![OffsetCommitRequestTopic { name: topic(), partitions }];
    OffsetCommitRequest { group_id: group(), topics, ..Default::default() }
}

fn offset_fetch() -> OffsetFetchRequest {
    let topics = Some(vec![OffsetFetchRequestTopic { name: topic(), partition_indexes: vec![0] }]);
    let of_group =
        OffsetFetchRequestGroup { group_id: group(), topics: topics.clone(), ..Default::default() };
    OffsetFetchRequest { group_id: group(), topics, groups: vec![of_group], require_stable: true }
}

fn join_group() -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: group(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 300_000,
        member_id: member(),
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), metadata: "fees".into() }],
        group_instance_id: Some("red".into()),
        reason: None,
    }
}

fn sync_group() -> SyncGroupRequest {
    let assignment = SyncGroupRequestAssignment { member_id: member(), assignment: "0".into() };
    SyncGroupRequest {
        group_id: group(),
        member_id: member(),
        protocol_name: Some("range".into()),
        assignments: vec![assignment],
        ..Default::default()
    }
}

fn consumer_group_heartbeat() -> ConsumerGroupHeartbeatRequest {
    let owned = HeartbeatTopicPartitions { topic_id: Uuid::max(), partitions: vec![0] };
    ConsumerGroupHeartbeatRequest {
        group_id: group(),
        member_id: member(),
        member_epoch: 1,
        subscribed_topic_names: Some(vec![topic()]),
        subscribed_topic_regex: Some("f.*".into()),
        topic_partitions: Some(vec![owned]),
        ..Default::default()
    }
}

fn create_topics() -> CreateTopicsRequest {
    let config = CreatableTopicConfig { name: "retention.ms".into(), value: Some("60000".into()) };
    let topic = CreatableTopic {
        name: topic(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1] }],
        configs: vec![config],
    };
    CreateTopicsRequest { topics: vec![topic], ..Default::default() }
}

fn create_partitions() -> CreatePartitionsRequest {
    let assignments = Some(vec![CreatePartitionsAssignment { broker_ids: vec![1] }]);
    let topics = vec![CreatePartitionsTopic { name: topic(), count: 2, assignments }];
    CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only: false }
}

fn delete_records() -> DeleteRecordsRequest {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: topic(), partitions }];
    DeleteRecordsRequest { topics, timeout_ms: 1_000 }
}

fn alter_configs() -> AlterConfigsRequest {
    let configs = vec![AlterableConfig { name: "retention.ms".into(), value: Some("-1".into()) }];
    let resource = AlterConfigsResource { resource_type: 2, resource_name: topic(), configs };
    AlterConfigsRequest { resources: vec![resource], validate_only: false }
}

fn incremental_alter_configs() -> IncrementalAlterConfigsRequest {
    let configs = vec![IncrementalAlterableConfig {
        name: "cleanup.policy".into(),
        config_operation: 2,
        value: Some("compact".into()),
    }];
    let resource =
        IncrementalAlterConfigsResource { resource_type: 2, resource_name: topic(), configs };
    IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: true }
}

fn describe_configs() -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource {
        resource_type: 2,
        resource_name: topic(),
        configuration_keys: Some(vec!["retention.ms".into()]),
    };
    DescribeConfigsRequest { resources: vec![resource], ..Default::default() }
}

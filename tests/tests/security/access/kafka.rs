//! Logins and rules on the Kafka port. The connections are plain text on loopback; `tests/kafka`
//! covers TLS with real clients.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quipu_kafka_wire::api::*;
use quipu_kafka_wire::{ApiKey, KafkaError, Request, RequestHeader, Response};
use quipu_proto::v1;
use quipu_runtime::free_ports;
use quipu_testkit::{
    GroupMember, KafkaConnection, TransactionRequest, TransactionalProducer, read_all, until,
};
use quipu_types::ProducerId;

use super::connection::{denied, denied_unnamed};
use super::consumers::client;
use super::{EVENT, Site, requests};
use crate::api::bad_input::batch::Batch;
use crate::kafka::requests::*;
use crate::security::secured::WAIT;

const TOPIC: &str = "secrets";
const GROUP: &str = "auditors";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kafka_port_requires_a_login_and_applies_the_rules() -> Result<()> {
    let kafka = format!("listeners.kafka={}", free_ports(1)?[0]);
    let settings = ["tls.client=accept", "auth.client=require", "kafka.create-topics=true", &kafka];
    let site = Site::start(1, &settings).await?;
    site.topic(TOPIC).await?;
    cases! {
        site;
        no_request_passes_before_a_login
        a_wrong_login_is_rejected_with_one_text
        a_login_without_headers_works
        a_user_without_rules_gets_nothing_from_any_api
        a_producer_id_works_only_for_the_principal_that_received_it
        a_transaction_needs_rights_on_its_id_topics_and_groups
        only_its_principal_acts_as_a_member_on_both_ports
        only_its_principal_acts_as_a_member_of_the_consumer_protocol
        a_heartbeat_subscribes_only_to_permitted_topics
        a_classic_member_needs_subscribe_to_share_a_group
        rules_apply_immediately_and_a_revoked_token_closes_its_connections
        a_group_shows_only_the_topics_that_the_caller_may_see_on_both_ports
    }
    site.end();
    Ok(())
}

pub(crate) async fn connect(site: &Site) -> Result<KafkaConnection> {
    let address = site.secured.cluster.nodes()[0].flag("listeners.kafka").context("no port")?;
    KafkaConnection::connect(address.parse::<SocketAddr>()?).await
}

async fn choose(site: &Site, version: i16, mechanism: &str) -> Result<(KafkaConnection, i16)> {
    let mut kafka = connect(site).await?;
    kafka.call(4, ApiVersionsRequest::default()).await?;
    let response =
        kafka.call(version, SaslHandshakeRequest { mechanism: mechanism.into() }).await?;
    let mechanisms = ["PLAIN", "OAUTHBEARER", "SCRAM-SHA-256", "SCRAM-SHA-512"];
    ensure!(response.mechanisms == mechanisms, "{response:?}");
    Ok((kafka, response.error_code.code()))
}

fn plain(user: &str, token: &str) -> SaslAuthenticateRequest {
    SaslAuthenticateRequest { auth_bytes: format!("\0{user}\0{token}").into() }
}

pub(crate) async fn log_in(site: &Site, user: &str, token: &str) -> Result<KafkaConnection> {
    let (mut kafka, _) = choose(site, 1, "PLAIN").await?;
    let response = kafka.call(2, plain(user, token)).await?;
    ensure!(response.error_code == KafkaError::None, "{response:?}");
    Ok(kafka)
}

/// A request that would read or change [`TOPIC`] or [`GROUP`], and the code of its denial. Without a
/// code, the response must omit them. The match is exhaustive, so a new API cannot be forgotten.
pub(super) fn attempt(api: ApiKey) -> Option<(Request, Option<KafkaError>)> {
    use KafkaError::{
        ClusterAuthorizationFailed as CLUSTER, GroupAuthorizationFailed as ON_GROUP,
        TopicAuthorizationFailed as ON_TOPIC, TransactionalIdAuthorizationFailed as ON_ID,
    };
    let (name, group_id) = (TOPIC.to_owned(), GROUP.to_owned());
    let timeout_ms = 60_000;
    let denied = |request: Request, code| Some((request, Some(code)));
    let producer = TransactionalProducer::new("audit-0", 1, 0);
    match api {
        ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => None,
        ApiKey::DescribeCluster => Some((DescribeClusterRequest::default().into(), None)),
        ApiKey::ListGroups => Some((ListGroupsRequest::default().into(), None)),
        ApiKey::Produce => {
            denied(produce_request(TOPIC, Some(requests::batch().into())).into(), ON_TOPIC)
        }
        ApiKey::Fetch => denied(fetch_request(TOPIC, 0).into(), ON_TOPIC),
        ApiKey::ListOffsets => {
            let topics = vec![ListOffsetsTopic { name, partitions: vec![<_>::default()] }];
            denied(ListOffsetsRequest { topics, ..<_>::default() }.into(), ON_TOPIC)
        }
        ApiKey::OffsetForLeaderEpoch => {
            let partitions = vec![<_>::default()];
            let topics = vec![OffsetForLeaderTopic { topic: name, partitions }];
            denied(OffsetForLeaderEpochRequest { topics, replica_id: -1 }.into(), ON_TOPIC)
        }
        ApiKey::Metadata => denied(metadata_request([TOPIC]).into(), ON_TOPIC),
        ApiKey::CreateTopics => {
            let topics = vec![new_topic("new", &[])];
            denied(CreateTopicsRequest { topics, ..<_>::default() }.into(), ON_TOPIC)
        }
        ApiKey::DeleteTopics => {
            let topics = vec![DeleteTopicState { name: Some(name), ..<_>::default() }];
            denied(DeleteTopicsRequest { topics, ..<_>::default() }.into(), ON_TOPIC)
        }
        ApiKey::DeleteRecords => {
            let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 1 }];
            let topics = vec![DeleteRecordsTopic { name, partitions }];
            denied(DeleteRecordsRequest { topics, timeout_ms }.into(), ON_TOPIC)
        }
        ApiKey::CreatePartitions => {
            let topics = vec![CreatePartitionsTopic { name, count: 2, assignments: None }];
            denied(CreatePartitionsRequest { topics, ..<_>::default() }.into(), ON_TOPIC)
        }
        ApiKey::AlterConfigs => {
            let resources = vec![AlterConfigsResource {
                resource_type: 2,
                resource_name: name,
                configs: vec![],
            }];
            denied(AlterConfigsRequest { resources, validate_only: false }.into(), ON_TOPIC)
        }
        ApiKey::IncrementalAlterConfigs => {
            let resources = vec![change(TOPIC, &[("retention.ms", 0, Some("60000"))])];
            denied(
                IncrementalAlterConfigsRequest { resources, validate_only: false }.into(),
                ON_TOPIC,
            )
        }
        ApiKey::DescribeConfigs => {
            let node = DescribeConfigsResource {
                resource_type: 4,
                resource_name: "1".into(),
                ..<_>::default()
            };
            let topic =
                DescribeConfigsResource { resource_type: 2, resource_name: name, ..<_>::default() };
            denied(
                DescribeConfigsRequest { resources: vec![node, topic], ..<_>::default() }.into(),
                CLUSTER,
            )
        }
        ApiKey::DescribeLogDirs => denied(DescribeLogDirsRequest { topics: None }.into(), CLUSTER),
        ApiKey::UnregisterBroker => denied(UnregisterBrokerRequest::default().into(), CLUSTER),
        ApiKey::DescribeAcls => denied(DescribeAclsRequest::default().into(), CLUSTER),
        ApiKey::ElectLeaders => denied(ElectLeadersRequest::default().into(), CLUSTER),
        ApiKey::ListPartitionReassignments => {
            denied(ListPartitionReassignmentsRequest::default().into(), CLUSTER)
        }
        ApiKey::InitProducerId => denied(InitProducerIdRequest::default().into(), CLUSTER),
        ApiKey::AddPartitionsToTxn => denied(producer.add_partitions(&[(TOPIC, 0)]).into(), ON_ID),
        ApiKey::AddOffsetsToTxn => denied(producer.add_group(GROUP).into(), ON_ID),
        ApiKey::TxnOffsetCommit => denied(producer.stage(GROUP, &[(TOPIC, 0, 1)]).into(), ON_ID),
        ApiKey::EndTxn => denied(producer.end(true).into(), ON_ID),
        ApiKey::ListTransactions => Some((ListTransactionsRequest::default().into(), None)),
        ApiKey::DescribeTransactions => {
            denied(DescribeTransactionsRequest { transactional_ids: vec![group_id] }.into(), ON_ID)
        }
        ApiKey::DescribeProducers => {
            let topics = vec![DescribeProducersTopic { name, partition_indexes: vec![0] }];
            denied(DescribeProducersRequest { topics }.into(), ON_TOPIC)
        }
        ApiKey::FindCoordinator => {
            let coordinator_keys = vec![group_id];
            denied(FindCoordinatorRequest { coordinator_keys, ..<_>::default() }.into(), ON_GROUP)
        }
        ApiKey::JoinGroup => {
            denied(JoinGroupRequest { group_id, ..<_>::default() }.into(), ON_GROUP)
        }
        ApiKey::SyncGroup => {
            let member_id = "member".to_owned();
            denied(SyncGroupRequest { group_id, member_id, ..<_>::default() }.into(), ON_GROUP)
        }
        ApiKey::Heartbeat => {
            denied(HeartbeatRequest { group_id, ..<_>::default() }.into(), ON_GROUP)
        }
        ApiKey::ConsumerGroupHeartbeat => {
            denied(GroupMember::new(GROUP, "member", &[TOPIC]).full().into(), ON_GROUP)
        }
        ApiKey::ConsumerGroupDescribe => {
            let group_ids = vec![group_id];
            denied(ConsumerGroupDescribeRequest { group_ids, ..<_>::default() }.into(), ON_GROUP)
        }
        ApiKey::LeaveGroup => {
            denied(LeaveGroupRequest { group_id, ..<_>::default() }.into(), ON_GROUP)
        }
        ApiKey::OffsetCommit => {
            let topics = vec![OffsetCommitRequestTopic { name, partitions: vec![<_>::default()] }];
            denied(OffsetCommitRequest { group_id, topics, ..<_>::default() }.into(), ON_GROUP)
        }
        ApiKey::OffsetFetch => {
            let groups = vec![OffsetFetchRequestGroup { group_id, topics: None, ..<_>::default() }];
            denied(OffsetFetchRequest { groups, ..<_>::default() }.into(), ON_GROUP)
        }
        ApiKey::OffsetDelete => {
            let topics = vec![OffsetDeleteRequestTopic { name, partitions: vec![<_>::default()] }];
            denied(OffsetDeleteRequest { group_id, topics }.into(), ON_GROUP)
        }
        ApiKey::DescribeGroups => denied(
            DescribeGroupsRequest { groups: vec![group_id], ..<_>::default() }.into(),
            ON_GROUP,
        ),
        ApiKey::DeleteGroups => {
            denied(DeleteGroupsRequest { groups_names: vec![group_id] }.into(), ON_GROUP)
        }
    }
}

/// The newest version that identifies topics by name, and the request's frame in that version.
pub(super) fn encode(api: ApiKey, request: &Request) -> (i16, Bytes) {
    let version = if api == ApiKey::Fetch { 12 } else { *api.versions().end() };
    let header = RequestHeader { api, version, correlation_id: 0, client_id: None };
    (version, request.encode(&header).into_bytes())
}

/// Sends a request, and returns its version.
async fn send(kafka: &mut KafkaConnection, api: ApiKey, request: &Request) -> Result<i16> {
    let (version, frame) = encode(api, request);
    kafka.write(&frame).await?;
    Ok(version)
}

async fn no_request_passes_before_a_login(site: &Site) -> Result<()> {
    for &api in ApiKey::ALL {
        let Some((request, _)) = attempt(api) else { continue };
        for mut kafka in [connect(site).await?, choose(site, 1, "PLAIN").await?.0] {
            send(&mut kafka, api, &request).await?;
            kafka.closed().await.context(api.name())?;
        }
    }
    Ok(())
}

async fn a_wrong_login_is_rejected_with_one_text(site: &Site) -> Result<()> {
    site.set_rules("desk", &[], &[]).await?;
    let token = site.token("desk").await?;
    let mut texts = Vec::new();
    let malformed = SaslAuthenticateRequest { auth_bytes: token.clone().into() };
    for request in [plain("desk", "wrong"), plain("admin", &token), plain(&token, ""), malformed] {
        let (mut kafka, _) = choose(site, 1, "PLAIN").await?;
        let response = kafka.call(2, request).await?;
        ensure!(response.error_code == KafkaError::SaslAuthenticationFailed, "{response:?}");
        texts.push(response.error_message);
        kafka.is_refused().await?;
    }
    ensure!(texts.iter().all(|text| *text == texts[0]), "{texts:?}");
    ensure!(!site.secured.cluster.nodes()[0].log().contains(&token), "the token is in the log");

    let (kafka, code) = choose(site, 1, "GSSAPI").await?;
    ensure!(code == 33, "{code}");
    kafka.is_refused().await?;
    // SaslAuthenticate needs a handshake, and cannot change the user of a connection.
    for mut kafka in [connect(site).await?, log_in(site, "desk", &token).await?] {
        let response = kafka.call(2, plain("desk", &token)).await?;
        ensure!(response.error_code == KafkaError::IllegalSaslState, "{response:?}");
        kafka.is_refused().await?;
    }
    Ok(())
}

async fn a_login_without_headers_works(site: &Site) -> Result<()> {
    site.set_rules("old", &["subscribe:secrets"], &[]).await?;
    let frame = |token: &str| {
        let message = plain("old", token).auth_bytes;
        anyhow::Ok([&u32::try_from(message.len())?.to_be_bytes()[..], &message].concat())
    };
    let (mut kafka, _) = choose(site, 0, "PLAIN").await?;
    kafka.write(&frame(&site.token("old").await?)?).await?;
    ensure!(kafka.read_frame().await?.is_empty());
    ensure!(batches(&fetch(&mut kafka, fetch_request(TOPIC, 0)).await?)?.len() == 1);
    for invalid in [frame("wrong")?, vec![0x7F; 4]] {
        let (mut kafka, _) = choose(site, 0, "PLAIN").await?;
        kafka.write(&invalid).await?;
        kafka.is_refused().await?;
    }
    Ok(())
}

async fn a_user_without_rules_gets_nothing_from_any_api(site: &Site) -> Result<()> {
    site.set_rules("reader", &["subscribe:secrets", "join:auditors"], &[]).await?;
    let mut reader = log_in(site, "reader", &site.token("reader").await?).await?;
    let (commit, _) = attempt(ApiKey::OffsetCommit).context("no request")?;
    send(&mut reader, ApiKey::OffsetCommit, &commit).await?;
    reader.read_frame().await?;
    let groups = reader.call(5, ListGroupsRequest::default()).await?.groups;
    ensure!(groups.len() == 1, "{groups:?}");
    TransactionalProducer::init(&mut reader, GROUP, 60_000).await?;

    site.set_rules("visitor", &[], &[]).await?;
    let mut kafka = log_in(site, "visitor", &site.token("visitor").await?).await?;
    for &api in ApiKey::ALL {
        let Some((request, code)) = attempt(api) else { continue };
        let version = send(&mut kafka, api, &request).await?;
        let (_, response) = Response::decode(api, version, kafka.read_frame().await?.into())?;
        let text = format!("{response:?}");
        let is_denied = match code {
            Some(code) => text.contains(&format!("error_code: {code:?}")),
            None => !text.contains(TOPIC) && !text.contains(GROUP),
        };
        ensure!(is_denied && !text.contains(EVENT) && !text.contains("segment.ms"), "{text}");
    }
    let all = kafka.call(12, MetadataRequest { topics: None, ..<_>::default() }).await?;
    ensure!(all.topics.is_empty(), "{all:?}");
    ensure!(read_all(&site.client, TOPIC).await?.len() == 1);
    Ok(())
}

async fn a_producer_id_works_only_for_the_principal_that_received_it(site: &Site) -> Result<()> {
    site.topic("results").await?;
    let user = async |name| {
        site.set_rules(name, &["publish:results"], &[]).await?;
        log_in(site, name, &site.token(name).await?).await
    };
    let (mut lab, mut other) = (user("lab").await?, user("other").await?);
    let id = lab.call(5, InitProducerIdRequest::default()).await?.producer_id;
    let batch = |value: &str, epoch, sequence| {
        Batch::with_values(&[value]).producer((id, epoch), sequence).done()
    };
    ensure!(append(&mut lab, "results", batch("lab-1", 0, 0)).await? == 1);
    // The next sequence, and an epoch that would fence the owner.
    for forged in [batch("forged", 0, 1), batch("forged", 1, 0)] {
        let refused = produce(&mut other, produce_request("results", Some(forged))).await?;
        ensure!(refused.error_code == KafkaError::TopicAuthorizationFailed, "{refused:?}");
    }
    let denials = site.client.admin().list_denials().await?.denials;
    ensure!(denials.iter().any(|it| it.principal == "other"), "{denials:?}");

    let importer = client(site, "importer", &["publish:results"], &[]).await?;
    let fenced = importer.producer().fence(ProducerId::new(id), "results").await;
    ensure!(fenced.as_ref().is_err_and(quipu_client::Error::is_denied), "{fenced:?}");

    ensure!(append(&mut lab, "results", batch("lab-2", 0, 1)).await? == 2);
    let stored = read_all(&site.client, "results").await?.pop().and_then(|it| it.value);
    ensure!(stored.as_deref() == Some(b"lab-2".as_slice()), "{stored:?}");
    Ok(())
}

async fn a_transaction_needs_rights_on_its_id_topics_and_groups(site: &Site) -> Result<()> {
    use KafkaError as K;
    site.topic("invoices").await?;
    site.set_rules("billing", &["join:billing*", "publish:invoices"], &[]).await?;
    let mut kafka = log_in(site, "billing", &site.token("billing").await?).await?;
    let foreign = TransactionalProducer::new("payroll", -1, -1).reinit(60_000);
    ensure!(kafka.transact(&foreign).await? == K::TransactionalIdAuthorizationFailed);
    let coordinator_keys = vec!["payroll".into(), "billing-0".into()];
    let request = FindCoordinatorRequest { key_type: 1, coordinator_keys, ..<_>::default() };
    let found = kafka.call(6, request).await?.coordinators;
    let codes = found.iter().map(|it| it.error_code);
    ensure!(codes.eq([K::TransactionalIdAuthorizationFailed, K::None]), "{found:?}");

    let mut producer = TransactionalProducer::init(&mut kafka, "billing-0", 60_000).await?;
    let added = kafka.call(3, producer.add_partitions(&[("invoices", 0), (TOPIC, 0)])).await?;
    let codes = AddPartitionsToTxnRequest::codes(&added);
    ensure!(codes == [K::OperationNotAttempted, K::TopicAuthorizationFailed], "{codes:?}");
    let positions = [("invoices", 0, 1)];
    let codes = [
        kafka.transact(&producer.add_group(GROUP)).await?,
        kafka.transact(&producer.stage(GROUP, &positions)).await?,
        kafka.transact(&producer.add_group("billing")).await?,
        kafka.transact(&producer.stage("billing", &positions)).await?,
        kafka.transact(&producer.add_partitions(&[("invoices", 0)])).await?,
        kafka.transact(&producer.produce("invoices", 0, &["paid"])).await?,
        kafka.transact(&producer.end(true)).await?,
    ];
    ensure!(codes.map(K::code) == [30, 30, 0, 29, 0, 0, 0], "{codes:?}");
    Ok(())
}

async fn rules_apply_immediately_and_a_revoked_token_closes_its_connections(
    site: &Site,
) -> Result<()> {
    site.topic("fees").await?;
    site.set_rules("fees", &["publish:fees"], &[]).await?;
    let token = site.token("fees").await?;
    let (mut kafka, idle) =
        (log_in(site, "fees", &token).await?, log_in(site, "fees", &token).await?);
    ensure!(append(&mut kafka, "fees", requests::batch().into()).await? == 1);
    let fetched = fetch(&mut kafka, fetch_request("fees", 0)).await?;
    ensure!(fetched.error_code == KafkaError::TopicAuthorizationFailed, "{fetched:?}");
    site.set_rules("fees", &["subscribe:fees"], &[]).await?;
    ensure!(batches(&fetch(&mut kafka, fetch_request("fees", 0)).await?)?.len() == 2);

    site.revoke(&token).await?;
    idle.closed().await?;
    kafka.closed().await?;
    let (mut kafka, _) = choose(site, 1, "PLAIN").await?;
    let response = kafka.call(2, plain("fees", &token)).await?;
    ensure!(response.error_code == KafkaError::SaslAuthenticationFailed, "{response:?}");
    Ok(())
}

async fn a_group_shows_only_the_topics_that_the_caller_may_see_on_both_ports(
    site: &Site,
) -> Result<()> {
    let (open, sealed) = (site.topic("court.open").await?, site.topic("court.sealed").await?);
    for id in [&open, &sealed] {
        site.as_admin(1).await?.call(requests::commit("shared", id, 1)).await?;
    }
    let mut member =
        site.client.subscribe(["court.open", "court.sealed"]).group("shared").join().await?;
    site.publish("court.sealed", "new").await?;
    member.next().await.context("the consumer has ended")??;

    let viewer =
        site.user("watcher", &["inspect", "describe:*"], &["describe:court.sealed"]).await?;
    let mut kafka = log_in(site, "watcher", &site.token("watcher").await?).await?;
    let group =
        OffsetFetchRequestGroup { group_id: "shared".into(), topics: None, ..<_>::default() };
    let positions = OffsetFetchRequest { groups: vec![group], ..<_>::default() };
    let members = DescribeGroupsRequest { groups: vec!["shared".into()], ..<_>::default() };
    let consumers =
        ConsumerGroupDescribeRequest { group_ids: vec!["shared".into()], ..<_>::default() };
    for text in [
        format!("{:?}", viewer.call(requests::describe_group("shared")).await?),
        format!("{:?}", kafka.call(8, positions).await?),
        format!("{:?}", kafka.call(5, members).await?),
        format!("{:?}", kafka.call(1, consumers).await?),
    ] {
        ensure!(text.contains("court.open") && !text.contains("court.sealed"), "{text}");
    }
    let stored = viewer.call(requests::offsets("shared")).await?.offsets;
    ensure!(stored.iter().map(|it| &it.topic_id).eq([&open]), "{stored:?}");
    let named = v1::TopicPartitions { topic_id: sealed, partitions: vec![0], ..<_>::default() };
    let by_id = v1::FetchOffsetsRequest { partitions: vec![named], ..requests::offsets("shared") };
    denied_unnamed(viewer.call(by_id).await, "describe")?;
    Ok(())
}

async fn only_its_principal_acts_as_a_member_on_both_ports(site: &Site) -> Result<()> {
    let rules = ["join:team.*", "subscribe:secrets"];
    let (ana, mal) = (site.user("ana", &rules, &[]).await?, site.user("mal", &rules, &[]).await?);
    let join = |member: &str| {
        let mut join = requests::join("team.native", TOPIC);
        join.subscription.get_or_insert_default().instance_id = "red".into();
        v1::JoinRequest { member_id: member.into(), ..join }
    };
    ana.call(join("first")).await?;
    denied(mal.call(join("second")).await, "join:team.native")?;

    let (group, red) = (|| "team.classic".to_owned(), || Some("red".to_owned()));
    let join = JoinGroupRequest {
        group_id: group(),
        group_instance_id: red(),
        session_timeout_ms: 120_000,
        rebalance_timeout_ms: 120_000,
        protocol_type: "connect".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "a".into(), ..<_>::default() }],
        ..<_>::default()
    };
    let mut ana = log_in(site, "ana", &site.token("ana").await?).await?;
    let JoinGroupResponse { member_id, generation_id, .. } = ana.call(5, join.clone()).await?;
    let id = || member_id.clone();
    let sync =
        SyncGroupRequest { group_id: group(), member_id: id(), generation_id, ..<_>::default() };
    let beat =
        HeartbeatRequest { group_id: group(), member_id: id(), generation_id, ..<_>::default() };
    let leave = LeaveGroupRequest { group_id: group(), member_id: id(), ..<_>::default() };
    let topics =
        vec![OffsetCommitRequestTopic { name: TOPIC.into(), partitions: vec![<_>::default()] }];
    let commit =
        OffsetCommitRequest { group_id: group(), member_id: id(), topics, ..<_>::default() };
    let mut mal = log_in(site, "mal", &site.token("mal").await?).await?;
    let codes = [
        mal.call(3, sync.clone()).await?.error_code,
        mal.call(3, beat).await?.error_code,
        mal.call(7, commit).await?.topics[0].partitions[0].error_code,
        mal.call(2, leave.clone()).await?.error_code,
        mal.call(5, join).await?.error_code,
    ];
    ensure!(codes == [KafkaError::GroupAuthorizationFailed; 5], "{codes:?}");
    ensure!(ana.call(3, sync).await?.error_code == KafkaError::None);
    site.set_rules("mal", &["join:team.*", "reset:team.*"], &[]).await?;
    ensure!(mal.call(2, leave).await?.error_code == KafkaError::None);
    Ok(())
}

async fn only_its_principal_acts_as_a_member_of_the_consumer_protocol(site: &Site) -> Result<()> {
    let user = async |name| {
        site.set_rules(name, &["join:crew", "subscribe:secrets"], &[]).await?;
        log_in(site, name, &site.token(name).await?).await
    };
    let mut owner = user("ida").await?;
    let mut other = user("eve").await?;
    let mut member = GroupMember::new("crew", "first", &[TOPIC]);
    member.instance = Some("red".to_owned());
    let join = member.full();
    ensure!(member.beat(&mut owner).await?.error_code == KafkaError::None);

    let replace = ConsumerGroupHeartbeatRequest { member_id: "second".into(), ..join.clone() };
    let red = MemberIdentity { group_instance_id: member.instance.clone(), ..<_>::default() };
    let remove =
        LeaveGroupRequest { group_id: "crew".into(), members: vec![red], ..<_>::default() };
    let codes = [
        other.attempt(&join).await?,
        other.attempt(&replace).await?,
        other.attempt(&member.brief()).await?,
        other.attempt(&member.commit(&[(TOPIC, 0, 1)])).await?,
        other.attempt(&member.leave()).await?,
        other.call(5, remove).await?.error_code,
    ];
    ensure!(codes == [KafkaError::GroupAuthorizationFailed; 6], "{codes:?}");

    let response = owner.call(1, member.brief()).await?;
    ensure!(response.member_epoch == member.epoch, "{response:?}");
    Ok(())
}

async fn a_heartbeat_subscribes_only_to_permitted_topics(site: &Site) -> Result<()> {
    site.topic("seats").await?;
    site.set_rules("usher", &["join:ushers", "subscribe:seats"], &[]).await?;
    let mut kafka = log_in(site, "usher", &site.token("usher").await?).await?;
    let mut member = GroupMember::new("ushers", "first", &[TOPIC]);
    ensure!(kafka.transact(&member.full()).await? == KafkaError::TopicAuthorizationFailed);

    member.topics.clear();
    member.regex = Some("seats|secrets".to_owned());
    let response = member.beat(&mut kafka).await?;
    let seats = kafka.call(12, metadata_request(["seats"])).await?.topics[0].topic_id;
    ensure!(member.assigned.iter().eq([&(seats, 0)]), "{response:?}");

    member.topics.push(TOPIC.to_owned());
    ensure!(kafka.attempt(&member.full()).await? == KafkaError::TopicAuthorizationFailed);

    // A repeated join would keep the partition that the member owns.
    site.set_rules("usher", &["join:ushers"], &[]).await?;
    let mut again = GroupMember::new("ushers", "first", &[]);
    again.regex = Some("none".to_owned());
    ensure!(kafka.attempt(&again.full()).await? == KafkaError::TopicAuthorizationFailed);
    Ok(())
}

async fn a_classic_member_needs_subscribe_to_share_a_group(site: &Site) -> Result<()> {
    const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x07secrets\xff\xff\xff\xff";
    site.set_rules("porter", &["join:porters", "subscribe:secrets"], &[]).await?;
    let token = site.token("porter").await?;
    let mut kafka = log_in(site, "porter", &token).await?;
    let group = || "porters".to_owned();
    let range = JoinGroupRequestProtocol { name: "range".into(), metadata: SUBSCRIPTION.into() };
    let join = JoinGroupRequest {
        group_id: group(),
        session_timeout_ms: 120_000,
        protocol_type: "consumer".into(),
        protocols: vec![range],
        ..<_>::default()
    };
    let JoinGroupResponse { member_id, generation_id, .. } = kafka.call(3, join.clone()).await?;
    let id = || member_id.clone();
    let sync =
        SyncGroupRequest { group_id: group(), member_id: id(), generation_id, ..<_>::default() };
    let beat =
        HeartbeatRequest { group_id: group(), member_id: id(), generation_id, ..<_>::default() };
    ensure!(kafka.call(3, sync.clone()).await?.error_code == KafkaError::None);

    site.set_rules("porter", &["join:porters"], &[]).await?;
    ensure!(kafka.call(3, beat.clone()).await?.error_code == KafkaError::None, "it is alone");

    site.set_rules("guard", &["join:porters", "subscribe:secrets"], &[]).await?;
    let mut guard = log_in(site, "guard", &site.token("guard").await?).await?;
    let denial = until("a denied heartbeat", WAIT, async || {
        let mut porter = log_in(site, "porter", &token).await?;
        let code = porter.call(3, beat.clone()).await?.error_code;
        ensure!(code == KafkaError::GroupAuthorizationFailed, "{code:?}");
        Ok(())
    });
    tokio::select! {
        joined = guard.call(3, join.clone()) => bail!("the join did not wait: {joined:?}"),
        result = denial => result?,
    }

    let codes = [
        kafka.call(3, sync).await?.error_code,
        kafka.call(3, beat).await?.error_code,
        kafka.call(3, join).await?.error_code,
    ];
    ensure!(codes == [KafkaError::GroupAuthorizationFailed; 3], "{codes:?}");
    Ok(())
}

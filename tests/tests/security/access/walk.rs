//! Calls every method in the protobuf descriptors, so that a new method cannot go unchecked.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use prost_types::FileDescriptorSet;
use quipu_proto::{Rpc, v1};
use tonic::Code;

use super::connection::{Connection, DENIED, Reply, UNAUTHENTICATED, decoded, denied, refused};
use super::requests;
use super::{EVENT, Site, token_id, user};
use crate::security::audit::recording::recorded;

const TOPIC: &str = "fees";
const GROUP: &str = "billing";
const POLICY: &str = "court.*";
const CALLER: &str = "newcomer";
const OTHER: &str = "colleague";
const HEALTH: &str = "/grpc.health.v1.Health/Check";
const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
/// The reflection request `list_services`.
const LIST_SERVICES: [u8; 2] = [0x3a, 0];

/// A valid request.
struct Probe {
    path: &'static str,
    request: Vec<u8>,
    /// The rules that it needs, in the order in which they are checked.
    needs: &'static [&'static str],
    /// Decodes a response, and tells whether a user without rules may get it.
    is_harmless: Box<dyn Fn(Bytes) -> Reply<bool>>,
}

/// A request that is denied without these rules.
fn guarded<C: Rpc>(needs: &'static [&'static str], request: C) -> Probe {
    Probe { needs, ..open(request, |_| false) }
}

/// A request that needs only a login.
fn open<C: Rpc>(request: C, is_harmless: impl Fn(C::Response) -> bool + 'static) -> Probe {
    let decode: fn(Bytes) -> Reply<C::Response> = decoded::<C>;
    let is_harmless = Box::new(move |bytes| decode(bytes).map(&is_harmless));
    Probe { path: C::PATH, request: request.encode_to_vec(), needs: &[], is_harmless }
}

fn of_records_and_groups(id: &Bytes) -> Vec<Probe> {
    let at = Some(v1::offset_query::At::Latest(v1::Latest {}));
    let queries = vec![v1::OffsetQuery { topic_id: id.clone(), partition: 0, at }];
    let offsets = requests::commit(GROUP, id, 0).offsets;
    let reset = v1::ResetOffsetsRequest { group: GROUP.into(), offsets, ..<_>::default() };
    let of_topic =
        v1::TopicPartitions { topic_id: id.clone(), partitions: vec![0], ..<_>::default() };
    let partitions = vec![of_topic];
    let delete = v1::DeleteOffsetsRequest { group: GROUP.into(), partitions, timeout_ms: 0 };
    vec![
        guarded(&["publish:fees"], requests::produce(&[id])),
        guarded(&["subscribe:fees"], requests::fetch(id, 0)),
        guarded(&["subscribe:fees"], requests::search(id, TOPIC)),
        guarded(
            &["subscribe:fees"],
            v1::ListErasedRequest {
                topic: TOPIC.into(),
                topic_id: id.clone(),
                records: Vec::new(),
            },
        ),
        guarded(&["describe:fees"], v1::ListOffsetsRequest { queries, timeout_ms: 0 }),
        guarded(&["publish:fees"], v1::InitProducerRequest {}),
        guarded(&["join:billing", "subscribe:fees"], requests::commit(GROUP, id, 0)),
        guarded(&["join:billing"], requests::offsets(GROUP)),
        open(requests::offsets("quipu.dlq"), |it| it.offsets.is_empty()),
        open(v1::ListGroupsRequest {}, |it| it.groups.is_empty()),
        open(
            v1::SummaryRequest { all: true, chart: Some(<_>::default()), ..<_>::default() },
            |it| {
                it.chart.is_none()
                    && it.troubles.iter().all(|trouble| trouble.node.is_some())
                    && it.topics.is_empty()
                    && it.groups.is_empty()
                    && it.bytes_in.is_none()
            },
        ),
        guarded(&["join:billing"], requests::describe_group(GROUP)),
        guarded(&["reset:billing", "subscribe:fees"], delete),
        guarded(&["reset:billing", "subscribe:fees"], reset),
        guarded(&["forget:billing"], v1::DeleteGroupRequest { group: GROUP.into(), timeout_ms: 0 }),
        guarded(&["join:billing", "subscribe:fees"], requests::join(GROUP, TOPIC)),
    ]
}

/// The transactional id is the group's name. `Init` comes last, because it replaces the producer.
fn of_transactions(id: &Bytes, producer: Option<v1::TransactionalProducer>) -> Vec<Probe> {
    macro_rules! named {
        ($request:ident { $($field:ident),* }) => {
            v1::$request { transactional_id: GROUP.into(), $($field,)* ..<_>::default() }
        };
    }
    let partitions =
        vec![v1::TopicPartitions { topic_id: id.clone(), partitions: vec![0], ..<_>::default() }];
    let (group, offsets) = (GROUP.to_owned(), requests::commit(GROUP, id, 0).offsets);
    let transaction_timeout_ms = 60_000;
    let init = named!(InitTransactionsRequest { transaction_timeout_ms });
    let add = named!(AddToTransactionRequest { producer, partitions });
    let stage = named!(StageOffsetsRequest { producer, group, offsets });
    vec![
        guarded(&["join:billing", "publish:fees"], add),
        guarded(&["join:billing", "subscribe:fees"], stage),
        guarded(&["join:billing"], named!(EndTransactionRequest { producer })),
        open(v1::ListTransactionsRequest {}, |it| it.transactions.is_empty()),
        guarded(&["reset:billing"], named!(AbortTransactionRequest {})),
        guarded(&["join:billing"], init),
    ]
}

/// The queue is deleted last.
fn of_queues(queue: &v1::QueueRef) -> Vec<Probe> {
    const RECEIVE: &[&str] = &["join:billing", "subscribe:fees"];
    const RESET: &[&str] = &["reset:billing", "subscribe:fees"];
    macro_rules! named {
        ($request:ident) => {
            v1::$request { topic: TOPIC.into(), name: GROUP.into(), ..<_>::default() }
        };
    }
    let cancel = v1::CancelDelayedRequest {
        topic_id: queue.topic_id.clone(),
        secret: vec![0; 16].into(),
        ..<_>::default()
    };
    let cancel_range = v1::CancelRangeRequest {
        topic_id: queue.topic_id.clone(),
        end_offset: 1,
        ..<_>::default()
    };
    let settled = v1::WaitSettledRequest { queue: Some(queue.clone()), ..<_>::default() };
    macro_rules! by_id {
        ($request:ident) => {
            v1::$request { queue: Some(queue.clone()), ..<_>::default() }
        };
    }
    let verb = v1::revise_queue_request::Verb::Run.into();
    let run = v1::ReviseQueueRequest { verb, offsets: vec![0], ..by_id!(ReviseQueueRequest) };
    vec![
        guarded(RECEIVE, named!(DeclareQueueRequest)),
        guarded(&["describe:fees"], named!(ListQueuesRequest)),
        open(v1::ListQueuesRequest::default(), |it| it.queues.is_empty()),
        guarded(&["join:billing", "describe:fees"], named!(DescribeQueuesRequest)),
        open(v1::DescribeQueuesRequest::default(), |it| it.partitions.is_empty()),
        guarded(RECEIVE, requests::wait_ready(queue, 0)),
        guarded(RECEIVE, requests::receive(queue)),
        guarded(RECEIVE, requests::settle(queue, &<_>::default(), v1::settlement::Verdict::Ack)),
        guarded(&["publish:fees"], cancel),
        guarded(&["delete:fees"], cancel_range),
        guarded(&["publish:fees"], settled),
        guarded(RESET, named!(AlterQueueRequest)),
        guarded(RECEIVE, by_id!(ListUnsettledRequest)),
        guarded(RESET, run),
        guarded(RESET, by_id!(ResetQueueRequest)),
        guarded(RESET, v1::PurgeQueueRequest { validate_only: true, ..by_id!(PurgeQueueRequest) }),
        guarded(RESET, by_id!(PurgeQueueRequest)),
        guarded(&["forget:billing", "describe:fees"], named!(DeleteQueueRequest)),
    ]
}

/// The topic is no store, which only a caller with the permission learns.
fn of_streams(stream: &v1::StreamRef) -> Vec<Probe> {
    let append = Some(requests::append(stream, &["1"]));
    vec![
        guarded(&["publish:fees"], v1::AppendEachRequest { request_id: 0, append }),
        guarded(&["publish:fees"], requests::append(stream, &["1"])),
        guarded(&["subscribe:fees"], requests::read_stream(stream)),
        guarded(&["subscribe:fees"], requests::list_streams(stream)),
        guarded(&["request:fees/start"], requests::request_stream(stream, "start")),
        guarded(&["subscribe:fees"], requests::get_label(stream)),
        guarded(&["delete:fees"], requests::delete_stream(stream)),
    ]
}

fn of_access(others_token: &str) -> Vec<Probe> {
    let test = |user: &str| v1::TestAccessRequest {
        user: user.into(),
        permission: "inspect".into(),
        ..<_>::default()
    };
    vec![
        open(requests::WHO_AM_I, |it| it.principal == CALLER && it.roles.is_empty()),
        open(v1::LoginRequest {}, |it| it.token.as_ref().is_some_and(|token| token.user == CALLER)),
        guarded(&["govern"], v1::ListAccessRequest {}),
        guarded(&["govern"], v1::ListQuotasRequest {}),
        guarded(&["govern"], requests::change(vec![user(OTHER, &["admin"])])),
        guarded(&["govern"], requests::new_token(OTHER)),
        open(v1::ListTokensRequest {}, |it| it.tokens.iter().all(|token| token.user == CALLER)),
        guarded(&["govern"], requests::revoke(others_token)),
        guarded(&["govern"], test(OTHER)),
        open(test(""), |it| !it.is_allowed),
        guarded(&["govern"], v1::ListHoldersRequest { permission: "inspect".into() }),
        guarded(&["govern"], v1::ListDenialsRequest {}),
        guarded(&["subscribe:__audit"], v1::DescribeAuditRequest::default()),
    ]
}

/// The alias is removed again, so that its topic can be deleted.
fn of_names() -> Vec<Probe> {
    let name = || "all-fees".to_owned();
    let alias = v1::SetAliasRequest { name: name(), topics: vec![TOPIC.into()], timeout_ms: 0 };
    let assumed_name_rule = Some(".*".to_owned());
    let dry_run = v1::CreateTopicRequest {
        validate_only: true,
        assumed_name_rule,
        ..requests::create("new")
    };
    vec![
        guarded(&["create:all-fees", "alter:fees"], alias),
        guarded(&["delete:all-fees"], v1::DeleteAliasRequest { name: name(), timeout_ms: 0 }),
        guarded(&["operate"], v1::SetTopicNameRuleRequest::default()),
        guarded(&["operate", "create:new"], dry_run),
        open(v1::DescribeNamesRequest {}, |it| it.aliases.is_empty()),
    ]
}

fn announce(is_handler: bool) -> v1::AnnounceRequest {
    let (service, event_type, topic) = ("billing".into(), "FeePaid".into(), TOPIC.into());
    let is_command = false;
    let it = v1::Announcement { service, event_type, version: 1, is_command, topic, is_handler };
    v1::AnnounceRequest { announcements: vec![it] }
}

fn of_announcements() -> Vec<Probe> {
    vec![
        guarded(&["publish:fees"], announce(false)),
        guarded(&["subscribe:fees"], announce(true)),
        open(v1::ListAnnouncementsRequest {}, |it| it.announcements.is_empty()),
    ]
}

/// The subject `fees` has the schema with id 1, and is deleted last.
fn of_schemas() -> Vec<Probe> {
    use v1::list_schema_versions_request::Of;
    const DESCRIBE: &[&str] = &["describe:schema.fees"];
    let (subject, source) = (|| TOPIC.to_owned(), || Some(requests::avro("int")));
    let look_up =
        v1::LookUpSchemaRequest { subject: subject(), source: source(), ..<_>::default() };
    let check = v1::CheckSchemaRequest { subject: subject(), source: source(), ..<_>::default() };
    let key = Some(v1::get_schema_request::Key::Id(1));
    let versions = |of| v1::ListSchemaVersionsRequest { of: Some(of), include_deleted: true };
    let target = v1::SchemaReference { subject: subject(), ..<_>::default() };
    let mode = |subject, mode: &str| {
        let set = Some(v1::SchemaSettings { mode: Some(mode.into()), ..<_>::default() });
        v1::ChangeSchemaSettingsRequest { subject, set, ..<_>::default() }
    };
    let delete = v1::DeleteSchemaVersionsRequest { subject: subject(), ..<_>::default() };
    vec![
        guarded(&["create:schema.fees"], requests::register_schema(TOPIC)),
        guarded(DESCRIBE, look_up),
        guarded(DESCRIBE, check),
        guarded(DESCRIBE, v1::GetSchemaRequest { key, serialized: false }),
        guarded(DESCRIBE, v1::GetSchemaVersionRequest { subject: subject(), ..<_>::default() }),
        guarded(DESCRIBE, versions(Of::Subject(subject()))),
        guarded(DESCRIBE, versions(Of::ReferringTo(target))),
        open(versions(Of::SubjectPrefix(String::new())), |it| it.versions.is_empty()),
        open(versions(Of::Id(1)), |it| it.versions.is_empty()),
        open(v1::ListSubjectsRequest::default(), |it| it.subjects.is_empty()),
        guarded(DESCRIBE, v1::GetSchemaSettingsRequest { subject: Some(subject()) }),
        open(v1::GetSchemaSettingsRequest::default(), |it| it.effective.is_some()),
        guarded(&["alter:schema.fees"], mode(Some(subject()), "READWRITE")),
        guarded(&["alter:schema.fees", "operate"], mode(Some(subject()), "IMPORT")),
        guarded(&["alter:schema.*"], mode(None, "READWRITE")),
        guarded(&["delete:schema.fees"], delete),
    ]
}

/// The requests that delete the topic and drain the node come last.
fn of_topics_and_cluster(id: &Bytes) -> Vec<Probe> {
    let (name, to_nodes) = (|| TOPIC.to_owned(), vec![1]);
    let by_id = v1::MetadataRequest { topic_ids: vec![id.clone()], ..<_>::default() };
    let no_policy = v1::DeletePolicyRequest { pattern: POLICY.into(), ..<_>::default() };
    let moved = v1::MovePartitionsRequest { name: name(), replication: Some(1), ..<_>::default() };
    let change = Some(v1::change_node_request::Change::DrainForMs(600_000));
    vec![
        guarded(&["describe:fees"], requests::describe(&[TOPIC])),
        open(requests::describe(&[]), |it| it.topics.is_empty()),
        guarded(&["describe:fees"], requests::metadata(TOPIC)),
        guarded(&["describe:fees"], by_id),
        open(requests::all_metadata(), |it| it.topics.is_empty()),
        guarded(&["create:fines"], requests::create("fines")),
        guarded(&["alter:fees"], requests::alter(TOPIC, "max-batch-bytes", "512KiB")),
        guarded(&["alter:fees", "delete:fees"], requests::alter(TOPIC, "retention-time", "400d")),
        guarded(&["approve:permits"], requests::approve("permits")),
        guarded(&["alter:fees"], requests::grow(TOPIC)),
        guarded(&["alter:fee*", "delete:fee*"], requests::policy("fee*")),
        guarded(&["alter:court.*", "delete:court.*"], no_policy),
        guarded(&["inspect"], v1::ListPoliciesRequest {}),
        guarded(&["inspect"], v1::DescribeClusterRequest::default()),
        guarded(
            &["inspect", "describe:fees"],
            v1::PartitionChecksumRequest { topic: name(), partition: 0 },
        ),
        guarded(
            &["inspect", "describe:fees"],
            v1::DescribeReplicaRequest { topic: name(), partition: 0 },
        ),
        guarded(&["backup"], v1::BeginBackupRequest { hold_ms: 2_000, timeout_ms: 0 }),
        guarded(&["backup"], v1::DescribeBackupRequest::default()),
        guarded(&["backup"], v1::ReadBackupRequest { topic_id: id.clone(), ..<_>::default() }),
        guarded(&["backup"], v1::FinishBackupRequest::default()),
        guarded(
            &["govern"],
            v1::RestoreRequest {
                step: Some(v1::restore_request::Step::Finish(<_>::default())),
                ..<_>::default()
            },
        ),
        guarded(&["operate", "describe:fees"], moved),
        guarded(&["operate"], v1::TransferLeaderRequest { shard: 1, to_node: 1 }),
        guarded(&["operate"], v1::MoveReplicasRequest { shard: 1, to_nodes, timeout_ms: 0 }),
        guarded(&["operate"], v1::ScaleRequest::default()),
        guarded(&["operate"], v1::RebalanceRequest::default()),
        guarded(&["operate"], v1::RebalanceRequest { cancel: true, ..<_>::default() }),
        guarded(&["operate"], v1::SetLeaderRacksRequest::default()),
        guarded(&["inspect"], v1::ListLeaderRacksRequest {}),
        guarded(&["operate"], v1::FinalizeLevelRequest::default()),
        guarded(&["operate"], v1::SetLogFilterRequest::default()),
        guarded(
            &["delete:fees"],
            v1::StartErasureRequest {
                keys: vec!["C-1".into()],
                topics: vec![name()],
                salt: id.clone(),
                ..<_>::default()
            },
        ),
        guarded(&["describe:fees"], v1::DescribeErasuresRequest { id: Some(1) }),
        guarded(&["delete:fees"], requests::trim(TOPIC)),
        guarded(&["delete:fees"], requests::delete(TOPIC)),
        guarded(&["operate"], v1::ChangeNodeRequest { node_id: 1, change, ..<_>::default() }),
    ]
}

fn of_archive() -> Vec<Probe> {
    let verify = v1::VerifyArchiveRequest { topic: TOPIC.to_owned(), ..<_>::default() };
    vec![
        guarded(&["inspect", "describe:fees"], verify),
        guarded(&["govern"], v1::DescribeSweepRequest { topic: TOPIC.to_owned(), partition: 0 }),
        guarded(&["govern"], v1::ClaimArchiveRequest::default()),
    ]
}

/// The paths of all methods in an encoded set of descriptors.
fn methods(descriptors: &[u8]) -> Result<BTreeSet<String>> {
    let mut paths = BTreeSet::new();
    for file in FileDescriptorSet::decode(descriptors)?.file {
        for service in &file.service {
            let path = |name| format!("/{}.{}/{name}", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| path(method.name())));
        }
    }
    Ok(paths)
}

impl Probe {
    async fn send(&self, caller: &Connection) -> Reply<bool> {
        caller.call_raw(self.path, self.request.clone()).await.and_then(&self.is_harmless)
    }

    /// Checks the response to a caller that lacks this rule.
    fn is_denied(&self, reply: Reply<bool>, rule: &str) -> Result<()> {
        let names_topic = self.request.windows(TOPIC.len()).any(|it| it == TOPIC.as_bytes());
        let is_by_id = !names_topic || self.path == v1::SearchRequest::PATH;
        let permission = match self.path {
            v1::InitProducerRequest::PATH => "publish:(any topic)",
            v1::DescribeErasuresRequest::PATH => "describe:(any topic)",
            v1::GetSchemaRequest::PATH => "describe:(a subject or topic with schema 1)",
            _ if is_by_id => &rule.replace(":fees", ":(a hidden topic)"),
            _ => rule,
        };
        denied(reply, permission)?;
        Ok(())
    }

    async fn check_without_rules(&self, caller: &Connection) -> Result<()> {
        let response = caller.call_raw(self.path, self.request.clone()).await;
        let text = String::from_utf8_lossy(response.as_deref().unwrap_or_default()).into_owned();
        ensure!(!text.contains(EVENT), "the response has an event: {text:?}");
        let reply = response.and_then(&self.is_harmless);
        match self.needs.first() {
            Some(rule) => self.is_denied(reply, rule),
            None => reply?.then_some(()).with_context(|| format!("it reveals {text:?}")),
        }
    }

    /// Checks that each rule is necessary, and that together they suffice. That also shows that the
    /// request was valid when it was denied.
    async fn check_with_rules(&self, site: &Site, caller: &Connection) -> Result<()> {
        if let [first, second] = *self.needs {
            for (held, missing) in [(first, second), (second, first)] {
                site.set_rules(CALLER, &[held], &[]).await?;
                self.is_denied(self.send(caller).await, missing)?;
            }
        }
        site.set_rules(CALLER, self.needs, &[]).await?;
        if let Err(refusal) = self.send(caller).await {
            let name = refusal.error.name.as_str();
            let is_invalid = name == "MALFORMED" || name.starts_with("UNKNOWN_");
            ensure!(name != DENIED && !is_invalid, "with {:?}: {refusal}", self.needs);
        }
        Ok(())
    }
}

/// Checks that every method has left an audit record, unless it is known to administer nothing.
async fn check_audited(site: &Site, paths: &BTreeSet<String>) -> Result<()> {
    const READS: [&str; 7] = ["Wait", "List", "Describe", "Get", "Fetch", "LookUp", "WhoAmI"];
    const OTHERS: &[&str] = &[
        "Add",
        "Announce",
        "Append",
        "AppendEach",
        "CheckSchema",
        "CommitOffsets",
        "End",
        "Init",
        "InitProducer",
        "Join",
        "Metadata",
        "PartitionChecksum",
        "Produce",
        "Read",
        "Receive",
        "Request",
        "Search",
        "Settle",
        "Stage",
        "Summary",
        "TestAccess",
        "VerifyArchive",
    ];
    let records = recorded(&site.client).await?.into_iter().map(|line| line.record);
    let records = records.filter(|record| record.principal.as_deref() == Some(CALLER));
    let audited: BTreeSet<String> = records.filter_map(|record| record.operation).collect();
    let is_exempt =
        |name: &str| READS.iter().any(|start| name.starts_with(start)) || OTHERS.contains(&name);
    let names = paths.iter().filter_map(|path| path.rsplit('/').next());
    // The short names of `Queues` and `Transactions` are recorded with their object.
    let is_audited = |name| {
        ["", "Backup", "Queue", "Delayed", "Transaction"]
            .iter()
            .any(|it| audited.contains(&format!("{name}{it}")))
    };
    let missing: Vec<_> = names.filter(|name| !is_exempt(name) && !is_audited(*name)).collect();
    ensure!(missing.is_empty(), "run these operations inside `Caller::audited`: {missing:?}");
    Ok(())
}

/// Opens a transaction as the caller, which then loses its rule again.
async fn open_transaction(site: &Site) -> Result<Option<v1::TransactionalProducer>> {
    site.set_rules(CALLER, &["join:*"], &[]).await?;
    let caller = site.with_token(1, &site.token(CALLER).await?).await?;
    let (transactional_id, transaction_timeout_ms) = (GROUP.to_owned(), 3_600_000);
    let init =
        v1::InitTransactionsRequest { transactional_id, transaction_timeout_ms, ..<_>::default() };
    let producer = caller.call(init).await?.producer;
    let (transactional_id, group) = (GROUP.to_owned(), "payers".to_owned());
    caller
        .call(v1::AddToTransactionRequest { transactional_id, producer, group, ..<_>::default() })
        .await?;
    site.as_admin(1).await?.call(requests::change(vec![user(CALLER, &[])])).await?;
    Ok(producer)
}

/// Everything that a probe could change.
async fn state(admin: &Connection) -> Result<String> {
    let mut topics = admin.call(requests::describe(&[])).await?.topics;
    // A partition's size grows when its events move from the journal to a segment.
    topics.iter_mut().flat_map(|it| &mut it.partitions).for_each(|it| it.size_bytes = None);
    let cluster = admin.call(v1::DescribeClusterRequest::default()).await?;
    let nodes: Vec<_> = cluster.nodes.iter().map(|it| (it.state, it.drained_until_ms)).collect();
    // Every user may create browser tokens for itself.
    let mut tokens = admin.call(v1::ListTokensRequest {}).await?.tokens;
    tokens.retain(|token| token.parent.is_empty());
    let mut transactions = admin.call(v1::ListTransactionsRequest {}).await?.transactions;
    transactions.iter_mut().for_each(|it| it.age_ms = 0);
    let parts = (
        transactions,
        (topics, nodes, cluster.planned_moves, cluster.format_level),
        admin.call(v1::ListPoliciesRequest {}).await?,
        admin.call(requests::offsets(GROUP)).await?,
        admin.call(requests::describe_group(GROUP)).await?.summary,
        admin.call(v1::ListAccessRequest {}).await?,
        tokens,
        admin.call(v1::ListQueuesRequest::default()).await?,
        admin.call(v1::ListSubjectsRequest::default()).await?,
        admin.call(v1::ListAnnouncementsRequest {}).await?,
    );
    Ok(format!("{parts:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_method_needs_a_login_and_a_rule() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    let (id, admin) = (site.topic(TOPIC).await?, site.as_admin(1).await?);
    admin.call(requests::commit(GROUP, &id, 1)).await?;
    admin.call(requests::commit("quipu.dlq", &id, 1)).await?;
    admin.call(requests::policy(POLICY)).await?;
    let with_ticket = quipu_client::Policy::new("permits").set("require-ticket", "true");
    site.client.admin().set_policy(with_ticket).await?;
    site.user("requester", &["create:permits"], &[])
        .await?
        .call(requests::create("permits"))
        .await?;
    admin.call(requests::register_schema(TOPIC)).await?;
    admin.call(announce(false)).await?;
    admin.call(requests::change(vec![user(CALLER, &[]), user(OTHER, &[])])).await?;
    let mut probes = of_records_and_groups(&id);
    probes.extend(of_transactions(&id, open_transaction(&site).await?));
    probes.extend(of_access(token_id(&site.token(OTHER).await?)?));
    let queue = admin.call(requests::declare(TOPIC, GROUP)).await?.queue;
    probes.extend(of_queues(&requests::queue_ref(queue)));
    probes.extend(of_streams(&requests::stream(&id, "a")));
    probes.extend(of_names());
    probes.extend(of_announcements());
    probes.extend(of_schemas());
    probes.extend(of_archive());
    probes.extend(of_topics_and_cluster(&id));

    let of_peers = methods(quipu_peer_proto::DESCRIPTORS)?;
    let of_clients = methods(quipu_proto::DESCRIPTORS)?;
    let probed: BTreeSet<_> = probes.iter().map(|probe| probe.path.to_owned()).collect();
    let missing: Vec<_> = of_clients.symmetric_difference(&probed).collect();
    ensure!(missing.is_empty(), "add a request for each new method: {missing:?}");

    let by_token = site.with_token(1, &site.token(CALLER).await?).await?;
    let by_certificate = site.with_certificate(CALLER).await?;
    let before = state(&admin).await?;
    for probe in &probes {
        // The node soon closes a connection without a login, so each probe has its own.
        let anonymous = site.connect(1, site.secured.anonymous()).await?;
        let refusal = refused(probe.send(&anonymous).await, UNAUTHENTICATED).context(probe.path)?;
        ensure!(refusal.status == Code::Unauthenticated, "{}: {refusal:?}", probe.path);
        probe.check_without_rules(&by_token).await.context(probe.path)?;
        probe.check_without_rules(&by_certificate).await.context(probe.path)?;
    }
    let after = state(&admin).await?;
    ensure!(before == after, "the cluster changed from\n{before}\nto\n{after}");

    for path in &of_peers {
        let reply = admin.call_raw(path, Vec::new()).await;
        let is_absent = reply.as_ref().is_err_and(|it| it.status == Code::Unimplemented);
        ensure!(is_absent, "the client port serves {path}: {reply:?}");
    }
    let anonymous = site.connect(1, site.secured.anonymous()).await?;
    anonymous.call_raw(HEALTH, Vec::new()).await.context(HEALTH)?;
    refused(anonymous.call_raw(REFLECTION, LIST_SERVICES.into()).await, UNAUTHENTICATED)?;
    by_token.call_raw(REFLECTION, LIST_SERVICES.into()).await.context(REFLECTION)?;

    for (at, probe) in probes.iter().filter(|probe| !probe.needs.is_empty()).enumerate() {
        // Of more than 50 failures of a caller in one audit interval, only a count is recorded.
        if at.is_multiple_of(12) {
            site.client.admin().flush_audit().await?;
        }
        Box::pin(probe.check_with_rules(&site, &by_token)).await.context(probe.path)?;
    }
    check_audited(&site, &of_clients).await?;
    site.end();
    Ok(())
}

//! Quotas. A check of time is always a lower bound, which a busy machine cannot violate.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use quipu_client::{AccessChange, ErrorCode, NewRecord, Quota, Start};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::HeartbeatRequest;
use quipu_proto::v1::{self, ProduceRequest};
use quipu_runtime::free_ports;
use quipu_testkit::{metrics, read_all, until};
use quipu_types::TimestampMs;
use quipu_types::record::{BatchBuilder, Record};
use serde_json::json;
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::access::kafka;
use super::connection::{Connection, refused};
use super::requests::{self, WHO_AM_I};
use super::{Site, jwt, now_ms};
use crate::kafka::requests::{fetch_request, produce_request};
use crate::security::access::commands::{quipu, try_quipu};
use crate::security::access::consumers::client;
use crate::security::secured::WAIT;

const THROTTLED: &str = "THROTTLED";
const ALL: &[&str] = &["publish:*", "subscribe:*", "join:*"];
/// At one byte per second, an event of this size is a debt that outlasts any test.
const LARGE: usize = 100_000;
const SECOND: Duration = Duration::from_secs(1);

const FILE: &str = "apiVersion: quipu/v1
quotas:
  - {user: fees, publish: 10MiB/s, connections: 100}
  - {tenant: acme, requests: 1000/s}
";

pub(super) async fn start() -> Result<Site> {
    let kafka = format!("listeners.kafka={}", free_ports(1)?[0]);
    Site::start(1, &["tls.client=accept", "auth.client=require", &kafka]).await
}

/// Gives a target a quota with one limit.
pub(super) async fn limit(site: &Site, target: &str, name: &str, value: u64) -> Result<()> {
    let of = |limit| (limit == name).then_some(value);
    let quota = Quota {
        target: target.to_owned(),
        publish_bytes_per_second: of("publish"),
        fetch_bytes_per_second: of("fetch"),
        requests_per_second: of("requests"),
        connections: of("connections"),
    };
    site.change(AccessChange::SetQuota(quota)).await
}

/// Waits until the node has delayed a request of an account.
async fn is_delayed(site: &Site, account: &str) -> Result<()> {
    let (node, label) = (&site.secured.cluster.nodes()[0], format!("account=\"{account}\""));
    until("a delayed request", WAIT, async || {
        ensure!(metrics::of(node, "quipu_quota_delayed_total", &[&label]).await? > 0.0);
        Ok(())
    })
    .await
}

/// Bytes that cannot be compressed.
pub(super) fn noise(bytes: usize) -> Vec<u8> {
    let states = std::iter::successors(Some(1_u64), |it| {
        Some(it.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1))
    });
    states.take(bytes).map(|state| state.to_be_bytes()[0]).collect()
}

fn large_batch() -> Bytes {
    let timestamp = TimestampMs::new(now_ms());
    let mut builder = BatchBuilder::new(timestamp);
    let record = Record { timestamp, value: Some(noise(LARGE).into()), ..Record::default() };
    builder.push(&record).expect("the record fits");
    Bytes::copy_from_slice(builder.finish_plain().bytes())
}

fn large_produce(topic: &Bytes) -> ProduceRequest {
    let mut request = requests::produce(&[topic]);
    request.batches[0].records = large_batch();
    request
}

/// Checks that a call or a stream was throttled, with a pause.
fn throttled<T: std::fmt::Debug>(reply: super::connection::Reply<T>, quota: &str) -> Result<()> {
    let refusal = refused(reply, THROTTLED)?;
    let pause = refusal.error.retry.and_then(|retry| retry.after_ms);
    ensure!(refusal.status == Code::ResourceExhausted && pause > Some(0), "{refusal:?}");
    ensure!(refusal.error.fields["quota"] == quota, "{refusal:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_above_its_quota_is_slowed_and_then_throttled() -> Result<()> {
    let site = start().await?;
    // The cases mostly wait, and each has its own users.
    macro_rules! together {
        ($($case:ident)+) => {
            try_join_all([$($case(&site).map(|it| it.context(stringify!($case))).boxed_local()),+])
        };
    }
    together! {
        an_open_stream_gets_one_large_batch_through_and_then_ends
        a_waiting_request_continues_when_its_quota_is_deleted
        the_rust_client_is_slowed_without_an_error
        calls_are_throttled_but_commits_are_not
        a_search_is_charged_like_a_fetch
        a_connection_above_the_quota_is_rejected_until_another_closes
        the_principals_of_a_tenant_share_its_quota
        a_kafka_producer_gets_a_throttle_time_and_is_muted
        a_kafka_consumer_gets_empty_responses_and_its_heartbeats_pass
    }
    .await?;
    cases! {
        site;
        the_default_quota_spares_admins_and_nodes
        commands_and_files_manage_quotas
    }
    site.end();
    Ok(())
}

async fn an_open_stream_gets_one_large_batch_through_and_then_ends(site: &Site) -> Result<()> {
    let (topic, user) = (site.topic("bulk").await?, site.user("bulk", ALL, &[]).await?);
    let mut stream = user.open::<ProduceRequest>().await?;
    limit(site, "user:bulk", "publish", 1).await?;
    stream.send(&large_produce(&topic))?;
    stream.next::<ProduceRequest>().await?;
    let begun = Instant::now();
    stream.send(&large_produce(&topic))?;
    is_delayed(site, "user:bulk").await?;
    site.user("bystander", ALL, &[]).await?.call(large_produce(&topic)).await?;
    throttled(stream.next::<ProduceRequest>().await, "publish")?;
    ensure!(begun.elapsed() >= 5 * SECOND, "it was not slowed first");
    ensure!(read_all(&site.client, "bulk").await?.len() == 3, "the throttled batch was stored");
    Ok(())
}

async fn a_waiting_request_continues_when_its_quota_is_deleted(site: &Site) -> Result<()> {
    site.topic("lifted").await?;
    let client = client(site, "lifted", ALL, &[]).await?;
    limit(site, "user:lifted", "publish", 1).await?;
    let publish =
        async || anyhow::Ok(client.publish(NewRecord::new("lifted", noise(LARGE))).await?);
    publish().await?;
    let lift = async {
        is_delayed(site, "user:lifted").await?;
        site.change(AccessChange::DeleteQuota("user:lifted".into())).await
    };
    tokio::try_join!(Box::pin(publish()), Box::pin(lift)).map(drop)
}

async fn the_rust_client_is_slowed_without_an_error(site: &Site) -> Result<()> {
    site.topic("steady").await?;
    let client = client(site, "steady", ALL, &[]).await?;
    // Two events are free, and all others but the last take half a second each.
    limit(site, "user:steady", "publish", 2 * LARGE as u64).await?;
    let begun = Instant::now();
    for _ in 0..5 {
        client.publish(NewRecord::new("steady", noise(LARGE))).await?;
    }
    ensure!(begun.elapsed() >= SECOND, "it published in {:?}", begun.elapsed());
    limit(site, "user:steady", "fetch", 2 * LARGE as u64).await?;
    let begun = Instant::now();
    ensure!(read_all(&client, "steady").await?.len() == 6);
    ensure!(begun.elapsed() >= SECOND, "it read in {:?}", begun.elapsed());
    limit(site, "user:steady", "requests", 2).await?;
    let admin = client.admin();
    try_join_all((0..7).map(|_| admin.who_am_i())).await?;
    Ok(())
}

async fn calls_are_throttled_but_commits_are_not(site: &Site) -> Result<()> {
    let (topic, user) = (site.topic("chatty").await?, site.user("chatty", ALL, &[]).await?);
    limit(site, "user:chatty", "requests", 1).await?;
    until("a throttled call", WAIT, async || {
        let calls = join_all((0..20).map(|_| user.call(WHO_AM_I)));
        let commits =
            try_join_all((0..20).map(|_| user.call(requests::commit("chatty", &topic, 1))));
        let (replies, committed) = tokio::join!(calls, commits);
        let rejected = replies.into_iter().find(Result::is_err).context("all calls passed")?;
        Ok(committed.map_err(Into::into).and_then(|_| throttled(rejected, "requests")))
    })
    .await?
}

async fn a_search_is_charged_like_a_fetch(site: &Site) -> Result<()> {
    let (topic, user) = (site.topic("sought").await?, site.user("seeker", ALL, &[]).await?);
    for _ in 0..2 {
        site.client.publish(NewRecord::new("sought", noise(LARGE))).await?;
    }
    limit(site, "user:seeker", "fetch", 1).await?;
    let from = |from_offset| v1::SearchRequest { from_offset, ..requests::search(&topic, "x") };
    let page = user.call(from(1)).await?;
    ensure!((page.next_offset, page.end_offset) == (2, 3), "{page:?}");
    throttled(user.call(from(2)).await, "fetch")
}

async fn a_connection_above_the_quota_is_rejected_until_another_closes(site: &Site) -> Result<()> {
    let first = site.user("few", ALL, &[]).await?;
    let token = site.token("few").await?;
    first.call(WHO_AM_I).await?;
    limit(site, "user:few", "connections", 2).await?;
    let on_kafka = kafka::log_in(site, "few", &token).await?;
    first.call(WHO_AM_I).await?;
    throttled(site.with_token(1, &token).await?.call(WHO_AM_I).await, "connections")?;
    ensure!(kafka::log_in(site, "few", &token).await.is_err(), "the Kafka port admitted a third");
    drop((first, on_kafka));
    let connect = async || -> Result<Connection> {
        let connection = site.with_token(1, &token).await?;
        connection.call(WHO_AM_I).await?;
        Ok(connection)
    };
    let _first = Box::pin(until("a free connection", WAIT, &connect)).await?;
    Box::pin(until("a second free connection", WAIT, &connect)).await.map(drop)
}

async fn the_principals_of_a_tenant_share_its_quota(site: &Site) -> Result<()> {
    let (issuer, _) = Box::pin(jwt::trusted(site, "corp")).await?;
    let settings = v1::Issuer { tenant_claim: "tenant".into(), ..issuer.settings("corp") };
    let changes = vec![v1::AccessChange {
        change: Some(v1::access_change::Change::SetIssuer(settings.into())),
    }];
    site.as_admin(1).await?.call(v1::ChangeAccessRequest { changes, validate_only: false }).await?;
    limit(site, "tenant:small", "connections", 1).await?;
    let connect = async |user: &str, tenant: &str| {
        site.with_token(1, &issuer.jwt(json!({"sub": user, "tenant": tenant}))).await
    };
    let ana = connect("ana", "small").await?;
    ana.call(WHO_AM_I).await?;
    throttled(connect("ben", "small").await?.call(WHO_AM_I).await, "connections")?;
    connect("cy", "large").await?.call(WHO_AM_I).await?;
    site.change(super::user("corp/chief", &["admin"])).await?;
    connect("chief", "small").await?.call(WHO_AM_I).await.context("an administrator")?;
    Ok(())
}

async fn a_kafka_producer_gets_a_throttle_time_and_is_muted(site: &Site) -> Result<()> {
    site.topic("muted").await?;
    site.set_rules("muted", ALL, &[]).await?;
    let mut kafka = kafka::log_in(site, "muted", &site.token("muted").await?).await?;
    limit(site, "user:muted", "publish", 1).await?;
    let request = || produce_request("muted", Some(large_batch().into()));
    let response = kafka.call(11, request()).await?;
    let code = response.responses[0].partition_responses[0].error_code;
    ensure!(code == KafkaError::None && response.throttle_time_ms == 2_000, "{response:?}");
    let id = kafka.send(11, &request()).await?;
    is_delayed(site, "user:muted").await?;
    ensure!(read_all(&site.client, "muted").await?.len() == 2, "the connection is not muted");
    site.change(AccessChange::DeleteQuota("user:muted".into())).await?;
    let response = kafka.receive::<quipu_kafka_wire::api::ProduceRequest>(11, id).await?;
    ensure!(response.throttle_time_ms == 0, "{response:?}");
    ensure!(read_all(&site.client, "muted").await?.len() == 3);
    Ok(())
}

async fn a_kafka_consumer_gets_empty_responses_and_its_heartbeats_pass(site: &Site) -> Result<()> {
    site.topic("paced").await?;
    site.client.publish(NewRecord::new("paced", noise(LARGE))).await?;
    site.set_rules("paced", ALL, &[]).await?;
    let mut kafka = kafka::log_in(site, "paced", &site.token("paced").await?).await?;
    limit(site, "user:paced", "fetch", 1).await?;
    let request =
        || quipu_kafka_wire::api::FetchRequest { max_wait_ms: 30_000, ..fetch_request("paced", 1) };
    let first = kafka.call(12, request()).await?;
    ensure!(first.responses.len() == 1 && first.throttle_time_ms == 2_000);
    let second = kafka.call(12, request()).await?;
    ensure!(second.responses.is_empty() && second.throttle_time_ms == 2_000, "{second:?}");
    let heartbeat = HeartbeatRequest { group_id: "paced".into(), ..<_>::default() };
    ensure!(kafka.call(4, heartbeat).await?.throttle_time_ms == 0);
    Ok(())
}

async fn the_default_quota_spares_admins_and_nodes(site: &Site) -> Result<()> {
    limit(site, "default", "connections", 1).await?;
    let first = site.user("anyone", ALL, &[]).await?;
    first.call(WHO_AM_I).await?;
    let second = site.with_token(1, &site.token("anyone").await?).await?;
    throttled(second.call(WHO_AM_I).await, "connections")?;
    let mut open = Vec::new();
    for bundle in ["user-admin", "node-1"].repeat(2) {
        let connection = site.connect(1, site.secured.certificate(bundle)).await?;
        connection.call(WHO_AM_I).await.context(bundle)?;
        open.push(connection);
    }
    Ok(())
}

async fn commands_and_files_manage_quotas(site: &Site) -> Result<()> {
    let (home, admin) = (site.secured.operator.home(), site.client.admin());
    fs::write(home.join("quotas.yaml"), FILE)?;
    quipu(site, "cluster apply -f quotas.yaml --yes").await?;
    quipu(site, "quota set --default --fetch 50MiB/s").await?;
    let listed = quipu(site, "quota list").await?;
    let row = listed.lines().find(|line| line.contains("user:fees")).context("no row")?;
    ensure!(row.split_whitespace().eq(["user:fees", "10MiB/s", "-", "-", "100"]), "{listed}");

    let before = admin.list_quotas().await?;
    quipu(site, "cluster export -f all.yaml").await?;
    quipu(site, "quota delete --user fees").await?;
    limit(site, "user:surplus", "fetch", 1).await?;
    quipu(site, "cluster apply -f all.yaml --prune --yes").await?;
    for (command, code, text) in [
        ("quota delete --user surplus", 3, "quipu quota list"),
        ("quota set --user admin --fetch 1MiB/s", 2, "auth.admins"),
        ("quota set --user fees --fetch 0", 2, "such as 10MiB/s"),
    ] {
        let ended = try_quipu(site, command).await?;
        ensure!(ended.code == Some(code) && ended.stderr.contains(text), "{command}: {ended:?}");
    }
    ensure!(admin.list_quotas().await? == before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it stays throttled for longer than a session timeout"]
async fn throttled_streams_lose_no_event_and_no_membership() -> Result<()> {
    const EVENTS: u8 = 3;
    let site = start().await?;
    site.topic("slow").await?;
    let client = client(&site, "slow", ALL, &[]).await?;
    // Each event takes 12.5 s of this rate, so the streams end twice between two events.
    let rate = Some(LARGE as u64 * 2 / 25);
    let quota = Quota {
        target: "user:slow".into(),
        publish_bytes_per_second: rate,
        fetch_bytes_per_second: rate,
        requests_per_second: Some(5),
        connections: Some(4),
    };
    site.change(AccessChange::SetQuota(quota)).await?;
    let producer = client.producer().batch_bytes(LARGE).build()?;
    let mut deliveries = Vec::new();
    for number in 0..EVENTS {
        let value = [vec![number], noise(LARGE)].concat();
        deliveries.push(producer.enqueue(NewRecord::new("slow", value)).await?);
    }
    try_join_all(deliveries).await?;

    let rebalances = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&rebalances);
    let consumer = client.subscribe(["slow"]).group("slow").start_at(Start::Earliest);
    let consumer = consumer.session_timeout(6 * SECOND).on_rebalance(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
    });
    let (mut consumer, mut firsts) = (consumer.join().await?, Vec::new());
    for _ in 0..=EVENTS {
        let event = timeout(WAIT, consumer.next()).await?.context("the consumer has ended")??;
        firsts.extend(event.value.as_deref().and_then(<[u8]>::first).copied());
        event.ack().await?;
    }
    ensure!(firsts[1..] == [0, 1, 2], "{firsts:?}");
    ensure!(rebalances.load(Ordering::Relaxed) == 1, "{rebalances:?} rebalances");
    for quota in ["quota=\"publish\"", "quota=\"fetch\""] {
        let rejected =
            metrics::sum(&site.secured.cluster, "quipu_quota_rejected_total", &[quota]).await?;
        ensure!(rejected > 0.0, "no stream ended because of {quota}");
    }

    // A producer that gives up learns the reason.
    limit(&site, "user:slow", "publish", 1).await?;
    let impatient = client.producer().delivery_timeout(20 * SECOND).build()?;
    let send = async || impatient.enqueue(NewRecord::new("slow", noise(LARGE))).await?.await;
    let failed = send().await.and(send().await).err().context("both events were stored")?;
    ensure!(failed.code() == Some(ErrorCode::Throttled), "{failed}");
    site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it waits for the time after which a muted connection is closed"]
async fn a_kafka_producer_without_acks_loses_nothing_to_a_quota() -> Result<()> {
    let site = start().await?;
    site.topic("unacked").await?;
    site.set_rules("unacked", ALL, &[]).await?;
    let mut kafka = kafka::log_in(&site, "unacked", &site.token("unacked").await?).await?;
    limit(&site, "user:unacked", "publish", 1).await?;
    let mut request = produce_request("unacked", Some(large_batch().into()));
    request.acks = 0;
    kafka.send(11, &request).await?;
    let id = kafka.send(11, &request).await?;
    is_delayed(&site, "user:unacked").await?;
    let closed = kafka.receive::<quipu_kafka_wire::api::ProduceRequest>(11, id);
    ensure!(timeout(Duration::from_secs(23), closed).await.is_err(), "the connection was closed");
    site.change(AccessChange::DeleteQuota("user:unacked".into())).await?;
    until("both batches are stored", WAIT, async || {
        ensure!(read_all(&site.client, "unacked").await?.len() == 3);
        Ok(())
    })
    .await?;
    site.end();
    Ok(())
}

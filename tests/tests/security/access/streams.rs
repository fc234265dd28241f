//! Open streams end with their credential, on every node.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use prost::Message;
use quipu_client::AccessChange::DisableUser;
use quipu_proto::v1::{self, FetchRequest, JoinRequest, ProduceRequest};
use quipu_testkit::{FakeClock, until};
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::connection::{Connection, EXPIRED, Stream, denied, refused};
use super::requests::{self, WHO_AM_I};
use super::{PROMPT, Site, now_ms, role, user};
use crate::security::secured::{Secured, WAIT};

const NODES: [usize; 3] = [1, 2, 3];
const ADMIN_TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// Lifetimes of a credential in seconds. The next is tried if the machine was too busy to use the
/// credential in time.
pub(crate) const LIFETIMES: [u64; 3] = [3, 12, 48];

/// Opens a fetch stream, and returns once the node waits for the second event of a topic.
pub(crate) async fn long_poll(caller: &Connection, topic: &Bytes) -> Result<Stream> {
    let mut stream = caller.open::<FetchRequest>().await?;
    stream.send(&requests::fetch(topic, 1))?;
    // A node takes the requests of a stream in order.
    stream.send(&FetchRequest { request_id: 1, max_wait_ms: 0, ..requests::fetch(topic, 1) })?;
    while v1::FetchResponse::decode(stream.next_raw().await?)?.request_id != 1 {}
    Ok(stream)
}

/// Opens idle produce streams, long polls, and streams of members that have not joined yet.
async fn open_streams(caller: &Connection, topic: &Bytes, count: usize) -> Result<Vec<Open>> {
    let open = async |number: usize| {
        anyhow::Ok(match number % 3 {
            0 => Open::Log(caller.open::<ProduceRequest>().await?),
            1 => Open::Log(long_poll(caller, topic).await?),
            _ => Open::Member(caller.open::<JoinRequest>().await?),
        })
    };
    try_join_all((0..count).map(open)).await
}

enum Open {
    /// It ends with a gRPC status.
    Log(Stream),
    /// It ends with an error in a response.
    Member(Stream),
}

impl Open {
    /// Waits until the stream ends because its credential did.
    async fn ended(self) -> Result<()> {
        let reply = match self {
            Self::Member(mut stream) => stream.failure::<JoinRequest>().await,
            Self::Log(mut stream) => loop {
                if let Err(refusal) = stream.next_raw().await {
                    ensure!(refusal.status == Code::Unauthenticated, "{refusal:?}");
                    break Err(refusal);
                }
            },
        };
        refused(reply, EXPIRED).map(drop)
    }
}

/// Makes a change, and returns how long it took until all the streams had ended.
async fn time_to_end(
    streams: Vec<Open>,
    change: impl Future<Output = Result<()>>,
) -> Result<Duration> {
    let begun = Instant::now();
    change.await?;
    let ended = timeout(PROMPT, join_all(streams.into_iter().map(Open::ended))).await;
    ended.context("some streams are still open")?.into_iter().collect::<Result<()>>()?;
    Ok(begun.elapsed())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_access_takes_effect_on_every_node() -> Result<()> {
    let mut secured = Secured::prepare(3, &["auth.admin-token=env:ROOT_TOKEN"]).await?;
    for node in 1..=3 {
        secured.configure_tls(node);
        secured.cluster.node(node).set_flag(&format!("node.rack=zone-{node}"));
        secured.cluster.node(node).set_variable("ROOT_TOKEN", ADMIN_TOKEN);
    }
    secured.cluster.start_all()?;
    secured.wait_healthy().await?;
    let mut site = Site::of(secured).await?;
    cases! {
        site;
        what_one_node_grants_the_next_allows_at_once
        a_follower_serves_its_rack_only_with_the_permission_to_subscribe
        a_revoked_token_and_a_disabled_user_lose_their_streams
    }

    // A node that is cut off continues with what it knows.
    let known = site.user("watcher", &["inspect"], &[]).await?;
    known.call(v1::DescribeClusterRequest::default()).await?;
    site.secured.cluster.node(2).kill()?;
    site.secured.cluster.node(3).kill()?;
    known.call(v1::DescribeClusterRequest::default()).await?;
    denied(known.call(v1::ListDenialsRequest {}).await, "govern")?;
    site.with_token(1, ADMIN_TOKEN).await?.call(v1::ListDenialsRequest {}).await?;
    site.end();
    Ok(())
}

async fn what_one_node_grants_the_next_allows_at_once(site: &Site) -> Result<()> {
    let nodes = try_join_all(NODES.map(|node| site.as_admin(node))).await?;
    for round in 0..9 {
        let (name, here, there) = (format!("u{round}"), &nodes[round % 3], &nodes[(round + 1) % 3]);
        here.call(requests::change(vec![role(&name, &[], &[]), user(&name, &[&name])])).await?;
        let newcomer = there.with_token(&here.call(requests::new_token(&name)).await?.secret);
        denied(newcomer.call(v1::DescribeClusterRequest::default()).await, "inspect")?;
        here.call(requests::change(vec![role(&name, &["inspect"], &[])])).await?;
        newcomer.call(v1::DescribeClusterRequest::default()).await?;
    }
    Ok(())
}

async fn a_follower_serves_its_rack_only_with_the_permission_to_subscribe(
    site: &Site,
) -> Result<()> {
    let id = site.topic("wages").await?;
    site.set_rules("payroll", &["subscribe:wages"], &[]).await?;
    site.set_rules("intern", &["describe:wages"], &[]).await?;
    let payroll_token = site.token("payroll").await?;
    let intern_token = site.token("intern").await?;

    for node in NODES {
        let fetch = || FetchRequest { rack: format!("zone-{node}"), ..requests::fetch(&id, 0) };
        let payroll = site.with_token(node, &payroll_token).await?;
        until("the event", WAIT, async || {
            let fetched = payroll.call(fetch()).await?;
            ensure!(fetched.partitions.iter().any(|it| !it.records.is_empty()), "{fetched:?}");
            Ok(())
        })
        .await?;

        denied(payroll.with_token(&intern_token).call(fetch()).await, "subscribe:wages")?;
    }
    Ok(())
}

async fn a_revoked_token_and_a_disabled_user_lose_their_streams(site: &Site) -> Result<()> {
    revoke_and_disable(site, "sms").await.map(drop)
}

/// Creates a user and a topic called `name`, and opens streams on three nodes. Returns how long it
/// took to end the 90 streams of a token by revoking it, and the other 1,002 by disabling the user.
pub(crate) async fn revoke_and_disable(site: &Site, name: &str) -> Result<(Duration, Duration)> {
    let id = site.topic(name).await?;
    site.set_rules(name, &[&format!("subscribe:{name}")], &[]).await?;
    let (leaked, kept) = (site.token(name).await?, site.token(name).await?);
    site.with_certificate(name).await?;
    let certificate = site.secured.certificate(&format!("user-{name}"));
    let (mut of_leaked, mut of_user, mut witnesses) = (Vec::new(), Vec::new(), Vec::new());
    for node in NODES {
        let by_leaked = site.with_token(node, &leaked).await?;
        let by_kept = site.with_token(node, &kept).await?;
        let by_certificate = site.connect(node, certificate.clone()).await?;
        // This call waits until the node knows the newer token.
        by_kept.call(WHO_AM_I).await?;
        of_leaked.extend(open_streams(&by_leaked, &id, 30).await?);
        witnesses.push((by_leaked.with_token(&kept).open::<FetchRequest>().await?, by_leaked));
        // 1,002 in all. A connection may have 256 streams.
        of_user.extend(open_streams(&by_kept, &id, 167).await?);
        of_user.extend(open_streams(&by_certificate, &id, 167).await?);
    }

    let revoked = time_to_end(of_leaked, site.revoke(&leaked)).await?;
    for (witness, by_leaked) in &mut witnesses {
        refused(by_leaked.call(WHO_AM_I).await, EXPIRED)?;
        witness.send(&requests::fetch(&id, 0))?;
        witness.next_raw().await.context("the stream of another token on the same connection")?;
    }
    let disabled = time_to_end(of_user, site.change(DisableUser(name.into()))).await?;
    Ok((revoked, disabled))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_end_when_their_credential_expires() -> Result<()> {
    let mut secured = Secured::prepare(1, &[]).await?;
    let clock = match FakeClock::unavailable_reason() {
        None => Some(FakeClock::create(secured.operator.home().join("clock"))?),
        Some(reason) => {
            quipu_testkit::not_run(&format!("the clock is not set back: {reason}"));
            None
        }
    };
    for (name, path) in clock.iter().flat_map(FakeClock::variables) {
        secured.cluster.node(1).set_variable(name, &path.to_string_lossy());
    }
    let site = Site::start_prepared(secured).await?;
    let id = site.topic("fees").await?;
    site.set_rules("brief", &["subscribe:fees"], &[]).await?;
    let by_token = async |seconds| expiring_token(&site, seconds * 1_000).await;
    let by_certificate = async |seconds: u64| {
        let args = ["cert", "user", "brief", "--renew", "--valid-for", &format!("{seconds}s")];
        site.secured.operator.run(&args).await?.good()?;
        site.connect(1, site.secured.certificate("user-brief")).await
    };

    let (issuer, port) = crate::security::jwt::trusted(&site, "corp").await?;
    site.change(user("corp/ana", &["brief"])).await?;
    let by_jwt = async |seconds| {
        Ok(port.with_token(&issuer.jwt_lasting("ana", Duration::from_secs(seconds))))
    };

    let of_jwt = Box::pin(outlive(&id, by_jwt, async || Ok(())));
    let of_token = Box::pin(outlive(&id, by_token, async || Ok(())));
    let of_certificate = Box::pin(outlive(&id, by_certificate, async || Ok(())));
    for expired in <[_; 3]>::from(tokio::try_join!(of_token, of_certificate, of_jwt)?) {
        refused(expired.call(WHO_AM_I).await, EXPIRED)?;
    }
    // Some of these tokens expire before the login, some after it.
    for lasts_ms in (0..100).step_by(10) {
        let check = async |caller: Connection| match caller.open::<ProduceRequest>().await {
            Ok(stream) => timeout(PROMPT, Open::Log(stream).ended()).await?,
            reply => refused(reply, EXPIRED).map(drop),
        };
        check(expiring_token(&site, lasts_ms).await?).await?;
        check(port.with_token(&issuer.jwt_lasting("ana", Duration::from_millis(lasts_ms)))).await?;
    }
    // The clock is set back. Building the fake clock needs a C compiler.
    if let Some(clock) = clock {
        let admin = site.as_admin(1).await?;
        let set_clock = async |seconds: i64| {
            clock.set(seconds)?;
            let is_set = || async {
                let off_ms =
                    admin.call(v1::DescribeClusterRequest::default()).await?.wall_ms - now_ms();
                ensure!((off_ms / 1_000 - seconds).abs() < 600, "it is off by {off_ms} ms");
                Ok(())
            };
            until("the node's clock", WAIT, is_set).await
        };
        // Credentials expire by the cluster's time, which follows the clock only every 10 s. A
        // token shows that time.
        let correct_clock = async || {
            set_clock(0).await?;
            let has_followed = || async {
                let me = expiring_token(&site, 60_000).await?.call(WHO_AM_I).await?;
                let left_ms = me.expires_ms.context("it never expires")? - now_ms();
                ensure!(left_ms > 0, "a token for a minute expired {} ms ago", -left_ms);
                Ok(())
            };
            until("the cluster's time", WAIT, has_followed).await
        };
        let on_time = async |seconds| {
            correct_clock().await?;
            by_token(seconds).await
        };
        Box::pin(outlive(&id, on_time, async || set_clock(-3_600).await)).await?;
        let on_time = async |seconds| {
            correct_clock().await?;
            by_jwt(seconds).await
        };
        Box::pin(outlive(&id, on_time, async || set_clock(-3_600).await)).await?;
    }
    site.end();
    Ok(())
}

async fn expiring_token(site: &Site, lasts_ms: u64) -> Result<Connection> {
    let admin = site.as_admin(1).await?;
    let new = v1::CreateTokenRequest { lasts_ms: Some(lasts_ms), ..requests::new_token("brief") };
    Ok(admin.with_token(&admin.call(new).await?.secret))
}

/// Opens streams with a short-lived credential, runs `meanwhile`, and checks that they end when the
/// credential does. Returns their connection.
async fn outlive(
    topic: &Bytes,
    log_in: impl AsyncFn(u64) -> Result<Connection>,
    meanwhile: impl AsyncFn() -> Result<()>,
) -> Result<Connection> {
    let mut failures = Vec::new();
    for seconds in LIFETIMES {
        let opening = async {
            let caller = log_in(seconds).await?;
            let me = caller.call(WHO_AM_I).await?;
            let leeway_ms = if me.credential == "jwt" { 30_000 } else { 0 };
            let ends_ms = me.expires_ms.context("it never expires")? + leeway_ms;
            let streams = open_streams(&caller, topic, 3).await?;
            meanwhile().await?;
            ensure!(now_ms() < ends_ms, "the credential has already expired");
            Ok((caller, ends_ms, streams))
        };
        let (caller, ends_ms, streams) = match opening.await {
            Ok(opened) => opened,
            Err(error) => {
                failures.push(format!("{error:#}"));
                continue;
            }
        };
        let check = async |stream: Open| {
            timeout(Duration::from_secs(seconds) + PROMPT, stream.ended()).await??;
            let early_ms = ends_ms - now_ms();
            ensure!(early_ms < 250, "a stream ended {early_ms} ms before its credential");
            Ok(())
        };
        try_join_all(streams.into_iter().map(check)).await?;
        return Ok(caller);
    }
    bail!("cannot open the streams: {failures:?}")
}

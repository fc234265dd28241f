//! Clients that do not read, and floods before the login, do not harm other clients.

use std::cell::Cell;
use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use quipu_access::Token;
use quipu_client::{Client, NewRecord};
use quipu_proto::v1::FetchRequest;
use quipu_testkit::{metrics, until};
use quipu_tls::{Connector, Stream};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::Site;
use super::connection::{Connection, UNAUTHENTICATED, refused};
use super::requests::{self, WHO_AM_I};
use crate::security::quotas::noise;
use crate::security::secured::WAIT;
use crate::security::tls::HALF_HELLO;

const MIB: f64 = 1_048_576.0;

/// Connects from the address 127.0.3.HOST.
async fn connect_from(host: u8, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::new(127, 0, 3, host), 0).into())?;
    socket.connect(to).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it waits for a timeout of 30 s"]
async fn a_principal_that_does_not_read_holds_a_quarter_of_the_memory_for_30_s() -> Result<()> {
    let site = Site::start(1, &["tls.client=accept", "auth.client=require"]).await?;
    let (node, topic) = (&site.secured.cluster.nodes()[0], site.topic("scans").await?);
    for _ in 0..16 {
        site.client.publish(NewRecord::new("scans", noise(1_000_000))).await?;
    }
    site.set_rules("stuck", &["subscribe:scans"], &[]).await?;
    let (token, to) = (site.token("stuck").await?, node.client_address());
    let everything = FetchRequest { max_bytes: u32::MAX, ..requests::fetch(&topic, 1) };
    let (begun, mut unread) = (Instant::now(), Vec::new());
    // Each address may hold 32 MiB, so without the principal's limit they would hold all memory.
    for host in 1..=8 {
        let dial = move || async move { connect_from(host, to).await.map(Stream::plain) };
        let connection = Connection::through(Connector::new(dial)).await?;
        let mut stream = connection.with_token(&token).open::<FetchRequest>().await?;
        (0..4).try_for_each(|_| stream.send(&everything))?;
        unread.push(stream);
    }
    let held = async || metrics::of(node, "quipu_fetch_memory_bytes", &[]).await;
    until("unread responses", WAIT, async || {
        ensure!(held().await? > 48.0 * MIB);
        Ok(())
    })
    .await?;
    let other = site.user("reader", &["subscribe:scans"], &[]).await?;
    let request = FetchRequest { max_bytes: 3 << 20, ..everything };
    let read = other.call(request).await?.partitions.pop().context("no partition")?;
    ensure!(read.records.len() > 2 << 20, "another user got {} bytes", read.records.len());
    let most = Cell::new(0.0_f64);
    until("a connection to be closed", WAIT, async || {
        most.set(most.get().max(held().await?));
        let reason = ["reason=\"not-taken\""];
        ensure!(metrics::of(node, "quipu_connections_refused_total", &reason).await? > 0.0);
        Ok(())
    })
    .await?;
    ensure!(begun.elapsed() >= Duration::from_secs(30), "closed after {:?}", begun.elapsed());
    ensure!(most.get() <= 70.0 * MIB, "the responses held {} MiB", most.get() / MIB);
    site.end();
    Ok(())
}

/// The events per second that are acknowledged while 8 publishers offer 10 per second each. A
/// publisher that is late does not catch up.
pub(super) async fn throughput(client: &Client, seconds: u32) -> Result<f64> {
    let end = Instant::now() + Duration::from_secs(seconds.into());
    let publisher = async || {
        let (mut ticks, mut stored) = (interval(Duration::from_millis(100)), 0);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while ticks.tick().await < end {
            client.publish(NewRecord::new("permits", noise(1_000))).await?;
            stored += 1;
        }
        anyhow::Ok(stored)
    };
    let stored: u32 = try_join_all((0..8).map(|_| publisher())).await?.into_iter().sum();
    Ok(f64::from(stored) / f64::from(seconds))
}

/// Starts 100 handshakes per second from 20 addresses, and keeps the latest 600 open.
async fn half_open(to: SocketAddr) -> Result<!> {
    let (mut ticks, mut held) = (interval(Duration::from_millis(10)), VecDeque::new());
    for host in (1..=20).cycle() {
        ticks.tick().await;
        let mut socket = connect_from(host, to).await?;
        // The node may have closed the connection already.
        let _ = socket.write_all(HALF_HELLO).await;
        held.push_front(socket);
        held.truncate(600);
    }
    unreachable!("the cycle does not end")
}

/// Presents well-formed tokens without a pause, and counts those that the node rejects.
async fn guess(site: &Site, rejected: &Cell<u32>) -> Result<!> {
    let connection = site.connect(1, site.secured.anonymous()).await?;
    loop {
        let mut random = [0; Token::RANDOM_BYTES];
        random[..4].copy_from_slice(&rejected.get().to_be_bytes());
        let reply = connection.with_token(Token::generate(&random).1.expose()).call(WHO_AM_I).await;
        ensure!(reply.is_err(), "a guess was accepted");
        // The node also closes connections that do not log in.
        rejected.set(rejected.get() + u32::from(refused(reply, UNAUTHENTICATED).is_ok()));
    }
}

/// Runs `work` during a flood of half-open connections and guesses against node 1. Also returns the
/// number of guesses that the node rejected.
pub(super) async fn during_flood<T>(
    site: &Site,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, u32)> {
    let (to, rejected) = (site.secured.cluster.nodes()[0].client_address(), Cell::new(0));
    let guesses = try_join_all((0..16).map(|_| guess(site, &rejected)));
    let done = tokio::select! {
        done = Box::pin(timeout(WAIT, work)) => done??,
        Err(error) = Box::pin(half_open(to)) => return Err(error),
        Err(error) = guesses => return Err(error),
    };
    Ok((done, rejected.get()))
}

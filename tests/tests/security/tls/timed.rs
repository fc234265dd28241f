//! Handshakes that never finish use bounded memory and do not block other clients.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use quipu_client::{NewRecord, NewTopic};
use quipu_testkit::{NodeProcess, metrics, until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;

use super::{CLIENT, HALF_HELLO};
use crate::security::secured::{Secured, WAIT, best_of_three, within_a_second};

/// The sizes of the bursts to the client port. Each fits into the listen backlog of 4,096.
const TO_CLIENT_PORT: [u32; 3] = [2_000, 4_000, 4_000];
const TO_PEER_PORT: u32 = 1_000;
/// The most connections of a port that the node reads from before their first request.
const OPENING_MAX: f64 = 256.0;
/// Number of source addresses.
const ADDRESSES: u32 = 20;
/// The measured growth is 55 MiB.
const GROWTH_KIB_MAX: u64 = 150 << 10;

async fn half_open(to: SocketAddr, number: u32) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    let from = Ipv4Addr::from(u32::from(Ipv4Addr::new(127, 0, 2, 1)) + number % ADDRESSES);
    socket.bind((from, 0).into())?;
    let mut socket = tokio::time::timeout(WAIT, socket.connect(to)).await??;
    socket.write_all(HALF_HELLO).await?;
    Ok(socket)
}

/// Opens connections while the node is paused, so that they arrive together even on a busy machine.
async fn burst(node: &NodeProcess, to: SocketAddr, count: u32) -> Result<Vec<TcpStream>> {
    node.pause()?;
    let held = try_join_all((0..count).map(|number| half_open(to, number))).await;
    node.resume()?;
    until("the node to accept the connections", WAIT, async || check_backlog(to)).await?;
    held
}

/// Checks that the listen backlog of a port is empty.
fn check_backlog(address: SocketAddr) -> Result<()> {
    // The table has the listeners (state 0A) first, each with `written:waiting` after its state.
    let listener = format!(":{:04X} 00000000:0000 0A ", address.port());
    let mut lines = BufReader::new(File::open("/proc/net/tcp")?).lines().map_while(Result::ok);
    let queues = lines.find_map(|line| Some(line.split_once(&listener)?.1.to_owned()));
    ensure!(queues.context("no listener")?.starts_with("00000000:00000000"), "some are waiting");
    Ok(())
}

/// The most memory that the node has used so far.
fn peak_kib(node: &NodeProcess) -> Result<u64> {
    let pid = node.pid().context("the node is not running")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}

/// The best of three rounds counts. The node closes the handshakes that exceed its share of
/// descriptors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it needs 12,000 open files, and checks a response time"]
async fn a_client_logs_in_within_1_s_during_ten_thousand_unfinished_handshakes() -> Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let needed = u64::from(TO_CLIENT_PORT.iter().sum::<u32>() + TO_PEER_PORT + 1_000);
    if maximum.is_some_and(|files| files < needed) {
        quipu_testkit::not_run(&format!("this test needs {needed} open files"));
        return Ok(());
    }
    let secured = Secured::start(1, &[]).await?;
    let node = &secured.cluster.nodes()[0];
    let connected = secured.admin_client().await?;
    connected.admin().create_topic(NewTopic::new("permits").partitions(1)).await?;
    let before = peak_kib(node)?;

    let mut held = burst(node, node.peer_address(), TO_PEER_PORT).await?;
    let [earlier @ .., last] = TO_CLIENT_PORT;
    for count in earlier {
        held.extend(burst(node, node.client_address(), count).await?);
    }
    // The node closes unfinished handshakes after 10 s, so each round gets a new burst.
    let (client, last) = best_of_three(async |_| {
        let held = burst(node, node.client_address(), last).await?;
        let begun = Instant::now();
        let client = secured.admin_client().await?;
        within_a_second("a new client had logged in", begun.elapsed())?;
        let ahead = metrics::of(node, "quipu_connections", &[CLIENT, "state=\"new\""]).await?;
        ensure!(ahead > OPENING_MAX, "it was served only when {ahead} connections were left");
        Ok((client, held))
    })
    .await?;
    held.extend(last);
    for client in [client, connected] {
        client.publish(NewRecord::new("permits", "still here")).await?;
    }
    until("the node to close the connections", WAIT, async || {
        let left = metrics::of(node, "quipu_connections", &["state=\"new\""]).await?;
        // The connection that reads the metrics may be one of them.
        ensure!(left <= 1.0, "{left} are left");
        Ok(())
    })
    .await?;
    drop(held);
    let growth = peak_kib(node)? - before;
    ensure!(growth < GROWTH_KIB_MAX, "the node's memory grew by {growth} KiB");
    let lines = node.log().matches("a connection was rejected").count();
    ensure!(lines < 1_000, "{lines} log lines about rejected connections");
    secured.cluster.end();
    Ok(())
}

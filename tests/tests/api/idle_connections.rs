//! Idle connections do not displace real clients. A node with a low descriptor limit keeps working
//! while thousands of idle connections arrive on each of its ports, and it closes them on its own.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions, metrics, until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpSocket, TcpStream};

/// The node's limit of open files, which is the usual limit of a shell.
const FILES_MAX: u32 = 1_024;
/// Number of connections per port, far above the limit.
const CONNECTIONS: u32 = 2_000;
/// Number of source addresses that the connections come from.
const ADDRESSES: u32 = 20;
const WAIT: Duration = Duration::from_secs(60);

/// Returns the number of sockets and the total number of files that the node has open.
fn open_files(cluster: &Cluster) -> Result<(usize, usize)> {
    let pid = cluster.nodes()[0].pid().context("the node is not running")?;
    let (mut sockets, mut all) = (0, 0);
    for file in std::fs::read_dir(Path::new("/proc").join(pid.to_string()).join("fd"))? {
        all += 1;
        // The descriptor may have been closed by now.
        let target = std::fs::read_link(file?.path()).unwrap_or_default();
        sockets += usize::from(target.to_string_lossy().starts_with("socket:"));
    }
    Ok((sockets, all))
}

/// Opens an idle connection from one of several addresses.
async fn silent(to: SocketAddr, number: u32) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    let from = Ipv4Addr::from(u32::from(Ipv4Addr::new(127, 0, 1, 1)) + number % ADDRESSES);
    socket.bind((IpAddr::from(from), 0).into())?;
    Ok(tokio::time::timeout(WAIT, socket.connect(to)).await??)
}

async fn crowd(ports: &[SocketAddr]) -> Result<Vec<TcpStream>> {
    let mut held = Vec::new();
    for first in (0..CONNECTIONS).step_by(100) {
        let some = ports.iter().flat_map(|port| (first..first + 100).map(|it| silent(*port, it)));
        // The node may close a connection while it is being established.
        held.extend(join_all(some).await.into_iter().flatten());
    }
    Ok(held)
}

/// Connects a new client, creates a topic and writes to each partition, which makes the node open
/// files.
async fn work(cluster: &Cluster, topic: &str) -> Result<Client> {
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(topic).partitions(20)).await?;
    let producer = client.producer().delivery_timeout(WAIT).build()?;
    for partition in 0..20 {
        producer.publish(NewRecord::new(topic, "still here").partition(partition)).await?;
    }
    producer.close(WAIT).await?;
    let page = metrics::get(cluster.nodes()[0].metrics_address(), "/health/ready").await?;
    ensure!(page.starts_with("HTTP/1.1 200"), "{page}");
    Ok(client)
}

fn allow_many_files() -> Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let needed = u64::from(3 * CONNECTIONS + 1_000);
    ensure!(maximum.is_none_or(|files| files >= needed), "this test needs {needed} open files");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits until idle connections are closed"]
async fn a_node_keeps_serving_under_thousands_of_idle_connections_and_closes_them() -> Result<()> {
    if let Err(error) = allow_many_files() {
        quipu_testkit::not_run(&format!("{error:#}"));
        return Ok(());
    }
    let mut options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
    // A checkpoint needs files, too.
    options.settings.push("storage.checkpoint-interval=500ms".to_owned());
    let mut cluster = Cluster::prepare(options)?;
    cluster.node(1).limit_files(FILES_MAX);
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = work(&cluster, "before").await?;
    let node = &cluster.nodes()[0];
    let ports = [node.client_address(), node.peer_address(), node.metrics_address()];
    let (sockets, _) = open_files(&cluster)?;

    let held = crowd(&ports).await?;
    let (during, all) = open_files(&cluster)?;
    ensure!(
        during > sockets + 50,
        "some idle connections must be held for a while: {during} sockets are open"
    );
    ensure!(
        all < FILES_MAX as usize * 3 / 4,
        "too few descriptors are left for files: {all} are open"
    );
    drop(work(&cluster, "meanwhile").await?);
    client
        .admin()
        .describe_topic("meanwhile")
        .await
        .context("a connected client must stay connected")?;
    let refused = metrics::of(node, "quipu_connections_refused_total", &[]).await?;
    ensure!(refused > f64::from(CONNECTIONS), "{refused} are counted");

    until("the node to close the idle connections", Duration::from_secs(30), async || {
        let (now, _) = open_files(&cluster)?;
        ensure!(now <= sockets, "{now} sockets, {sockets} before");
        Ok(())
    })
    .await?;
    drop(held);
    drop(work(&cluster, "after").await?);
    ensure!(!cluster.node(1).has_died(), "the node exited");
    cluster.end();
    Ok(())
}

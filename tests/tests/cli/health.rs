//! `quipu node health` queries a node directly and reports the result as its exit code. The other
//! health checks use the advertised addresses.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use quipu_proto::v1::DescribeClusterRequest;
use quipu_proto::v1::cluster_client::ClusterClient;
use quipu_runtime::free_ports;
use quipu_testkit::{Cluster, ClusterOptions, metrics, until};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;

use crate::cli::operator::Operator;

/// The exit code for a cluster that is unreachable or does not respond in time.
const UNAVAILABLE: Option<i32> = Some(5);
const WAIT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_says_whether_it_serves_clients() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let operator = Operator::of(&cluster)?;
    let args = ["node", "health", "-o", "json", "--timeout"];
    // Use a long timeout, so that a healthy node responds even on a busy machine.
    let ask = [&args[..], &["30s"]].concat();
    until("the nodes to report that they serve clients", WAIT, async || {
        let rows = operator.run(&ask).await?.good()?.json()?;
        let all = rows.as_array().is_some_and(|rows| rows.len() == 3 && rows.iter().all(serves));
        ensure!(all, "{rows}");
        Ok(())
    })
    .await?;

    // Locate the node through its own settings.
    let address = cluster.nodes()[1].client_address().to_string();
    let own = format!("listeners.client={address}");
    let local = ["--local", "--set=node.id=2", "--set=node.data-dir=d", "--set", &own];
    let rows = operator.run(&[&ask[..], &local[..]].concat()).await?.good()?.json()?;
    ensure!(rows[0]["address"] == address && serves(&rows[0]), "{rows}");

    cluster.node(2).kill()?;
    let asked = operator.run(&ask).await?;
    ensure!(asked.code == UNAVAILABLE, "{asked:?}");
    let rows = asked.json()?;
    ensure!(!serves(&rows[1]) && rows[1]["problem"].is_string(), "{rows}");
    ensure!(serves(&rows[0]) && serves(&rows[2]), "the other nodes must be healthy: {rows}");

    // A paused node accepts connections but never responds.
    cluster.node(3).pause()?;
    let silent = cluster.nodes()[2].client_address().to_string();
    let asked = operator.run(&[&args[..], &["300ms", "--servers", &silent]].concat()).await?;
    cluster.node(3).resume()?;
    ensure!(asked.code == UNAVAILABLE && asked.stdout.contains("within 0.3 s"), "{asked:?}");
    Ok(())
}

fn serves(row: &serde_json::Value) -> bool {
    row["is_serving"] == true && row["problem"].is_null()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_finds_a_kafka_address_that_leads_to_the_native_port() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..<_>::default() })?;
    let (operator, node) = (Operator::of(&cluster)?, cluster.node(1));
    node.set_flag(&format!("listeners.kafka={}", free_ports(1)?[0]));
    node.set_flag(&format!("listeners.kafka-advertise={}", node.client_address()));
    node.start()?;
    until("the finding", WAIT, async || {
        let doctor = operator.run(&["doctor", "--interval", "10ms"]).await?;
        ensure!(doctor.stdout.contains("another port of node 1"), "{doctor:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_warns_of_a_port_that_has_closed_silent_connections() -> Result<()> {
    const LIMIT: usize = 16;
    let mut options = ClusterOptions { nodes: 1, ..<_>::default() };
    options.settings.push(format!("limits.connections-per-address={LIMIT}"));
    let cluster = Cluster::start_with(options).await?;
    let address = cluster.nodes()[0].client_address();
    let _silent = try_join_all((0..=LIMIT).map(|_| TcpStream::connect(address))).await?;

    // The port accepts connections in order, so the eviction precedes the first request.
    let args = ["doctor", "--interval", "10ms", "-o", "json"];
    let doctor = Operator::of(&cluster)?.run(&args).await?;
    ensure!(doctor.stdout.contains("its client port has closed connections"), "{doctor:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_advertised_addresses_are_closed_is_ready_but_not_healthy() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..<_>::default() })?;
    let (ports, operator) = (free_ports(3)?, Operator::of(&cluster)?);
    let node = cluster.node(1);
    for (key, port) in ["client-advertise", "kafka-advertise", "kafka"].iter().zip(&ports) {
        node.set_flag(&format!("listeners.{key}={port}"));
    }
    node.start()?;
    let (port, direct) = (node.metrics_address(), node.client_address());
    let shows = async |path, part: &str| {
        until(path, WAIT, async || {
            let page = metrics::get(port, path).await?;
            ensure!(page.contains(part), "{page}");
            Ok(())
        })
        .await
    };
    shows("/health/ready", "200 OK").await?;
    shows("/health/cluster", "listeners.client-advertise").await?;
    shows("/health/cluster", "listeners.kafka-advertise").await?;

    // A client arrives through a port mapping that the node cannot use, and the Kafka address opens.
    let mapped = Endpoint::from_shared(format!("http://{direct}"))?;
    let mapped = mapped.origin(format!("http://{}", ports[0]).parse()?).connect().await?;
    ClusterClient::new(mapped).describe(DescribeClusterRequest::default()).await?;
    let opened = tokio::net::TcpListener::bind(ports[1]).await?;
    shows("/health/cluster", "200 OK").await?;
    drop(opened);

    // The commands still cannot use the addresses.
    let (health, doctor) = tokio::try_join!(
        operator.run(&["cluster", "health"]),
        operator.run(&["doctor", "--interval", "10ms"])
    )?;
    for ended in [&health, &doctor] {
        ensure!(ended.code == Some(1) && ended.stdout.contains(&ports[0].to_string()), "{ended:?}");
    }
    ensure!(doctor.stdout.contains(&ports[1].to_string()), "{doctor:?}");
    Ok(())
}

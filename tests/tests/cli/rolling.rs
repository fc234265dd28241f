//! `quipu local`, and rolling restarts of the clusters that it creates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewTopic, NodeState};
use quipu_testkit::{KafkaConnection, Ledger, dataset, until};
use serde_json::Value;

use crate::cli::operator::{Ended, Operator};
use crate::kafka::requests::metadata_request;
use crate::load::Load;

const TOPIC: &str = "permits";
const DELIVERY_WAIT: Duration = Duration::from_secs(60);
/// Timeout for the cluster to become healthy. It is shorter than the time after which a drain
/// expires, so a drain that the restart does not end fails the test.
const WELL_WAIT: Duration = Duration::from_secs(60);

/// A local cluster. [`Self::end`] stops it gracefully; dropping it stops it forcibly.
struct Local {
    operator: Operator,
    pids: Vec<u32>,
}

impl Drop for Local {
    fn drop(&mut self) {
        for pid in &self.pids {
            let pid = i32::try_from(*pid).ok().and_then(rustix::process::Pid::from_raw);
            let _ =
                pid.map(|pid| rustix::process::kill_process(pid, rustix::process::Signal::KILL));
        }
    }
}

impl Local {
    async fn up(nodes: &str) -> Result<Self> {
        let mut local = Self { operator: Operator::new()?, pids: Vec::new() };
        let set = [
            "--set=cluster.shards-per-node=1",
            "--set=journal.file-bytes=4MiB",
            "--set=log.format=text",
        ];
        let args = [&["local", "up", "--nodes", nodes, "--dir", "c"][..], &set].concat();
        local.operator.run(&args).await?.good()?;
        local.note_pids().await?;
        Ok(local)
    }

    async fn rows(&self) -> Result<Vec<Value>> {
        let args = ["local", "status", "--dir", "c", "-o", "json"];
        let rows = self.operator.run(&args).await?.good()?.json()?;
        rows.as_array().cloned().context("rows")
    }

    /// Returns the process id of each node.
    async fn note_pids(&mut self) -> Result<BTreeMap<u64, u32>> {
        let rows = self.rows().await?;
        let pids = rows.iter().filter_map(|row| {
            Some((row["node"].as_u64()?, u32::try_from(row["pid"].as_u64()?).ok()?))
        });
        let pids: BTreeMap<u64, u32> = pids.collect();
        self.pids = pids.values().copied().collect();
        Ok(pids)
    }

    async fn client(&self) -> Result<Client> {
        let rows = self.rows().await?;
        let servers: Vec<&str> = rows.iter().filter_map(|row| row["client"].as_str()).collect();
        Ok(Client::builder(&servers.join(",")).service("test").connect().await?)
    }

    /// Waits until node 1 advertises the Kafka addresses that `local status` shows, and returns
    /// them. The request creates its topic.
    async fn kafka_addresses(&self) -> Result<Vec<String>> {
        let rows = self.rows().await?;
        let shown = rows.iter().map(|row| row["kafka"].as_str().map(str::to_owned));
        let shown: Vec<String> = shown.collect::<Option<_>>().context("a Kafka port is closed")?;
        until("every node to be advertised", WELL_WAIT, async || {
            let mut request = metadata_request(["fees"]);
            request.allow_auto_topic_creation = true;
            let mut kafka = KafkaConnection::connect(shown[0].parse()?).await?;
            let mut response = kafka.call(12, request).await?;
            response.brokers.sort_by_key(|it| it.node_id);
            let advertised: Vec<String> =
                response.brokers.iter().map(|it| format!("{}:{}", it.host, it.port)).collect();
            ensure!(advertised == shown, "{advertised:?} instead of {shown:?}");
            ensure!(response.topics.iter().any(|it| !it.partitions.is_empty()), "no topic");
            Ok(())
        })
        .await?;
        Ok(shown)
    }

    /// Runs `quipu local start`, whether or not the node comes up.
    async fn start(&mut self, node: &str) -> Result<Ended> {
        let started = self.operator.run(&["local", "start", node, "--dir", "c"]).await?;
        self.note_pids().await?;
        Ok(started)
    }

    async fn drain_and_stop(&self, node: &str) -> Result<()> {
        let drain = ["node", "drain", node, "--until-restart", "--wait-until-safe"];
        self.operator.run(&drain).await?.good()?;
        self.operator.run(&["local", "stop", node, "--dir", "c"]).await?.good()?;
        Ok(())
    }

    /// Restarts the nodes one at a time, with the commands of `docs/how-to/upgrade.md`.
    async fn restart(&mut self, nodes: &[&str]) -> Result<()> {
        for node in nodes {
            self.drain_and_stop(node).await?;
            self.start(node).await?.good()?;
        }
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.operator.home().join("c").join(name)
    }

    async fn end(mut self) -> Result<()> {
        self.operator.run(&["local", "down", "--dir", "c", "--purge"]).await?.good()?;
        self.pids.clear();
        Ok(())
    }
}

async fn start_load(client: &Client) -> Result<Load> {
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(6)).await?;
    let producer = client.producer().delivery_timeout(DELIVERY_WAIT).build()?;
    let ledger = Ledger::new(TOPIC, dataset::lines(64)?);
    Ok(Load::start(producer, ledger, Duration::from_millis(5)))
}

/// Waits until the cluster is healthy and every node is active. The responding node may be the last
/// to learn of this.
async fn is_well(client: &Client) -> Result<()> {
    until("a healthy cluster", WELL_WAIT, async || {
        let cluster = client.admin().describe_cluster().await?;
        ensure!(cluster.is_healthy, "{:?}", cluster.problems);
        ensure!(
            cluster.nodes.iter().all(|node| node.state == NodeState::Active),
            "{:?}",
            cluster.nodes
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_is_restarted_under_load_and_nothing_is_lost() -> Result<()> {
    let mut local = Local::up("3").await?;
    let before = local.note_pids().await?;
    let client = local.client().await?;
    let mut load = start_load(&client).await?;

    local.restart(&["1", "2", "3"]).await?;
    let after = local.note_pids().await?;
    for node in [1, 2, 3] {
        ensure!(before[&node] != after[&node], "node {node} was not restarted");
    }
    is_well(&client).await?;
    load.end().await?;
    let verdict = load.verify(&client).await?;
    ensure!(verdict.acked > 100, "too little load: {verdict:?}");

    // Restart only the named node.
    local.restart(&["2"]).await?;
    let last = local.note_pids().await?;
    let changed: Vec<&u64> = after.keys().filter(|node| after[node] != last[node]).collect();
    ensure!(changed == [&2], "{changed:?}");
    local.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s"]
async fn a_node_that_was_added_is_there_once_the_command_says_so() -> Result<()> {
    let mut local = Local::up("3").await?;
    let added = local.operator.run(&["local", "add", "--dir", "c"]).await?;
    local.note_pids().await?;
    added.good()?;
    let nodes = local.operator.run(&["node", "list", "-o", "json"]).await?.good()?.json()?;
    ensure!(nodes.as_array().is_some_and(|nodes| nodes.len() == 4), "{nodes}");
    let args = ["topic", "create", TOPIC, "--replication", "4"];
    local.operator.run(&args).await?.good()?;

    let rows = local.rows().await?;
    for port in ["schema_registry", "console"] {
        let urls: BTreeSet<&str> = rows.iter().filter_map(|row| row[port].as_str()).collect();
        ensure!(urls.len() == 4, "each node has its own {port}: {rows:?}");
    }

    // Another program takes the node's Kafka port. If the bind fails, another test has taken it.
    let before = local.kafka_addresses().await?;
    let stopped = local.operator.run(&["local", "stop", "4", "--dir", "c"]).await?.good()?;
    let log = std::fs::read_to_string(local.path("node-4/log"))?;
    ensure!(log.contains("clients are no longer accepted"), "{stopped:?}");
    let taken = std::net::TcpListener::bind(before[3].as_str());
    local.start("4").await?.good()?;
    let after = local.kafka_addresses().await?;
    ensure!(taken.is_err() || after[3] != before[3], "{after:?}");
    local.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn a_decommissioned_node_is_not_started_again() -> Result<()> {
    let mut local = Local::up("4").await?;
    local.operator.run(&["node", "decommission", "4", "--yes"]).await?.good()?;
    until("node 4 to exit", WELL_WAIT, async || {
        let rows = local.rows().await?;
        ensure!(rows[3]["pid"].is_null(), "{rows:?}");
        Ok(())
    })
    .await?;
    let rows = local.rows().await?;
    ensure!(rows[3]["state"] == "removed", "{rows:?}");
    let started = local.start("4").await?;
    ensure!(started.stderr.contains("was removed") && started.good().is_err());
    local.operator.run(&["local", "down", "--dir", "c"]).await?.good()?;
    let up = local.operator.run(&["local", "up", "--nodes", "4", "--dir", "c"]).await?;
    local.note_pids().await?;
    up.good()?;
    local.restart(&["1", "2", "3"]).await?;
    let rows = local.rows().await?;
    ensure!(rows[3]["state"] == "removed", "{rows:?}");
    local.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: half a minute"]
async fn a_node_that_does_not_start_is_reported_and_blocks_the_next_drain() -> Result<()> {
    let mut local = Local::up("3").await?;
    let before = local.note_pids().await?;
    let config = local.path("node-2/quipu.toml");
    let good = std::fs::read_to_string(&config)?;

    local.drain_and_stop("2").await?;
    std::fs::write(&config, format!("{good}\n[nonsense]\nkey = 1\n"))?;
    let ended = local.start("2").await?;
    let middle = local.note_pids().await?;
    ensure!(ended.code == Some(1), "{ended:?}");
    ensure!(
        ended.stderr.contains("nonsense"),
        "the error must include the end of the node's log: {ended:?}"
    );
    ensure!(middle[&1] == before[&1] && middle[&3] == before[&3], "{before:?} {middle:?}");
    ensure!(!middle.contains_key(&2), "{middle:?}");

    let other = local.operator.run(&["node", "drain", "3", "--until-restart"]).await?;
    ensure!(other.code == Some(1) && other.stderr.contains("--wait-until-safe"), "{other:?}");

    std::fs::write(&config, good)?;
    local.start("2").await?.good()?;
    local.restart(&["3"]).await?;
    let after = local.note_pids().await?;
    ensure!(after[&3] != middle[&3] && after.contains_key(&2), "{middle:?} {after:?}");
    is_well(&local.client().await?).await?;
    local.end().await
}

//! What an operator does to a running node, and what the node's log then shows.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{NewRecord, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions, NodeProcess, until};
use quipu_types::dead_letters;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cli::operator::{Ended, Operator};

const WAIT: Duration = Duration::from_secs(60);

async fn single_node() -> Result<(Cluster, Operator)> {
    let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let operator = Operator::of(&cluster)?;
    Ok((cluster, operator))
}

async fn run(operator: &Operator, command: &str) -> Result<Ended> {
    operator.run(&command.split(' ').collect::<Vec<_>>()).await
}

/// Waits until the log has `count` lines with `text`.
async fn logs(node: &NodeProcess, text: &str, count: usize) -> Result<()> {
    until(&format!("the node to log {text:?}"), WAIT, async || {
        let log = node.log();
        ensure!(log.matches(text).count() >= count, "{log}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_logs_ignored_signals_and_settings_and_its_fatal_error_as_json() -> Result<()> {
    let (mut cluster, operator) = single_node().await?;
    let node = cluster.node(1);
    let pid = Pid::from_raw(node.pid().context("the node runs")?.try_into()?).context("a pid")?;
    for (signal, name) in
        [(Signal::HUP, "SIGHUP"), (Signal::USR1, "SIGUSR1"), (Signal::USR2, "SIGUSR2")]
    {
        kill_process(pid, signal)?;
        logs(node, name, 1).await?;
    }
    run(&operator, "topic create fees").await?.good()?;
    ensure!(!node.log().contains("shards-per-node is ignored"), "{}", node.log());

    node.terminate(WAIT).await?;
    node.set_flag("cluster.shards-per-node=5");
    node.start()?;
    logs(node, "cluster.shards-per-node is ignored", 1).await?;

    node.kill()?;
    std::fs::write(node.dir().join("data/VERSION"), "damaged")?;
    node.set_flag("log.format=json");
    node.set_flag("log.filter=off");
    let before = node.log().len();
    node.start()?;
    ensure!(node.wait_exit(WAIT).await?.code() == Some(1), "{}", node.log());
    let log = node.log().split_off(before);
    let line: Value = serde_json::from_str(&log).with_context(|| log.clone())?;
    ensure!(line["level"] == "ERROR" && line["message"].to_string().contains("VERSION"), "{log}");
    Ok(())
}

/// The exit handlers destroy RocksDB's global locks, so a thread that still uses one would abort
/// the process. That race is too rare to test, but glibc's loader can report the handlers.
#[tokio::test]
async fn a_node_exits_without_running_the_exit_handlers_of_its_libraries() -> Result<()> {
    let operator = Operator::new()?;
    for command in ["serve", "dev"] {
        let arguments = [command, "--set", "unknown=1"];
        let ended = operator.run_with(&arguments, &[("LD_DEBUG", "libs")]).await?;

        ensure!(ended.code.is_some() && ended.stderr.contains("unknown setting"), "{ended:?}");
        ensure!(ended.stderr.contains("calling init"), "the loader reports nothing: {ended:?}");
        ensure!(!ended.stderr.contains("calling fini"), "{ended:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_level_changes_at_run_time_and_returns_by_itself() -> Result<()> {
    const RESTORED: &str = "the log filter is restored";
    const STOPPING: &str = "clients are no longer accepted";
    const IGNORED: &str = "signal ignored";
    let (mut cluster, operator) = single_node().await?;
    for (arguments, code, text) in [
        ("degub", 2, "is not a level"),
        ("h2=trace", 2, "must start with quipu"),
        ("debug --for 25h", 2, "1s to 24h"),
        (&"x".repeat(1_025), 2, "the limit is 1024"),
        ("debug --node 9", 3, "there is no node 9"),
    ] {
        let ended = run(&operator, &format!("node log-level {arguments}")).await?;
        ensure!(ended.code == Some(code) && ended.stderr.contains(text), "{ended:?}");
    }
    let node = cluster.node(1);
    let pid = Pid::from_raw(node.pid().context("the node runs")?.try_into()?).context("a pid")?;
    run(&operator, "node log-level off --for 1s").await?.good()?;
    logs(node, RESTORED, 1).await?;
    // The node logs an ignored signal at the level info.
    kill_process(pid, Signal::HUP)?;
    logs(node, IGNORED, 1).await?;

    let changed = run(&operator, "node log-level debug -o json").await?.good()?.json()?;
    ensure!(changed[0]["filter"] == "info,openraft=error,quipu=debug", "{changed}");
    logs(node, "the log filter is changed", 2).await?;
    run(&operator, "node log-level --reset").await?.good()?;
    logs(node, RESTORED, 2).await?;

    run(&operator, "node log-level quipu_server=warn").await?.good()?;
    logs(node, "the log filter is changed", 3).await?;
    node.terminate(WAIT).await?;
    ensure!(!node.log().contains(STOPPING), "a line of the level info: {}", node.log());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_deletes_events_sooner_needs_confirmation() -> Result<()> {
    let (cluster, operator) = single_node().await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("fees").set("retention-time", "30d")).await?;
    client.publish(NewRecord::new("fees", "1")).await?;
    let file = "{apiVersion: quipu/v1, topics: [{name: fees, config: {retention-time: 1d}}]}";
    std::fs::write(operator.home().join("short.yaml"), file)?;
    for (command, code, text) in [
        ("cluster apply -f short.yaml", 2, "delete events sooner in 1 topic: pass --yes"),
        ("cluster apply -f short.yaml --dry-run", 0, "including existing ones: fees"),
        ("topic alter fees -c retention-time=1d", 2, "pass --yes"),
        ("topic alter fees -c retention-bytes=1GiB", 2, "pass --yes"),
        ("topic alter fees -c cleanup-policy=compact", 2, "pass --yes"),
        ("topic alter fees -c retention-time=1d --dry-run", 0, "delete events sooner"),
        ("policy set fee* -c retention-bytes=1GiB", 2, "retention of 1 topic"),
        ("topic trim fees -p 0 --yes", 2, "--before"),
        // These shorten nothing, so the commands above cannot have changed the topic.
        ("topic alter fees -c retention-time=30d -c retention-bytes=unlimited", 0, ""),
        ("policy set fee* -c retention-time=1d", 0, ""),
        // The topic would now inherit the policy's shorter time.
        ("topic alter fees --reset retention-time", 2, "pass --yes"),
        ("topic alter fees --reset retention-time --yes", 0, ""),
        ("policy set fee* -c retention-time=1h --yes", 0, ""),
        ("topic trim fees -p 0 --all --yes", 0, "starts at offset 1"),
    ] {
        let ended = run(&operator, command).await?;
        ensure!(ended.code == Some(code) && ended.stderr.contains(text), "{command}: {ended:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_logs_no_error() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("fees").partitions(6)).await?;
    for partition in 0..6 {
        client.publish(NewRecord::new("fees", "1").partition(partition)).await?;
    }

    for id in 1..=3 {
        let log = cluster.node(id).log();
        ensure!(log.contains("INFO") && !log.contains("ERROR"), "{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn descriptions_include_the_replicas_of_other_nodes_and_a_stop_logs_no_error() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    for name in ["fees", "fines"] {
        client.admin().create_topic(NewTopic::new(name).partitions(6).replication(1)).await?;
    }
    for partition in 0..6 {
        client.publish(NewRecord::new("fees", "1").partition(partition)).await?;
    }
    run(&operator, "queue create mail --topic fees").await?.good()?;
    // A position of the reserved group marks a topic as one of dead letters.
    for group in ["billing", dead_letters::GROUP] {
        client.admin().commit_offsets(group, (0..6).map(|it| ("fees", it, 0))).await?;
    }
    let all = |items: &Value, key: &str| -> Option<Vec<u64>> {
        items.as_array()?.iter().map(|item| item[key].as_u64()).collect()
    };
    until("descriptions without gaps", WAIT, async || {
        let topic = run(&operator, "topic describe fees -o json").await?.good()?.json()?;
        ensure!(all(&topic["partitions"], "high_watermark") == Some(vec![1; 6]), "{topic}");
        let bytes: u64 = all(&topic["partitions"], "size_bytes").context("sizes")?.iter().sum();
        let listed = run(&operator, "topic list -o json").await?.good()?.json()?;
        ensure!(bytes > 0 && listed[0]["size_bytes"] == bytes, "{bytes} bytes, but {listed}");
        let info = run(&operator, "cluster info -o json").await?.good()?.json()?;
        ensure!(all(&info["shards"], "committed_index").is_some(), "{info}");
        let letters = run(&operator, "dlq list -o json").await?.good()?.json()?;
        ensure!(letters[0]["open"] == 6, "{letters}");
        Ok(())
    })
    .await?;

    // The other nodes still send Raft messages while this one stops.
    let node = cluster.node(1);
    ensure!(node.terminate(WAIT).await?.success(), "{}", node.log());
    let log = node.log();
    let (_, stop) = log.split_once("groups are stopping").context("the node's stop")?;
    ensure!(!stop.contains("ERROR"), "{stop}");

    let commands = [
        ("dlq list", 5, "cannot count the dead letters of fees/"),
        ("group lag billing -o raw", 5, "the lag is unknown in partition"),
        ("group lag billing -o json", 5, "the lag is unknown in partition"),
        ("group lag billing", 5, "the lag is unknown in partition"),
        ("group stuck", 5, "the lag is unknown in partition"),
        ("queue list -o json", 5, "are incomplete"),
        ("top --once --interval 100ms -o json", 7, "the result is incomplete"),
    ];
    let operator = &operator;
    let checks = commands.map(|(command, code, text)| {
        Box::pin(until("an error instead of a partial result", WAIT, move || async move {
            let ended = run(operator, command).await?;
            ensure!(
                ended.code == Some(code) && ended.stderr.contains(text),
                "{command}: {ended:?}"
            );
            Ok(())
        }))
    });
    futures::future::try_join_all(checks).await?;
    Ok(())
}

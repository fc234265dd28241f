//! `quipu doctor` on unhealthy clusters and on the directories of stopped nodes.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{NewRecord, NewTopic, NodeChange, NodeId};
use quipu_testkit::{Cluster, metrics, until};

use crate::cli::operator::Operator;

const WAIT: Duration = Duration::from_secs(60);
const TOPIC: &str = "fees";
const CONTROLLER: &str = "quipu_controller_node";

/// The exit code, and the severity, kind and location of every finding.
type Diagnosis = (Option<i32>, Vec<(String, String, String)>);

async fn ask(operator: &Operator, flags: &[&str]) -> Result<Diagnosis> {
    let args = [&["doctor", "-o", "json"][..], flags].concat();
    let ended = operator.run(&args).await?;
    let document = ended.json()?;
    let findings = document["findings"].as_array().context("findings")?;
    let mut found = Vec::new();
    for finding in findings {
        let word = |key: &str| {
            finding[key]
                .as_str()
                .map(str::to_owned)
                .context("a field of the finding is not a string")
        };
        ensure!(!word("what")?.is_empty() && !word("advice")?.is_empty(), "{finding}");
        found.push((word("severity")?, word("kind")?, word("place")?));
    }
    ensure!((document["is_healthy"] == true) == (ended.code == Some(0)), "{ended:?}");
    Ok((ended.code, found))
}

fn has((_, found): &Diagnosis, severity: &str, kind: &str, place: &str) -> Result<()> {
    let wanted = (severity.to_owned(), kind.to_owned(), place.to_owned());
    ensure!(found.contains(&wanted), "{wanted:?} is not in {found:?}");
    Ok(())
}

async fn becomes_healthy(operator: &Operator) -> Result<()> {
    until("doctor to report no findings", 2 * WAIT, async || {
        let diagnosis = ask(operator, &[]).await?;
        ensure!(diagnosis == (Some(0), Vec::new()), "{diagnosis:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unhealthy_cluster_is_explained_and_a_healthy_one_has_no_findings() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let operator = Operator::of(&cluster)?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(6)).await?;
    becomes_healthy(&operator).await?;

    // A node was drained and never reactivated.
    let rest = NodeChange::drain(Duration::from_secs(3600));
    client.admin().change_node(NodeId::new(2), rest).await?;
    until("the drain to be found", WAIT, async || {
        has(&ask(&operator, &[]).await?, "warning", "node-drained", "node 2")
    })
    .await?;
    client.admin().change_node(NodeId::new(2), NodeChange::Activate).await?;
    becomes_healthy(&operator).await?;

    // One node is down, and the others keep serving.
    cluster.node(3).kill()?;
    let found = until("the loss to be found", WAIT, async || {
        let diagnosis = ask(&operator, &[]).await?;
        ensure!(diagnosis.0 == Some(1), "{diagnosis:?}");
        has(&diagnosis, "error", "node-down", "node 3")?;
        let short = diagnosis.1.iter().filter(|(_, kind, _)| kind == "under-replicated").count();
        ensure!(short == 1 && diagnosis.1.len() == 2, "{diagnosis:?}");
        // A node that is not the controller also reports that there is one.
        for node in &cluster.nodes()[..2] {
            ensure!(metrics::of(node, CONTROLLER, &[]).await? > 0.5, "no controller");
        }
        Ok(())
    });
    let described = operator.run(&["partition", "describe", TOPIC, "0"]);
    let ((), described) = tokio::try_join!(found, described)?;
    ensure!(described.stderr.contains("node 3: no response within 4s"), "{described:?}");

    // Two nodes are down, so nothing can be written.
    cluster.node(2).kill()?;
    until("the lost quorum to be found", WAIT, async || {
        let diagnosis = ask(&operator, &[]).await?;
        has(&diagnosis, "error", "node-down", "node 2")?;
        has(&diagnosis, "error", "node-down", "node 3")?;
        ensure!(diagnosis.1.iter().any(|(_, kind, _)| kind == "no-quorum"), "{diagnosis:?}");
        ensure!(diagnosis.1.iter().all(|(_, kind, _)| kind != "node-reports"), "{diagnosis:?}");
        let seen = client.admin().describe_cluster_at(NodeId::new(1)).await?;
        ensure!(seen.controller.is_none(), "a leader without a majority is no controller");
        ensure!(metrics::of(&cluster.nodes()[0], CONTROLLER, &[]).await? < 0.5, "a controller");
        Ok(())
    })
    .await?;

    // All nodes are down.
    cluster.node(1).kill()?;
    let (code, found) = ask(&operator, &[]).await?;
    let kinds: Vec<&str> = found.iter().map(|(_, kind, _)| kind.as_str()).collect();
    ensure!(code == Some(1) && kinds == ["cluster-unreachable"], "{found:?}");
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    becomes_healthy(&operator).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s for one finding of `doctor`"]
async fn a_position_above_the_end_is_reported_and_its_remedy_works() -> Result<()> {
    let cluster = Cluster::start().await?;
    let operator = Operator::of(&cluster)?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    client.admin().reset_offsets("sms", [(TOPIC, 0, 1_000_000)]).await?;
    until("the position to be reported", WAIT, async || {
        has(&ask(&operator, &[]).await?, "error", "position-above-end", "group sms")
    })
    .await?;
    let reset = ["group", "reset", "sms", "--topic", TOPIC, "--to", "start", "--yes"];
    let ended = operator.run(&reset).await?;
    ensure!(ended.code == Some(0), "{ended:?}");
    becomes_healthy(&operator).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s for one finding of `doctor`"]
async fn a_group_without_members_is_reported_while_its_lag_grows() -> Result<()> {
    let cluster = Cluster::start().await?;
    let operator = Operator::of(&cluster)?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    client.admin().commit_offsets("sms", [(TOPIC, 0, 0)]).await?;
    becomes_healthy(&operator).await?;
    client.publish(NewRecord::new(TOPIC, "1")).await?;
    until("the group to be reported", WAIT, async || {
        let diagnosis = ask(&operator, &[]).await?;
        has(&diagnosis, "note", "group-without-members", "group sms")?;
        ensure!(diagnosis.0 == Some(0), "a note must not change the exit code: {diagnosis:?}");
        Ok(())
    })
    .await?;
    let producer = client.producer().build()?;
    let load = tokio::spawn(async move {
        let mut pace = tokio::time::interval(Duration::from_millis(20));
        while producer.publish(NewRecord::new(TOPIC, "1")).await.is_ok() {
            pace.tick().await;
        }
    });
    until("the growing lag to be reported", WAIT, async || {
        let diagnosis = ask(&operator, &[]).await?;
        has(&diagnosis, "warning", "group-without-members", "group sms")
    })
    .await?;
    load.abort();
    client.admin().delete_group("sms").await?;
    becomes_healthy(&operator).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s for one finding of `doctor`"]
async fn a_stopped_nodes_directory_is_inspected_without_a_change() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let operator = Operator::new()?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(3)).await?;
    for number in 0..200 {
        let record = NewRecord::new(TOPIC, format!("{number} {}", "x".repeat(512)));
        client.publish(record).await?;
    }
    let data = cluster.node(2).dir().join("data");
    let dir = data.to_str().context("the path is not valid UTF-8")?.to_owned();
    let running = operator.run(&["doctor", "--dir", &dir]).await?;
    ensure!(running.code == Some(6) && running.stderr.contains("is in use"), "{running:?}");
    cluster.node(2).terminate(WAIT).await?;
    let before = content(&data)?;
    let (code, found) = ask(&operator, &["--dir", &dir]).await?;
    ensure!(code == Some(0) && found.iter().all(|(severity, ..)| severity == "note"), "{found:?}");
    let told = operator.run(&["doctor", "--dir", &dir]).await?.good()?;
    ensure!(told.stderr.contains("node 2 of cluster "), "{told:?}");
    ensure!(content(&data)? == before, "doctor must not change the directory");

    let journal = first_file(&data.join("journal"))?;
    let good = std::fs::read(&journal)?;
    let mut bad = good.clone();
    bad[100] ^= 1;
    std::fs::write(&journal, bad)?;
    let diagnosis = ask(&operator, &["--dir", &dir]).await?;
    ensure!(diagnosis.1.iter().any(|(_, kind, _)| kind == "journal-damaged"), "{diagnosis:?}");
    std::fs::write(&journal, good)?;

    let aside = data.join("quarantine/2026-11-22T10-00-00Z-start-3");
    std::fs::create_dir_all(&aside)?;
    let diagnosis = ask(&operator, &["--dir", &dir]).await?;
    has(&diagnosis, "note", "quarantine", &aside.display().to_string())?;
    std::fs::remove_dir_all(data.join("quarantine"))?;

    let version = data.join("VERSION");
    let good = std::fs::read(&version)?;
    std::fs::write(&version, "{}\n")?;
    let diagnosis = ask(&operator, &["--dir", &dir]).await?;
    has(&diagnosis, "error", "identity", &version.display().to_string())?;
    std::fs::write(&version, good)?;

    let empty = operator.home().join("empty");
    std::fs::create_dir(&empty)?;
    let diagnosis =
        ask(&operator, &["--dir", empty.to_str().context("the path is not valid UTF-8")?]).await?;
    ensure!(diagnosis.0 == Some(1) && diagnosis.1.len() == 1, "{diagnosis:?}");
    ensure!(std::fs::read_dir(&empty)?.next().is_none(), "doctor must not create a file");
    cluster.node(2).start()?;
    cluster.wait_healthy().await
}

fn first_file(dir: &std::path::Path) -> Result<PathBuf> {
    let mut files = std::fs::read_dir(dir)?.map(|it| Ok(it?.path())).collect::<Result<Vec<_>>>()?;
    files.sort();
    files.into_iter().next().context("the journal has no files")
}

/// Every file below a directory, with its length and its checksum.
fn content(dir: &std::path::Path) -> Result<Vec<(PathBuf, usize, u32)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(content(&path)?);
        } else {
            let bytes = std::fs::read(&path)?;
            found.push((path, bytes.len(), crc32c::crc32c(&bytes)));
        }
    }
    found.sort();
    Ok(found)
}

/// `quipu cluster health` does not report it, because the cluster serves all requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: every flush takes 300 ms"]
async fn a_disk_on_which_every_flush_is_slow_is_reported() -> Result<()> {
    let options = quipu_testkit::ClusterOptions { nodes: 1, ..<_>::default() };
    let mut cluster = Cluster::prepare(options)?;
    cluster.node(1).arm("journal.flush.before=sleep(300)");
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let (operator, client) = (Operator::of(&cluster)?, cluster.client().await?);
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    until("doctor to report the disk", WAIT, async || {
        client.publish(NewRecord::new(TOPIC, "1")).await?;
        has(&ask(&operator, &["--interval", "10ms"]).await?, "warning", "disk", "node 1")
    })
    .await
}

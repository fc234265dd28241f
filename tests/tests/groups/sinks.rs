//! `quipu sink run` loses no event. `tests/sinks/run.py` tests it with other vendors' programs.

mod faults;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::http::{HeaderMap, StatusCode};
use quipu_client::{Client, Codec, NewRecord, NewTopic};
use quipu_testkit::{SharedCluster, read_all, signal, until};
use quipu_types::dead_letters::REDRIVE_GROUP;
use serde_json::Value;
use tokio::process::Child;
use tokio::sync::watch;

use crate::cli::operator::Operator;

const WAIT: Duration = Duration::from_secs(60);

/// A topic with two partitions, and one sink that reads it.
struct Scene {
    cluster: SharedCluster,
    client: Client,
    operator: Operator,
}

impl Scene {
    async fn new() -> Result<Self> {
        let cluster = SharedCluster::join().await?;
        let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
        client.admin().create_topic(NewTopic::new(cluster.topic()).partitions(2)).await?;
        Ok(Self { cluster, client, operator })
    }

    fn write_file(&self, kind: &str) -> Result<String> {
        let (name, topic) = (self.cluster.group(), self.cluster.topic());
        let file = self.operator.home().join("sinks.yaml");
        std::fs::write(&file, format!("sinks:\n- name: {name}\n  topics: [{topic}*]\n  {kind}"))?;
        Ok(file.display().to_string())
    }

    fn start(&self, kind: &str) -> Result<Child> {
        let mut command = self.operator.command(&["sink", "run", &self.write_file(kind)?])?;
        Ok(command.stderr(Stdio::inherit()).spawn()?)
    }

    async fn publish(&self, numbers: Range<u64>, keys: u64) -> Result<()> {
        for number in numbers {
            let record = NewRecord::new(self.cluster.topic(), format!("[{number}]"));
            drop(self.client.enqueue(record.key((number % keys).to_string())).await?);
        }
        Ok(self.client.flush().await?)
    }

    /// Waits until the sink has committed all events, and stops it.
    async fn finish(&self, mut sink: Child) -> Result<()> {
        let group = format!("sink.{}", self.cluster.group());
        until("a sink without lag", WAIT, async || {
            let group = self.operator.run(&["group", "describe", &group, "-o", "json"]).await?;
            let group = group.json()?;
            let partitions = group["partitions"].as_array().context("partitions")?;
            ensure!(partitions.len() >= 2 && partitions.iter().all(|it| it["lag"] == 0), "{group}");
            Ok(())
        })
        .await?;
        signal::terminate(sink.id().context("the sink runs")?)?;
        ensure!(sink.wait().await?.success());
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_that_fails_for_a_while_gets_all_events_in_the_order_of_each_key() -> Result<()>
{
    let scene = Scene::new().await?;
    scene.publish(0..40, 4).await?;
    let (log, requests) = watch::channel(Vec::new());
    let receive = move |headers: HeaderMap, axum::Json(event): axum::Json<Value>| async move {
        let (number, mut status) = (event["value"][0].as_u64().unwrap(), 0);
        log.send_modify(|log| {
            let outage = [503, 500, 429, 401, 404, 307].get(log.len()).copied();
            status = outage.unwrap_or(if number == 30 { 422 } else { 204 });
            log.push((number, headers["webhook-id"].as_bytes().to_vec(), status));
        });
        StatusCode::from_u16(status).unwrap()
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let (address, secret) = (listener.local_addr()?, "A".repeat(32));
    let sink =
        scene.start(&format!("webhook: {{url: 'http://{address}', secret: whsec_{secret}}}"))?;
    tokio::select! {
        result = axum::serve(listener, axum::Router::new().fallback(receive)) => result?,
        result = scene.finish(sink) => result?,
    }
    let requests = requests.borrow().clone();
    for key in 0..4 {
        let accepted = requests.iter().filter(|it| it.0 % 4 == key && it.2 == 204).map(|it| it.0);
        ensure!(accepted.eq((key..40).step_by(4).filter(|it| *it != 30)), "{requests:?}");
    }
    ensure!(BTreeSet::from_iter(requests.iter().map(|it| &it.1)).len() == 40, "{requests:?}");
    let letters = read_all(&scene.client, &format!("{}.dlq", scene.cluster.topic())).await?;
    ensure!(letters.len() == 1 && letters[0].value == Some("[30]".into()), "{letters:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sink_that_cannot_store_a_dead_letter_starts_again() -> Result<()> {
    let scene = Scene::new().await?;
    scene.publish(0..10, 10).await?;
    let (count, requests) = watch::channel(0);
    let receive = move || async move {
        let mut is_first = false;
        count.send_modify(|count| (is_first, *count) = (*count == 0, *count + 1));
        if is_first { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::NO_CONTENT }
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let (address, secret) = (listener.local_addr()?, "A".repeat(32));
    // The name of the topic has no ninth part.
    let sink = scene.start(&format!(
        "dead-letters: '{{9}}'\n  webhook: {{url: 'http://{address}', secret: whsec_{secret}}}"
    ))?;
    tokio::select! {
        result = axum::serve(listener, axum::Router::new().fallback(receive)) => result?,
        result = scene.finish(sink) => result?,
    }
    ensure!(*requests.borrow() > 10, "the rejected event was not delivered again");
    Ok(())
}

/// The sorted values in all files of a topic.
pub(super) fn stored(topic: &Path) -> Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for partition in topic.read_dir()? {
        let files = partition?.path().read_dir()?.flatten().map(|it| it.path());
        for file in files.filter(|it| it.extension().is_some_and(|it| it == "zst")) {
            let content = std::fs::read(file)?.into();
            let lines = quipu_compression::decompress(Codec::Zstd, &content, 1 << 20)?;
            for line in str::from_utf8(&lines)?.lines() {
                numbers.extend(serde_json::from_str::<Value>(line)?["value"][0].as_u64());
            }
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_kill_and_a_reset_the_files_have_each_record_once() -> Result<()> {
    let scene = Scene::new().await?;
    let lake = scene.operator.home().join("lake");
    let start = |size: &str| {
        scene.start(&format!("file: {{to: {lake:?}, roll-size: {size}, roll-time: 1s}}"))
    };
    let stored = || stored(&lake.join(scene.cluster.topic()));
    scene.publish(0..1_000, 100).await?;
    let mut sink = start("2KiB")?;
    until("a file", WAIT, async || stored()?.pop().context("no record")).await?;
    sink.kill().await?;
    // With other sizes, the repeated records overlap the existing files.
    scene.finish(start("7KiB")?).await?;
    ensure!(stored()? == Vec::from_iter(0..1_000), "{:?}", stored()?);

    let group = format!("sink.{}", scene.cluster.group());
    scene.operator.run(&["group", "reset", &group, "--to", "start", "--yes"]).await?.good()?;
    scene.publish(1_000..1_100, 100).await?;
    let redriven = NewRecord::new(scene.cluster.topic(), "[7]").header(REDRIVE_GROUP, "another");
    scene.client.publish(redriven).await?;
    scene.finish(start("1MiB")?).await?;
    ensure!(stored()? == Vec::from_iter(0..1_100), "{:?}", stored()?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_that_needs_an_operator_does_not_stop_the_other_partitions() -> Result<()> {
    let scene = Scene::new().await?;
    let lake = scene.operator.home().join("lake");
    let topic = lake.join(scene.cluster.topic());
    let damaged = topic.join("partition=0/00000000000000000000.jsonl.zst");
    std::fs::create_dir_all(topic.join("partition=0"))?;
    std::fs::write(&damaged, "damaged")?;
    let sink = scene.start(&format!("file: {{to: {lake:?}, roll-time: 1s}}"))?;
    for round in 0..3 {
        scene.publish(round * 20..(round + 1) * 20, 20).await?;
        until("another file of partition 1", WAIT, async || {
            ensure!(topic.join("partition=1").read_dir()?.count() as u64 > round);
            Ok(())
        })
        .await?;
    }
    std::fs::remove_file(damaged)?;
    scene.finish(sink).await?;
    ensure!(stored(&topic)? == Vec::from_iter(0..60), "{:?}", stored(&topic)?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sample_has_all_events_of_its_keys_and_is_not_copied_again() -> Result<()> {
    let scene = Scene::new().await?;
    // The sink's pattern also matches its target.
    let target = format!("{}.sample", scene.cluster.topic());
    scene.client.admin().create_topic(NewTopic::new(&target)).await?;
    scene.publish(0..3_000, 1_000).await?;
    scene.finish(scene.start(&format!("topic: {{to: {target}, sample: 10%}}"))?).await?;
    let mut counts = BTreeMap::new();
    for copy in read_all(&scene.client, &target).await? {
        *counts.entry(copy.key).or_insert(0) += 1;
    }
    ensure!((70..130).contains(&counts.len()) && counts.values().all(|it| *it == 3), "{counts:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_event_is_copied_only_on_request() -> Result<()> {
    for (setting, copies) in [("", 1), (", delayed: skip", 1), (", delayed: copy", 2)] {
        let scene = Scene::new().await?;
        let topic = scene.cluster.topic();
        let target = format!("{topic}.copy");
        scene.client.admin().create_topic(NewTopic::new(&target)).await?;
        scene
            .client
            .publish(NewRecord::new(topic, "a").partition(0).header("quipu-due", "0"))
            .await?;
        scene.client.publish(NewRecord::new(topic, "b").partition(1)).await?;

        scene.finish(scene.start(&format!("topic: {{to: {target}{setting}}}"))?).await?;
        ensure!(read_all(&scene.client, &target).await?.len() == copies, "{setting:?}");
        if setting.is_empty() {
            ensure!(read_all(&scene.client, &format!("{topic}.dlq")).await?.len() == 1);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sink_that_cannot_start_ends_the_command_with_advice() -> Result<()> {
    let scene = Scene::new().await?;
    for (kind, code, advice) in [
        ("webhook: {url: 'http://a', secret: '${UNSET}'}", 2, "environment variable UNSET"),
        ("elasticsearch: {url: 'localhost:9200'}", 2, "https://HOST"),
        ("file: {to: 'gs://acme'}", 2, "s3://BUCKET"),
        ("topic: {to: no-such-target}", 3, "no-such-target"),
    ] {
        let ended = scene.operator.run(&["sink", "run", &scene.write_file(kind)?]).await?;
        ensure!(ended.code == Some(code) && ended.stderr.contains(advice), "{kind}: {ended:?}");
    }
    Ok(())
}

//! Erasures, bad events, busy targets and failed starts, each with all types of sinks that they affect.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::http::{StatusCode, Uri};
use quipu_client::framework::{ErasureCheck, Task, spawn_owned};
use quipu_client::{Client, NewErasure, NewRecord, NewTopic, Start, TimestampMs, TopicChange};
use quipu_testkit::{Cluster, ClusterOptions, read_all, signal, until};
use quipu_worker::{Attempt, Nack, Worker};
use serde_json::{Value, json};
use tokio::process::Child;
use tokio::sync::watch;

use super::{WAIT, stored};
use crate::cli::operator::Operator;

/// The HTTP targets fail with 500 for the events from this number on.
const FIRST_BAD: u64 = 1_000;

/// The state of a server that is both a webhook receiver and a bulk API.
#[derive(Debug, Default)]
struct Target {
    is_busy: bool,
    retry_after_seconds: u64,
    requests: usize,
    posted: Vec<u64>,
    indexed: Vec<u64>,
}

impl Target {
    fn respond(&mut self, path: &str, body: &str) -> (u16, String) {
        self.requests += 1;
        if self.is_busy {
            return (429, String::new());
        }

        let mut lines =
            body.lines().map(|line| serde_json::from_str::<Value>(line).expect("a line is JSON"));
        if path != "/_bulk" {
            return (
                accept(&mut self.posted, &lines.next().expect("a request has a line")["value"]),
                String::new(),
            );
        }

        let mut items = Vec::new();
        for document in lines.skip(1).step_by(2) {
            let value: Value = document["value_text"]
                .as_str()
                .expect("the value is text")
                .parse()
                .expect("the text is JSON");
            items.push(json!({"index": {"status": accept(&mut self.indexed, &value)}}));
        }
        (200, json!({"items": items}).to_string())
    }
}

fn accept(accepted: &mut Vec<u64>, value: &Value) -> u16 {
    let number = value[0].as_u64().expect("a value starts with its number");
    if number >= FIRST_BAD {
        return 500;
    }
    accepted.push(number);
    200
}

/// One node with the topics `a`, `b` and `c`, and an HTTP target.
struct Scene {
    client: Client,
    operator: Operator,
    target: Arc<watch::Sender<Target>>,
    url: String,
    _server: Task,
    _cluster: Cluster,
}

impl Scene {
    async fn new(target: Target) -> Result<Self> {
        let mut options = ClusterOptions { nodes: 1, ..<_>::default() };
        options.settings.push("storage.retention-interval=300ms".to_owned());
        let cluster = Cluster::start_with(options).await?;
        let client = cluster.client().await?;
        for topic in ["a", "b", "c"] {
            client.admin().create_topic(NewTopic::new(topic).partitions(1)).await?;
        }

        let target = Arc::new(watch::Sender::new(target));
        let shared = Arc::clone(&target);
        let receive = move |uri: Uri, body: String| async move {
            let mut response = (0, String::new());
            shared.send_modify(|target| response = target.respond(uri.path(), &body));
            let headers = [("retry-after", shared.borrow().retry_after_seconds.to_string())];
            (StatusCode::from_u16(response.0).expect("the status is valid"), headers, response.1)
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let router: axum::Router = axum::Router::new().fallback(receive);
        let server =
            spawn_owned(
                async move { axum::serve(listener, router).await.expect("the server runs") },
            );

        let operator = Operator::of(&cluster)?;
        Ok(Self { client, operator, target, url, _server: server, _cluster: cluster })
    }

    /// A sink of the topic `a`, which is named after its type.
    fn sink(&self, kind: &str) -> Value {
        let secret = format!("whsec_{}", "A".repeat(32));
        let settings = match kind {
            "webhook" => {
                json!({"url": self.url, "secret": secret, "concurrency": 1, "max-attempts": 2})
            }
            "elasticsearch" => json!({"url": self.url, "max-attempts": 2}),
            "file" => json!({"to": self.operator.home().join("lake"), "roll-time": "1s"}),
            _ => json!({"to": "b"}),
        };
        json!({"name": kind, "topics": ["a"], kind: settings})
    }

    fn start(&self, sinks: &[Value]) -> Result<Child> {
        let file = self.operator.home().join("sinks.yaml");
        fs::write(&file, json!({"sinks": sinks}).to_string())?;
        let mut command = self.operator.command(&["sink", "run", &file.display().to_string()])?;
        Ok(command.stderr(File::create(self.operator.home().join("sinks.log"))?).spawn()?)
    }

    async fn publish(&self, topic: &str, numbers: impl IntoIterator<Item = u64>) -> Result<()> {
        for number in numbers {
            let record = NewRecord::new(topic, format!("[{number}]")).key(number.to_string());
            drop(self.client.enqueue(record).await?);
        }
        Ok(self.client.flush().await?)
    }

    async fn logs(&self, text: &str) -> Result<()> {
        until(text, WAIT, async || {
            let log = fs::read_to_string(self.operator.home().join("sinks.log"))?;
            ensure!(log.contains(text), "{log}");
            Ok(())
        })
        .await
    }

    async fn catch_up(&self, sink: &str) -> Result<()> {
        let name = format!("sink.{sink}");
        until(&name, WAIT, async || {
            let group =
                self.operator.run(&["group", "describe", &name, "-o", "json"]).await?.json()?;
            ensure!(group["partitions"][0]["lag"] == 0, "{group}");
            Ok(())
        })
        .await
    }

    /// The sorted numbers in a topic.
    async fn numbers(&self, topic: &str) -> Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for record in read_all(&self.client, topic).await? {
            numbers.extend(serde_json::from_slice::<Vec<u64>>(&record.value.context("a value")?)?);
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    async fn delivered(&self, kind: &str) -> Result<Vec<u64>> {
        self.catch_up(kind).await?;
        match kind {
            "webhook" => Ok(self.target.borrow().posted.clone()),
            "elasticsearch" => Ok(self.target.borrow().indexed.clone()),
            "file" => stored(&self.operator.home().join("lake/a")),
            _ => self.numbers("b").await,
        }
    }

    /// Trims the event 0 of the topic `a`, and erases the event 2.
    async fn remove_events(&self) -> Result<()> {
        let admin = self.client.admin();
        admin.delete_records("a", 0, Some(1)).await?;

        let erasure =
            NewErasure { keys: vec!["2".into()], topics: vec!["a".into()], ..<_>::default() };
        let id = Box::pin(admin.start_erasure(erasure)).await?.id;
        until("the erasure", WAIT, async || {
            Box::pin(admin.erasure(id)).await?.completed_ms.context("it is not complete")
        })
        .await?;
        // A mark from before the erasure is trusted for this long.
        tokio::time::sleep(ErasureCheck::RECENT).await;
        Ok(())
    }
}

fn copier(from: &str, to: &str) -> Value {
    json!({"name": from, "topics": [from], "topic": {"to": to}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for an erasure, and for the retries after it"]
async fn a_sink_drops_an_event_that_it_holds_only_if_it_is_erased_or_trimmed() -> Result<()> {
    let kinds = ["webhook", "elasticsearch", "file", "topic"];
    let scene = Scene::new(Target { is_busy: true, ..Target::default() }).await?;
    let admin = scene.client.admin();
    let folder = scene.operator.home().join("lake/a/partition=0");
    let damaged = folder.join("00000000000000000000.jsonl.zst");
    fs::create_dir_all(folder)?;
    fs::write(&damaged, "damaged")?;
    let _sinks = scene.start(&kinds.map(|kind| scene.sink(kind)))?;
    scene.logs("sink topic: reading").await?;
    scene.operator.run(&["topic", "delete", "b", "--yes"]).await?.good()?;
    scene.publish("a", 0..3).await?;
    for kind in kinds {
        scene.logs(&format!("sink {kind} will retry")).await?;
    }

    scene.remove_events().await?;
    admin.create_topic(NewTopic::new("b")).await?;
    fs::remove_file(damaged)?;
    scene.target.send_modify(|target| target.is_busy = false);

    for kind in kinds {
        assert_eq!(scene.delivered(kind).await?, [1], "{kind}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_drops_an_event_that_it_holds_only_if_it_is_erased_or_trimmed() -> Result<()> {
    let scene = Scene::new(Target::default()).await?;
    scene.publish("a", 0..3).await?;
    let (give_up, gives_up) = watch::channel(false);
    let (last_offset, mut seen) = watch::channel(0);
    let handler = move |event: Attempt| {
        last_offset.send_modify(|last| *last = event.offset.max(*last));
        let nack = if *gives_up.borrow() && event.offset == 1 {
            Nack::dead_letter("the database rejects it")
        } else {
            Nack::defer(Duration::from_millis(100), "the database is down")
        };
        std::future::ready(Err::<(), _>(nack))
    };
    let builder = scene.client.subscribe(["a"]).group("sink.worker").start_at(Start::Earliest);

    let removing = async {
        tokio::time::timeout(WAIT, seen.wait_for(|last| *last == 2)).await??;
        scene.remove_events().await?;
        give_up.send_replace(true);
        scene.catch_up("worker").await
    };
    let working = Worker::new(builder).run_until(handler, std::future::pending::<()>());
    tokio::select! {
        result = Box::pin(working) => result?,
        result = Box::pin(removing) => result?,
    }

    assert_eq!(scene.numbers("a.dlq").await?, [1]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sink_delivers_an_event_that_it_holds_after_retention_has_deleted_it() -> Result<()> {
    let scene = Scene::new(Target { is_busy: true, ..Target::default() }).await?;
    let admin = scene.client.admin();
    admin.alter_topic(TopicChange::new("a").set("retention-time", "unlimited")).await?;
    let _sinks = scene.start(&[scene.sink("webhook")])?;
    scene.logs("sink webhook: reading").await?;
    let long_ago = TimestampMs::new(1_700_000_000_000);
    scene.client.publish(NewRecord::new("a", "[0]").key("0").timestamp(long_ago)).await?;
    scene.logs("sink webhook will retry").await?;

    admin.alter_topic(TopicChange::new("a").set("retention-time", "2h")).await?;
    until("retention", WAIT, async || {
        ensure!(admin.describe_topic("a").await?.partitions[0].log_start == Some(1));
        Ok(())
    })
    .await?;
    tokio::time::sleep(ErasureCheck::RECENT).await;
    scene.target.send_modify(|target| target.is_busy = false);

    let mut target = scene.target.subscribe();
    tokio::time::timeout(WAIT, target.wait_for(|it| it.posted == [0])).await??;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_repeats_no_dead_letter_behind_a_waiting_event() -> Result<()> {
    let scene = Scene::new(Target::default()).await?;
    scene.publish("a", 0..2).await?;
    let handler = |event: Attempt| {
        let nack = if event.offset == 0 {
            Nack::defer(WAIT, "the database is down")
        } else {
            Nack::dead_letter("the database rejects it")
        };
        std::future::ready(Err::<(), _>(nack))
    };

    for last in [2, 3] {
        scene.publish("a", [last]).await?;
        let is_stored = until("the last dead letter", WAIT, async || {
            ensure!(scene.numbers("a.dlq").await?.contains(&last));
            Ok(())
        });
        let builder = scene.client.subscribe(["a"]).group("worker").start_at(Start::Earliest);
        Box::pin(Worker::new(builder).run_until(handler, Box::pin(is_stored))).await?;
    }

    assert_eq!(scene.numbers("a.dlq").await?, [1, 2, 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_good_events_do_not_wait_for_a_thousand_bad_ones() -> Result<()> {
    let scene = Scene::new(Target::default()).await?;
    scene.publish("a", (FIRST_BAD..FIRST_BAD + 1_000).chain(0..1_000)).await?;
    let mut sink = scene.sink("webhook");
    sink["webhook"] = json!({"url": scene.url, "secret": sink["webhook"]["secret"]});

    let _sinks = scene.start(&[sink])?;

    // The bad events have attempts left for longer than this waits.
    until("the good events", WAIT, async || {
        let count = scene.target.borrow().posted.len();
        ensure!(count >= 1_000, "{count} have arrived");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_events_become_dead_letters() -> Result<()> {
    let kinds = ["webhook", "elasticsearch"];
    let scene = Scene::new(Target::default()).await?;
    let bad = FIRST_BAD..FIRST_BAD + 16;
    scene.publish("a", bad.clone().chain(0..5)).await?;

    let _sinks = scene.start(&kinds.map(|kind| scene.sink(kind)))?;

    for kind in kinds {
        assert_eq!(scene.delivered(kind).await?, [0, 1, 2, 3, 4], "{kind}");
    }
    assert_eq!(scene.numbers("a.dlq").await?, Vec::from_iter(bad.flat_map(|it| [it, it])));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_target_gets_no_request_during_the_pause_that_it_asks_for() -> Result<()> {
    let kinds = ["webhook", "elasticsearch"];
    let scene =
        Scene::new(Target { is_busy: true, retry_after_seconds: 300, ..Target::default() }).await?;
    scene.publish("a", 0..50).await?;

    let _sinks = scene.start(&kinds.map(|kind| scene.sink(kind)))?;
    for kind in kinds {
        scene.logs(&format!("sink {kind} will retry")).await?;
    }
    // This is longer than the sinks' own first pause.
    tokio::time::sleep(Duration::from_millis(1_500)).await;

    assert_eq!(scene.target.borrow().requests, kinds.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_a_ring_of_sinks_each_topic_gets_each_event_once() -> Result<()> {
    let scene = Scene::new(Target::default()).await?;
    scene.publish("a", [1]).await?;
    scene.publish("b", [2]).await?;

    let _sinks = scene.start(&[copier("a", "b"), copier("b", "c"), copier("c", "a")])?;
    for sink in ["a", "b", "c", "a"] {
        scene.catch_up(sink).await?;
    }

    for topic in ["a", "b", "c"] {
        assert_eq!(scene.numbers(topic).await?, [1, 2], "{topic}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sinks_that_cannot_start_are_retried_while_the_others_run() -> Result<()> {
    let scene = Scene::new(Target::default()).await?;
    scene.publish("a", [1]).await?;
    let mistakes = [
        ("webhook", "url", "a"),
        ("elasticsearch", "url", "a"),
        ("file", "to", "gs://a"),
        ("topic", "to", "late"),
    ];
    let mut sinks = vec![copier("a", "b")];
    for (kind, key, value) in mistakes {
        let mut sink = scene.sink(kind);
        sink[kind][key] = value.into();
        sinks.push(sink);
    }

    let mut process = scene.start(&sinks)?;
    for (kind, ..) in mistakes {
        scene.logs(&format!("sink {kind} will retry")).await?;
    }
    scene.client.admin().create_topic(NewTopic::new("late")).await?;

    for (sink, target) in [("a", "b"), ("topic", "late")] {
        scene.catch_up(sink).await?;
        assert_eq!(scene.numbers(target).await?, [1]);
    }
    signal::terminate(process.id().context("the sinks run")?)?;
    assert_eq!(process.wait().await?.code(), Some(2));
    Ok(())
}

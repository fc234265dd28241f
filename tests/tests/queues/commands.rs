//! Queues on the command line.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::queue::{Revision, Verb};
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_testkit::{SharedCluster, signal, until};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::process::Child;

use crate::cli::operator::{Ended, Operator};

const WAIT: Duration = Duration::from_secs(60);

/// A topic with one partition. In commands and expected texts, `$T` is the topic and `$Q` a queue.
struct Bench {
    cluster: SharedCluster,
    operator: Operator,
    client: Client,
}

impl Bench {
    async fn start(values: &[&str]) -> Result<Self> {
        let cluster = SharedCluster::join().await?;
        let (operator, client) = (Operator::of(&cluster)?, cluster.client().await?);
        client.admin().create_topic(NewTopic::new(cluster.topic()).partitions(1)).await?;
        for value in values {
            client.publish(NewRecord::new(cluster.topic(), (*value).to_owned())).await?;
        }
        Ok(Self { cluster, operator, client })
    }

    fn named(&self, text: &str) -> String {
        text.replace("$T", self.cluster.topic()).replace("$Q", self.cluster.group())
    }

    /// Runs a command, and checks its exit code and that it prints `text` on either stream.
    async fn run(&self, line: &str, code: i32, text: &str) -> Result<Ended> {
        let ended = self.operator.run(&Vec::from_iter(self.named(line).split(' '))).await?;
        let has_text = format!("{}{}", ended.stdout, ended.stderr).contains(&self.named(text));
        ensure!(
            ended.code == Some(code) && has_text,
            "{line}: expected {code} and {text:?}: {ended:?}"
        );
        Ok(ended)
    }

    fn spawn(&self, line: &str) -> Result<Child> {
        let mut command = self.operator.command(&Vec::from_iter(self.named(line).split(' ')))?;
        Ok(command.stderr(Stdio::inherit()).spawn()?)
    }

    /// Waits until the queue's description has these fields.
    async fn becomes(&self, fields: Value) -> Result<Value> {
        until("the queue", WAIT, async || {
            let queue = self.run("queue describe $Q -o json", 0, "").await?.json()?;
            let mut wanted = fields.as_object().into_iter().flatten();
            ensure!(wanted.all(|(key, it)| queue[key] == *it), "expected {fields}: {queue}");
            Ok(queue)
        })
        .await
    }

    async fn drained(&self) -> Result<String> {
        Ok(self.run("sub $T --queue $Q --until end -o raw", 0, "").await?.stdout)
    }
}

#[tokio::test]
async fn a_queue_is_created_explained_reset_and_deleted() -> Result<()> {
    let bench = Bench::start(&["a", "b", "c", "d"]).await?;
    bench.run("queue create $Q --topic $T --lock 13h", 2, "12h").await?;
    bench.run("queue create $Q --topic $T --dry-run", 0, "nothing was changed").await?;
    bench.run("queue describe $Q", 3, "no topic has a queue \"$Q\", or you lack").await?;
    bench.run("queue create $Q --topic $T --from 1", 0, "30s").await?;
    bench.run("queue create $Q --topic $T --lock 1h", 6, "quipu queue set").await?;
    bench.run("topic alter $T -c delay-max=1d --yes", 0, "").await?;
    bench.run("queue set $Q --longest-pause 2d", 2, "the limit is 1d").await?;
    bench.run("queue set $Q --lock 1h", 0, "1h").await?;
    bench.run("queue create $Q --topic $T --lock 60m", 0, "already exists").await?;
    bench.becomes(json!({"ready": 3})).await?;
    bench.run("queue describe $Q", 0, "no receiver has requested records").await?;
    bench.run("topic describe $T", 0, "no receiver").await?;
    bench.run("topic delete $T", 2, "its queue $Q (3 unsettled records)").await?;
    ensure!(bench.run("sub $T --queue $Q -n 2 -o raw", 0, "").await?.stdout == "b\nc\n");
    bench.run("queue reset $Q --to start", 2, "pass --yes").await?;
    bench.run("queue reset $Q --to start --dry-run -o json", 0, "\"replayed\": 3").await?;
    bench.run("queue reset $Q --to end", 0, "queue purge").await?;
    ensure!(bench.drained().await? == "d\n");
    bench.run("queue reset $Q --to start --yes", 0, "").await?;
    ensure!(bench.drained().await? == "a\nb\nc\nd\n");

    bench.run("topic create $T.other", 0, "").await?;
    bench.run("sub $T.other --queue $Q --until end", 0, "created queue").await?;
    bench.run("queue delete $Q --yes", 2, "choose one with --topic").await?;
    bench.run("queue delete $Q --topic $T --yes", 0, "").await?;
    bench.becomes(json!({"topic": bench.named("$T.other")})).await?;
    bench.run("sub $T --queue $Q --from end --until end", 6, "was deleted").await?;
    bench.run("queue create $Q --topic $T", 6, "--from end").await?;
    bench.run("queue create $Q --topic $T --from end", 0, "30s").await.map(drop)
}

#[tokio::test]
async fn records_are_listed_dropped_run_and_purged() -> Result<()> {
    let bench = Bench::start(&["a", "b", "c"]).await?;
    bench.run("queue create $Q --topic $T --lock 1h", 0, "").await?;
    bench.run("pub $T d --key north --after 1h", 0, "").await?;
    bench.run("pub $T e --key south --after 1h", 0, "").await?;
    let queue = (bench.cluster.topic(), bench.cluster.group());
    ensure!(bench.client.queues().receiver([queue]).receive(1, WAIT).await?.len() == 1);
    bench.becomes(json!({"locked": 1, "ready": 2, "delayed": 2})).await?;

    for (line, code, text) in [
        ("queue records $Q --state delayed -o raw", 0, "0@3\n0@4\n"),
        ("queue records $Q -n 1", 0, "more records match, from 0@1 on"),
        ("queue records $Q 0@3 -o json", 0, "\"key\": \"north\""),
        ("queue drop $Q --yes", 2, "select records"),
        ("queue drop $Q 0@9..1 --yes", 2, "reversed"),
        ("queue drop $Q 0@1", 2, "pass --yes"),
        ("queue drop $Q 0@0.. --dry-run", 0, "drops 4 records"),
        ("queue drop $Q 0@0..2 --yes", 6, "skipped 1 record that a receiver holds"),
        ("queue drop $Q 0@1 --yes", 3, "no unsettled record"),
        ("queue drop $Q $T/0@0 --locked --yes -o json", 0, "\"done\": 1"),
        ("queue purge $Q --yes", 0, "is purged"),
        ("queue run $Q --key north --yes", 0, "ended the delay or pause of 1 record"),
        ("sub $T --queue $Q -n 1 -o raw", 0, "d\n"),
        ("queue purge $Q --delayed --yes", 0, "is purged"),
        ("queue records $Q -o json", 0, "[]"),
    ] {
        bench.run(line, code, text).await?;
    }
    Ok(())
}

#[tokio::test]
async fn dead_letter_needs_no_receiver_and_continues_after_an_interruption() -> Result<()> {
    let bench = Bench::start(&["a", "b", "c"]).await?;
    bench.run("queue create $Q --topic $T --lock 1h", 0, "").await?;
    // A command that is killed after this call stores no dead letter.
    let queues = bench.client.queues();
    let queue = queues.get(bench.cluster.topic(), bench.cluster.group()).await?;
    let revision = Revision { verb: Verb::DeadLetter, includes_locked: false };
    ensure!(queues.revise(&queue, 0, &[1], revision).await?.locked.len() == 1);

    bench.run("queue dead-letter $Q 0@0.. --yes", 0, "dead-lettered 3 records").await?;
    bench.run("queue records $Q -o json", 0, "[]").await?;

    bench.run("dlq redrive $T.dlq", 0, "").await?;
    let redriven = bench.run("sub $T --queue $Q -n 3 -o raw", 0, "").await?.stdout;
    let mut values = Vec::from_iter(redriven.lines());
    values.sort_unstable();
    ensure!(values == ["a", "b", "c"], "{values:?}");
    Ok(())
}

#[tokio::test]
async fn an_unread_event_stays_locked_and_returns_uncounted_when_sub_ends() -> Result<()> {
    // The second event is larger than any pipe, so its write blocks.
    let bench = Bench::start(&["a", &"b".repeat(200_000)]).await?;
    bench.run("queue create $Q --topic $T --lock 3s", 0, "").await?;
    let entry = |queue: Value| queue["partitions"][0]["oldest"][0].clone();
    for is_signalled in [true, false] {
        let mut child = bench.spawn("sub $T --queue $Q -o raw")?;
        let mut output = child.stdout.take().context("stdout is not piped")?;
        tokio::time::timeout(WAIT, output.read_exact(&mut [0; 3])).await??;
        let held = async || bench.becomes(json!({"unsettled": 1, "locked": 1})).await.map(entry);
        let first = held().await?;
        until("a renewal", WAIT, async || {
            ensure!(held().await?["until"] != first["until"]);
            Ok(())
        })
        .await?;
        if is_signalled {
            signal::terminate(child.id().context("the command has ended")?)?;
        } else {
            drop(output);
        }
        ensure!(tokio::time::timeout(WAIT, child.wait()).await??.success());
        ensure!(entry(bench.becomes(json!({"ready": 1})).await?)["deliveries"] == 0);
    }
    Ok(())
}

#[tokio::test]
async fn pub_and_find_report_what_a_queue_did_and_its_dead_letter_is_redriven() -> Result<()> {
    let bench = Bench::start(&[]).await?;
    bench.run("pub $T 0 --handled-by $Q", 3, "no queue").await?;
    bench.run("queue create $Q --topic $T --lock 1s --max-deliveries 1", 0, "").await?;
    let crash = async {
        let queue = (bench.cluster.topic(), bench.cluster.group());
        ensure!(bench.client.queues().receiver([queue]).receive(1, WAIT).await?.len() == 1);
        bench.becomes(json!({"ready": 1})).await?;
        bench.run("sub $T --queue $Q --until end", 0, "$T/0@0 has used up its deliveries").await
    };
    let publish = "pub $T 1 --type Fee -H ce_id=$T --handled-by $Q --wait 2m";
    let (_, sub) = tokio::try_join!(bench.run(publish, 1, "did not handle it"), Box::pin(crash))?;
    ensure!(sub.stdout.is_empty(), "{sub:?}");
    bench.run("dlq redrive $T.dlq", 0, "").await?;
    let found = bench
        .operator
        .run(&Vec::from_iter(bench.named("find --id $T --topic $T").split(' ')))
        .await?;
    for state in ["queue $Q: dead letter", "queue $Q: waiting"] {
        ensure!(found.stdout.contains(&bench.named(state)), "{found:?}");
    }
    bench.run("pub $T 2 --handled-by $Q --wait 10ms -o json", 5, "\"pending\"").await?;
    tokio::try_join!(
        bench.run("pub $T 3 --handled-by $Q --wait 2m", 0, "has handled"),
        bench.run("sub $T --queue $Q -n 3 -o raw", 0, "1\n2\n3\n"),
    )?;
    Ok(())
}

#[tokio::test]
async fn each_delayed_line_has_a_ticket_that_cancels_it() -> Result<()> {
    let bench = Bench::start(&[]).await?;
    bench.run("pub $T a --after 1h", 2, "no queue").await?;
    bench.run("queue create $Q --topic $T", 0, "").await?;
    bench.run("pub $T a --at tomorrow", 2, "expected a time").await?;
    bench.run("queue cancel $T/0", 2, "ticket").await?;
    std::fs::write(bench.operator.home().join("lines"), "a\nb\n")?;
    let tickets = bench.run("pub $T --file lines --after 1h -o raw", 0, "").await?.stdout;
    let past = bench.run("pub $T c --at 2020-01-01T00:00Z -o raw", 0, "").await?.stdout;
    bench.run(&format!("queue cancel {}", past.trim()), 6, "cancelled before").await?;
    ensure!(bench.drained().await? == "c\n");
    bench.becomes(json!({"delayed": 2})).await?;
    bench.run("queue cancel $T/0@1", 0, "$T/0@1 is cancelled").await?;
    bench.becomes(json!({"delayed": 1})).await?;
    for ticket in tickets.lines() {
        bench.run(&format!("queue cancel {ticket}"), 0, "is cancelled").await?;
    }
    bench.becomes(json!({"unsettled": 0})).await.map(drop)
}

#[tokio::test]
async fn an_import_of_delays_needs_a_flag_and_a_range_cancels_them() -> Result<()> {
    let bench = Bench::start(&[]).await?;
    bench.run("queue create $Q --topic $T", 0, "").await?;
    bench.run("pub $T a --after 1h", 0, "").await?;
    let export = bench.run("export $T", 0, "").await?.stdout;
    std::fs::write(bench.operator.home().join("export"), export)?;

    bench.run("import $T -f export", 1, "add --delayed").await?;
    bench.run("import $T -f export --delayed", 0, "imported 1 record").await?;
    bench.becomes(json!({"delayed": 2})).await?;

    bench.run("queue cancel $T/0@0..9 --yes", 0, "cancelled 2 delayed events").await?;
    bench.becomes(json!({"delayed": 0})).await.map(drop)
}

#[tokio::test]
async fn a_copy_of_a_delayed_event_needs_a_flag_even_when_it_is_due() -> Result<()> {
    let bench = Bench::start(&[]).await?;
    let record = NewRecord::new(bench.cluster.topic(), "a").header("quipu-due", "0");
    bench.client.publish(record).await?;
    bench.run("topic create $T.copy", 0, "").await?;
    let export = bench.run("export $T", 0, "").await?.stdout;
    std::fs::write(bench.operator.home().join("export"), export)?;

    bench.run("import $T -f export", 1, "add --delayed").await?;
    bench.run("replay $T --to-topic $T.copy", 1, "add --delayed").await?;
    bench.run("replay $T --to-topic $T.copy --delayed", 0, "copied 1 event").await.map(drop)
}

#[tokio::test]
async fn a_topology_declares_queues_which_top_and_doctor_show() -> Result<()> {
    let options = quipu_testkit::ClusterOptions { nodes: 1, ..<_>::default() };
    let cluster = quipu_testkit::Cluster::start_with(options).await?;
    let operator = Operator::of(&cluster)?;
    let run = async |line: &str| operator.run(&Vec::from_iter(line.split(' '))).await;
    let apply = async |topic: &str, flags: &str| {
        let file = format!("apiVersion: quipu/v1\ntopics: [{{name: fees, {topic}}}]");
        std::fs::write(operator.home().join("file"), file)?;
        run(&format!("cluster apply -f file --yes{flags}")).await
    };
    let exported =
        async || anyhow::Ok(run("cluster export -o json").await?.json()?["topics"][0].clone());
    let compacted = apply("config: {cleanup-policy: compact}, queues: [{name: a}]", "").await?;
    ensure!(compacted.code == Some(1) && exported().await?.is_null(), "{compacted:?}");
    let both = "queues: [{name: a, config: {lock: 120s}}, {name: b, config: {order: key}}]";
    apply(both, "").await?.good()?;
    for (same, flags) in
        [(both, " --prune"), ("partitions: 1", " --prune"), ("queues: [{name: a}]", "")]
    {
        ensure!(apply(same, flags).await?.stderr.contains("no change"), "{same}");
    }
    ensure!(exported().await?["queues"][0] == json!({"name": "a", "config": {"lock": "2m"}}));
    let fixed = apply("queues: [{name: a, config: {order: key}}]", "").await?;
    ensure!(fixed.stdout.starts_with("! queue a of fees"), "{fixed:?}");
    apply("queues: [{name: a}]", " --prune").await?.good()?;
    ensure!(exported().await?["queues"] == json!([{"name": "a"}]));

    run("pub fees 1").await?.good()?;
    until("the record to be ready", WAIT, async || {
        let (top, doctor) = tokio::try_join!(run("top --once"), run("doctor -o raw"))?;
        ensure!(top.stdout.contains("no receiver"), "{top:?}");
        ensure!(doctor.stdout.contains("queue-without-receiver"), "{doctor:?}");
        Ok(())
    })
    .await
}

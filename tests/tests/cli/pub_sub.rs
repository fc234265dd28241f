//! Data that clients submit is either stored or reported with its location, never dropped silently.
//! Covers lines of a file or pipe, redriven dead letters, and the records after an undecodable
//! batch.

use std::io::Write;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use quipu_client::{Client, End, NewRecord, NewTopic, Record, Start, TimestampMs};
use quipu_proto::v1;
use quipu_proto::v1::log_client::LogClient;
use quipu_testkit::{Cluster, ClusterOptions, FakeClock, failpoints, metrics, read_all, until};
use quipu_types::record::{BatchBuilder, BatchHeader, Codec, HEADER_BYTES, TimestampType};
use quipu_types::{ErrorCode, TopicId};
use quipu_worker::{Attempt, DeadLetters, Nack, Worker};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use crate::http::curl::Curl;

const WAIT: Duration = Duration::from_secs(60);

async fn one_node() -> Result<(Cluster, Client)> {
    let cluster =
        Cluster::start_with(ClusterOptions { nodes: 1, ..ClusterOptions::default() }).await?;
    let client = cluster.client().await?;
    Ok((cluster, client))
}

fn quipu(cluster: &Cluster, args: &[&str]) -> Result<Command> {
    let mut command = Command::new(quipu_testkit::quipu_binary()?);
    command.args(args).env("QUIPU_SERVERS", cluster.url().trim_start_matches("quipu://"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    Ok(command)
}

async fn ended(child: Child) -> Result<Output> {
    tokio::time::timeout(WAIT, child.wait_with_output())
        .await
        .context("quipu did not exit")?
        .context("wait for quipu")
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

async fn stored(client: &Client, topic: &str) -> Result<Vec<String>> {
    let mut records = read_all(client, topic).await?;
    records.sort_by_key(|record| record.offset);
    let text = |record: &Record| {
        String::from_utf8_lossy(record.value.as_deref().unwrap_or(b"-")).into_owned()
    };
    Ok(records.iter().map(text).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lines_before_a_bad_one_are_stored_and_counted() -> Result<()> {
    let (cluster, client) = one_node().await?;
    const GOOD: usize = 18_000;
    let mut file = tempfile::NamedTempFile::new()?;
    for number in 0..GOOD {
        writeln!(file, r#"{{"number":{number},"text":"{}"}}"#, "x".repeat(200))?;
    }
    writeln!(file, r#"{{"number":"{}"}}"#, "x".repeat(2 << 20))?;
    writeln!(file, r#"{{"number":"behind"}}"#)?;
    file.flush()?;
    let path = file.path().to_str().context("the path is not valid UTF-8")?;

    client.admin().create_topic(NewTopic::new("large").partitions(3)).await?;
    let output = ended(quipu(&cluster, &["pub", "large", "--file", path])?.spawn()?).await?;
    let stderr = said(&output);
    ensure!(output.status.code() == Some(1), "{output:?}");
    ensure!(stderr.starts_with("error: line 18001: event of 2097"), "{stderr}");
    ensure!(stderr.trim_end().ends_with("; the 18000 lines before it are stored"), "{stderr}");
    ensure!(
        read_all(&client, "large").await?.len() == GOOD,
        "the stored lines must match the error message"
    );

    // A topic with a higher limit accepts larger records.
    let topic = NewTopic::new("larger").set("max-batch-bytes", "4MiB");
    client.admin().create_topic(topic).await?;
    let output = ended(quipu(&cluster, &["pub", "larger", "--file", path])?.spawn()?).await?;
    ensure!(output.status.success(), "{}", said(&output));
    ensure!(read_all(&client, "larger").await?.len() == GOOD + 2, "all lines must be stored");

    let args = ["pub", "keyed", "--create", "--key-field", "permit"];
    let mut child = quipu(&cluster, &args)?.spawn()?;
    let mut lines = child.stdin.take().context("stdin is not piped")?;
    lines.write_all(b"{\"permit\":1}\n{\"permit\":2}\nno JSON\n{\"permit\":3}\n").await?;
    let output = ended(child).await?;
    let stderr = said(&output);
    ensure!(stderr.starts_with("error: line 3: --key-field needs JSON events: "), "{stderr}");
    ensure!(stderr.trim_end().ends_with("; the 2 lines before it are stored"), "{stderr}");
    ensure!(
        stored(&client, "keyed").await?.len() == 2,
        "no line after the invalid line may be stored"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dash_is_standard_input_as_in_other_tools() -> Result<()> {
    let (cluster, client) = one_node().await?;
    for args in [&["pub", "log", "-", "--create"][..], &["pub", "log", "--file", "-"]] {
        let mut child = quipu(&cluster, args)?.spawn()?;
        child.stdin.take().context("stdin is not piped")?.write_all(b"1\n2\n").await?;
        let output = ended(child).await?;
        ensure!(output.status.success(), "{}", said(&output));
    }
    ensure!(stored(&client, "log").await? == ["1", "2", "1", "2"], "each line is an event");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_while_publishing_from_a_pipe_is_reported_and_no_later_line_is_stored()
-> Result<()> {
    let (mut cluster, client) = one_node().await?;
    let mut child = quipu(&cluster, &["pub", "log", "--create", "--timeout", "3s"])?.spawn()?;
    let mut lines = child.stdin.take().context("stdin is not piped")?;
    lines.write_all(b"1\n2\n3\n").await?;
    until("the first lines", WAIT, || async {
        ensure!(stored(&client, "log").await?.len() == 3, "not all yet");
        Ok(())
    })
    .await?;
    cluster.node(1).kill()?;
    lines.write_all(b"4\n5\n").await?;
    // The input stays open, as with `tail -f`.
    let output = ended(child).await?;
    let stderr = said(&output);
    ensure!(output.status.code() == Some(5), "{output:?}");
    ensure!(stderr.starts_with("error: line 4: "), "{stderr}");
    ensure!(stderr.contains("; the 3 lines before it are stored"), "{stderr}");
    drop(lines);
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    ensure!(stored(&client, "log").await? == ["1", "2", "3"], "no later line may be stored");

    // When interrupted, the command reports where to resume.
    let mut child = quipu(&cluster, &["pub", "log"])?.spawn()?;
    let mut lines = child.stdin.take().context("stdin is not piped")?;
    lines.write_all(b"4\n").await?;
    until("the next line", WAIT, || async {
        ensure!(stored(&client, "log").await?.len() == 4, "not yet");
        Ok(())
    })
    .await?;
    let process = rustix::process::Pid::from_raw(i32::try_from(
        child.id().context("the command is not running")?,
    )?);
    rustix::process::kill_process(
        process.context("the pid is invalid")?,
        rustix::process::Signal::TERM,
    )?;
    let output = ended(child).await?;
    let stderr = said(&output);
    ensure!(
        stderr.trim_end() == "error: line 2: interrupted; the line before it is stored",
        "{stderr}"
    );
    Ok(())
}

/// Builds a batch that declares `records` records and zstd compression, with `stream` as its
/// payload.
fn packed(records: i32, stream: &[u8]) -> Result<Vec<u8>> {
    let mut builder = BatchBuilder::new(TimestampMs::new(1_000));
    builder.push(&quipu_types::record::Record {
        timestamp: TimestampMs::new(1_000),
        ..Default::default()
    })?;
    let one = builder.finish_plain();
    let length = HEADER_BYTES + stream.len() - BatchHeader::LENGTH_PREFIX_BYTES;
    let header = BatchHeader {
        attributes: BatchHeader::attributes(Codec::Zstd, TimestampType::Create),
        batch_length: i32::try_from(length)?,
        record_count: records,
        last_offset_delta: records - 1,
        ..*one.header()
    };
    let mut bytes = one.bytes()[..HEADER_BYTES].to_vec();
    bytes.extend_from_slice(stream);
    header.encode_into(&mut bytes);
    BatchHeader::seal_checksum(&mut bytes);
    Ok(bytes)
}

/// Sends a batch built by `packed` and returns the name of the error.
async fn send_packed(
    cluster: &Cluster,
    topic: TopicId,
    records: i32,
    stream: &[u8],
) -> Result<Option<String>> {
    let mut log =
        LogClient::connect(format!("http://{}", cluster.nodes()[0].client_address())).await?;
    let batch = v1::ProduceBatch {
        topic_id: topic.to_bytes().to_vec().into(),
        partition: 0,
        records: packed(records, stream)?.into(),
    };
    let request = v1::ProduceRequest { request_id: 1, batches: vec![batch], ..Default::default() };
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let mut answers = log.produce(requests).await?.into_inner();
    let answer = answers.message().await?.context("no response")?;
    let result =
        answer.results.into_iter().next().with_context(|| format!("{:?}", answer.error))?;
    Ok(result.error.map(|error| error.name))
}

/// A stored batch that cannot be decoded does not block any reader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undecodable_batches_are_rejected_and_stored_ones_block_no_reader() -> Result<()> {
    const KINDS: [(&str, i32, &[u8]); 3] =
        [("junk", 1, b"junk"), ("nothing", 1, b""), ("a lie", 1_000, b"x")];
    let options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
    let cluster = Cluster::start_with_http(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("orders")).await?;
    client.publish(NewRecord::new("orders", "before")).await?;
    let topic: TopicId = client.admin().describe_topic("orders").await?.topic_id.parse()?;
    for (kind, records, stream) in KINDS {
        let refused = send_packed(&cluster, topic, records, stream).await?;
        ensure!(refused.as_deref() == Some(ErrorCode::CorruptBatch.name()), "{kind}: {refused:?}");
    }
    let node = &cluster.nodes()[0];
    failpoints::arm(node.metrics_address(), "emulate.batches.unseen=return").await?;
    for (kind, records, stream) in KINDS {
        let refused = send_packed(&cluster, topic, records, stream).await?;
        ensure!(refused.is_none(), "{kind}: {refused:?}");
    }
    failpoints::arm(node.metrics_address(), "emulate.batches.unseen=off").await?;
    client.publish(NewRecord::new("orders", "after")).await?;

    let args = ["sub", "orders", "--from", "start", "--until", "end", "-o", "raw"];
    let output = ended(quipu(&cluster, &args)?.spawn()?).await?;
    ensure!(output.stdout == b"before\nafter\n" && output.status.code() == Some(1), "{output:?}");
    ensure!(said(&output).matches("skipped: ").count() == 3, "{}", said(&output));
    let args = ["sub", "orders", "--group", "lists", "-n", "2", "-o", "raw"];
    let output = ended(quipu(&cluster, &args)?.spawn()?).await?;
    ensure!(output.stdout == b"before\nafter\n" && output.status.success(), "{output:?}");
    ensure!(said(&output).matches("skipped: ").count() == 3, "{}", said(&output));

    if !quipu_testkit::skips_without("curl") {
        let curl = Curl::new(cluster.http_url(1));
        let page = curl.send("GET", "/v1/topics/orders/records", "").await?.json(200)?;
        ensure!(page["records"][1]["value"] == "after", "{page}");
        ensure!(page["skipped"][0].to_string().contains("from offset 1,"), "{page}");
        let page = curl.send("POST", "/v1/groups/web/receive?topic=orders", "").await?.json(200)?;
        ensure!(page["undecodable"][0].to_string().contains("from offset 1,"), "{page}");
        let stream = curl.read_until("/v1/topics/orders/events?from=start", "\"after\"").await?;
        let report = stream.split("\n\n").find(|it| it.contains("event: skipped\ndata: ["));
        let is_only_report =
            |it: &str| it.contains("from offset 1,") && it.matches("\ndata: ").count() == 1;
        ensure!(report.is_some_and(is_only_report), "{stream}");
    }

    // A worker records the offset ranges of the undecodable batches as dead letters.
    let is_read = async {
        until("the last event", WAIT, || async {
            let group = client.admin().describe_group("sms").await?;
            ensure!(group.partitions.iter().any(|it| it.lag == Some(0)), "{group:?}");
            Ok(())
        })
        .await
    };
    let worker = Worker::new(client.subscribe(["orders"]).group("sms"));
    Box::pin(worker.run_until(|_: Attempt| async { Ok(()) }, is_read)).await?;
    let args = ["dlq", "show", "orders.dlq", "-o", "json"];
    let output = ended(quipu(&cluster, &args)?.spawn()?).await?;
    let letters = String::from_utf8(output.stdout)?;
    let places = ["1-1", "2-2", "3-1002"];
    ensure!(places.iter().all(|place| letters.contains(place)), "{letters}");
    let output = ended(quipu(&cluster, &["dlq", "redrive", "orders.dlq"])?.spawn()?).await?;
    ensure!(said(&output).contains("3 dead letters have no event to send"), "{output:?}");
    Ok(())
}

/// A redriven event that no group reads would be deleted by retention unnoticed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_wait_for_a_group_that_reads_them() -> Result<()> {
    let (cluster, client) = one_node().await?;
    client.admin().create_topic(NewTopic::new("orders")).await?;

    // An event from an hour ago becomes a dead letter, and then its group is deleted.
    let hour = 3_600_000;
    let now = client.publish(NewRecord::new("orders", "hello")).await?.timestamp.get();
    let old = TimestampMs::new(now - hour);
    client.publish(NewRecord::new("orders", "order 1").timestamp(old)).await?;
    let give_up = |event: Attempt| async move {
        if event.value.as_deref() == Some(b"order 1") {
            return Err(Nack::dead_letter("no such customer"));
        }
        Ok(())
    };
    let is_open = async {
        until("a dead letter", WAIT, || async {
            let topics = DeadLetters::new(&client).topics().await?;
            ensure!(topics.iter().any(|it| it.open == 1), "{topics:?}");
            Ok(())
        })
        .await
    };
    let worker = Worker::new(client.subscribe(["orders"]).group("sms-1"));
    Box::pin(worker.run_until(give_up, is_open)).await?;
    client.admin().delete_group("sms-1").await?;

    let redrive = async |more: &[&str]| -> Result<Output> {
        let args = [&["dlq", "redrive", "orders.dlq"], more].concat();
        ended(quipu(&cluster, &args)?.spawn()?).await
    };
    let refused = redrive(&[]).await?;
    let stderr = said(&refused);
    ensure!(refused.status.code() == Some(3), "{refused:?}");
    ensure!(stderr.contains(r#"no group or queue "sms-1" reads topic "orders""#), "{stderr}");
    ensure!(stderr.contains("--group NAME, or --for-all"), "{stderr}");
    let unread = redrive(&["--group", "texts-1"]).await?;
    ensure!(unread.status.code() == Some(3), "no group has that name yet: {unread:?}");
    ensure!(
        DeadLetters::new(&client).topics().await?[0].open == 1,
        "the dead letter must stay open"
    );

    // The service continues under a new group name. A redriven event gets the time of the redrive
    // as its timestamp.
    client.admin().reset_offsets("texts-1", [("orders", 0, 2)]).await?;
    let sent = redrive(&["--group", "texts-1"]).await?;
    ensure!(sent.status.success(), "{sent:?}");
    ensure!(
        DeadLetters::new(&client).topics().await?[0].open == 0,
        "the dead letter must be settled"
    );
    let last = client.replay("orders").from(Start::Last(1)).until(End::Latest).open().await?;
    let last = last.collect::<Vec<_>>().await.pop().context("the topic has no event")??;
    ensure!(last.value.as_deref() == Some(b"order 1"), "{last:?}");
    ensure!(last.timestamp.get() >= now && last.happened_at() == old, "{last:?}");
    Ok(())
}

/// A worker that reads from a pipe consumes events at its own pace. Events that it has not read
/// when both processes stop are delivered again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_that_are_unread_in_a_pipe_are_not_committed() -> Result<()> {
    const EVENTS: usize = 300;
    const TAKEN: usize = 50;
    let (cluster, client) = one_node().await?;
    client.admin().create_topic(NewTopic::new("jobs").partitions(1)).await?;
    for number in 0..EVENTS {
        client.publish(NewRecord::new("jobs", format!("{number:09}"))).await?;
    }
    let args = ["sub", "jobs", "--group", "workers", "-o", "raw"];
    let mut child = quipu(&cluster, &args)?.spawn()?;
    let mut lines = child.stdout.take().context("stdout is not piped")?;
    let mut taken = vec![0; 10 * TAKEN];
    tokio::time::timeout(WAIT, lines.read_exact(&mut taken)).await??;
    ensure!(taken.ends_with(b"000000049\n"), "{}", String::from_utf8_lossy(&taken));
    let committed = async || -> Result<Option<u64>> {
        let group = client.admin().describe_group("workers").await?;
        Ok(group.partitions.first().and_then(|partition| partition.committed))
    };
    until("the events that were read to be committed", WAIT, || async {
        let position = committed().await?;
        ensure!(position == Some(50), "{position:?}");
        Ok(())
    })
    .await?;
    let pid = rustix::process::Pid::from_raw(i32::try_from(
        child.id().context("the command is not running")?,
    )?);
    rustix::process::kill_process(
        pid.context("the pid is invalid")?,
        rustix::process::Signal::TERM,
    )?;
    let output = ended(child).await?;
    ensure!(committed().await? == Some(50), "{output:?}");

    // After SIGTERM the member has left its group. The next one subscribes with a pattern.
    ensure!(output.status.success(), "{output:?}");
    let members = client.admin().describe_group("workers").await?.members;
    ensure!(members.is_empty(), "{members:?}");
    let args = ["sub", "j*s", "--group", "workers", "-o", "raw", "-n", "1"];
    let mut child = quipu(&cluster, &args)?.spawn()?;
    let mut lines = child.stdout.take().context("stdout is not piped")?;
    let mut line = [0; 10];
    tokio::time::timeout(WAIT, lines.read_exact(&mut line)).await??;
    ensure!(&line == b"000000050\n", "{line:?}");
    ended(child).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_groups_position_is_never_set_behind_the_end() -> Result<()> {
    let (cluster, client) = one_node().await?;
    client.admin().create_topic(NewTopic::new("fees").partitions(1)).await?;
    for number in 0..10 {
        client.publish(NewRecord::new("fees", number.to_string())).await?;
    }
    let args = ["group", "reset", "sms", "--topic", "fees", "--to", "100", "--yes"];
    let output = ended(quipu(&cluster, &args)?.spawn()?).await?;
    ensure!(output.status.success(), "{}", said(&output));
    ensure!(said(&output).contains("10 instead of 100"), "{}", said(&output));
    let group = client.admin().describe_group("sms").await?;
    ensure!(group.partitions[0].committed == Some(10), "{:?}", group.partitions);
    // The group that tracks settled dead letters cannot be deleted.
    let error = client
        .admin()
        .delete_group("quipu.dlq")
        .await
        .err()
        .context("the deletion was accepted")?;
    ensure!(error.code() == Some(ErrorCode::InvalidGroup), "{error}");
    Ok(())
}

/// A clock that is years behind gives events timestamps that are older than their topic's retention
/// time. They are still accepted, because importing history is legitimate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_is_warned_that_its_events_are_older_than_their_topic_keeps() -> Result<()> {
    let (cluster, client) = one_node().await?;
    let topic = NewTopic::new("readings").set("retention-time", "7d");
    client.admin().create_topic(topic).await?;
    let dir = tempfile::tempdir()?;
    let clock = FakeClock::create(dir.path().join("clock"))?;
    for years in [0, 2] {
        clock.set(-years * 365 * 86_400)?;
        let mut command = quipu(&cluster, &["pub", "readings", "{}"])?;
        let output = ended(command.envs(clock.variables()).spawn()?).await?;
        let stderr = said(&output);
        ensure!(output.status.success(), "{stderr}");
        let is_told = stderr.contains("check the clocks of the nodes and of this machine");
        ensure!(is_told == (years > 0), "{years} years behind: {stderr}");
    }
    let labels = [r#"topic="readings""#];
    let counted = metrics::sum(&cluster, "quipu_topic_records_expired_total", &labels).await?;
    ensure!((counted - 1.0).abs() < 0.5, "{counted} are counted");
    Ok(())
}

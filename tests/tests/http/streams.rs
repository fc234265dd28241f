//! Server-sent events.

use anyhow::{Context, Result, ensure};
use quipu_client::NewRecord;
use quipu_testkit::until;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::{Instant, timeout_at};

use super::{Curl, Plain, WAIT, numbered, sorted};

pub(super) struct Events {
    lines: Lines<BufReader<ChildStdout>>,
    last_id: String,
    _curl: Child,
}

impl Events {
    /// Opens a stream at the end of the topic, and waits for its `start` event.
    pub(super) async fn open(curl: &Curl, topic: &str) -> Result<Self> {
        let mut events = Self::resume(curl, topic, "")?;
        ensure!(events.next_with("id").await?["event"] == "start");
        Ok(events)
    }

    fn resume(curl: &Curl, topic: &str, id: &str) -> Result<Self> {
        let curl = curl.with("-H", format!("Last-Event-ID: {id}"));
        let mut child = curl.spawn(&format!("/v1/topics/{topic}/events"))?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        Ok(Self { lines, last_id: id.to_owned(), _curl: child })
    }

    /// Returns the next event's JSON data, with the event's name added as the field `event`.
    /// Returns null at the end of the stream.
    pub(super) async fn next(&mut self) -> Result<Value> {
        let fields = self.next_with("data").await?;
        let Some(data) = fields["data"].as_str() else { return Ok(Value::Null) };
        let mut data: Value = serde_json::from_str(data)?;
        data["event"] = fields["event"].clone();
        Ok(data)
    }

    async fn next_with(&mut self, field: &str) -> Result<Value> {
        let (mut fields, deadline) = (json!({}), Instant::now() + WAIT);
        while let Some(line) =
            timeout_at(deadline, self.lines.next_line()).await.context("no event")??
        {
            if let Some((name, value)) = line.split_once(": ") {
                fields[name] = value.into();
            } else if line.is_empty() && fields[field].is_string() {
                self.last_id = fields["id"].as_str().unwrap_or(&self.last_id).to_owned();
                return Ok(fields);
            } else if line.is_empty() {
                fields["event"] = Value::Null;
            }
        }
        Ok(Value::Null)
    }

    /// Checks that the next events have exactly these numbers.
    async fn expect(&mut self, numbers: std::ops::Range<u64>) -> Result<()> {
        let mut found = Vec::new();
        for _ in numbers.clone() {
            let event = self.next().await?;
            found.push(event["value"]["n"].as_u64().with_context(|| format!("it sent {event}"))?);
        }
        ensure!(sorted(found) == Vec::from_iter(numbers));
        Ok(())
    }
}

pub(super) async fn a_stream_reports_a_trimmed_deleted_or_recreated_topic(
    plain: &Plain,
) -> Result<()> {
    plain.topic("reset", 1, []).await?;
    let (admin, id) = (plain.client.admin(), Events::open(&plain.at(1), "reset").await?.last_id);
    plain.publish((0..5).map(|n| numbered("reset", n))).await?;
    admin.delete_records("reset", 0, Some(3)).await?;
    let mut events = Events::resume(&plain.at(2), "reset", &id)?;
    ensure!(events.next().await?["event"] == "reset");
    events.expect(3..5).await?;

    admin.delete_topic("reset").await?;
    ensure!(events.next().await?["event"] == "problem" && events.next().await?.is_null());
    plain.topic("reset", 1, 10..20).await?;
    let mut events = Events::resume(&plain.at(1), "reset", &events.last_id)?;
    ensure!(events.next().await?["event"] == "reset");
    events.expect(10..20).await
}

pub(super) async fn a_stream_misses_nothing_when_its_node_or_a_leader_is_killed(
    plain: &mut Plain,
) -> Result<()> {
    plain.topic("live", 3, [999]).await?;
    let leader = until("a leader", WAIT, async || {
        plain.client.admin().describe_topic("live").await?.partitions[0].leader.context("none")
    })
    .await?;
    let other = plain.at(leader % 3 + 1);
    let (mut cut, mut kept) =
        (Events::open(&plain.at(leader), "live").await?, Events::open(&other, "live").await?);
    let record = |n: u32| {
        NewRecord::new("live", json!({"n": n, "pad": "x".repeat(20_000)}).to_string())
            .partition(n % 3)
    };
    plain.publish((0..30).map(record)).await?;
    cut.expect(0..30).await?;
    plain.cluster.node(leader).kill()?;
    let mut resumed = Events::resume(&other, "live", &cut.last_id)?;
    plain.publish((30..90).map(record)).await?;
    resumed.expect(30..90).await?;
    kept.expect(0..90).await?;

    // While a stream catches up, it sends an `id` at least every 256 KiB. Reconnect at each `id`.
    let (mut id, mut numbers) = (cut.last_id, Vec::new());
    while numbers.len() < 60 {
        let (mut events, before) = (Events::resume(&other, "live", &id)?, numbers.len());
        while events.last_id == id {
            numbers.push(events.next().await?["value"]["n"].as_u64().context("no record")?);
        }
        ensure!((numbers.len() - before) * 20_000 <= 256 << 10);
        id = events.last_id;
    }
    ensure!(sorted(numbers) == Vec::from_iter(30..90));
    Ok(())
}

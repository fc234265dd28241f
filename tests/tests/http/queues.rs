//! Queues and delays under `/v1`.

use anyhow::{Result, ensure};
use futures::future::select_all;
use quipu_client::queue::Ticket;
use quipu_client::{NewRecord, TimestampMs};
use quipu_testkit::until;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::{Plain, WAIT, bare, items};

/// A queue that is declared at node 1, received from at node 2, and settled at node 3.
struct Queue<'p>(&'p Plain, String);

impl<'p> Queue<'p> {
    async fn new(plain: &'p Plain, topic: &str, name: &str, settings: &str) -> Result<Self> {
        let path = format!("/v1/topics/{topic}/queues/{name}");
        plain.at(1).send("PUT", &format!("{path}?create=true"), settings).await?.json(201)?;
        Ok(Self(plain, path))
    }

    async fn receive(&self, wait: &str) -> Result<Value> {
        let (path, body) = (format!("{}/receive", self.1), json!({"wait": wait}).to_string());
        Ok(self.0.at(2).post(&path, &body).await?.json(200)?["records"][0].clone())
    }

    /// The outcome or the error of each verdict.
    async fn settle(&self, verdicts: Value) -> Result<String> {
        let response =
            self.0.at(3).post(&format!("{}/settle", self.1), &verdicts.to_string()).await?;
        let shown = |it: &Value| bare(it.get("outcome").unwrap_or_else(|| &it["error"]["title"]));
        Ok(Vec::from_iter(items(&response.json(200)?["results"]).map(shown)).join(" "))
    }

    async fn unsettled(&self) -> Result<Value> {
        Ok(self.0.at(1).get(&self.1).await?.json(200)?["unsettled"].take())
    }
}

fn verdict(record: &Value, verdict: &str) -> Value {
    json!({"receipt": record["receipt"], "verdict": verdict})
}

pub(super) async fn three_nodes_publish_receive_and_ack(plain: &Plain) -> Result<()> {
    let (queue, one) = (Queue::new(plain, "jobs", "a%2Fb", "").await?, plain.at(1));
    let handling = async {
        let record = queue.receive("30s").await?;
        ensure!(record["value"]["n"] == 1 && record["deliveries"] == 1, "{record}");
        for expected in ["done", "already_settled"] {
            ensure!(queue.settle(json!([verdict(&record, "ack")])).await? == expected);
        }
        Ok(())
    };
    let publishing = one.post("/v1/topics/jobs/events?handled_by=a/b&wait=30s", r#"{"n":1}"#);
    let event = tokio::try_join!(publishing, handling)?.0.json(200)?;
    ensure!(event["handling"] == "handled");
    let again = format!("{}/handling?partition={}&offset=0&wait=30s", queue.1, event["partition"]);
    ensure!(plain.at(2).get(&again).await?.json(200)?["handling"] == "handled");

    let cancel = async |query: &str| {
        let stored = one.post(&format!("/v1/topics/jobs/events?{query}"), "").await?.json(200)?;
        plain.at(2).send("DELETE", &format!("/v1/delayed/{}", bare(&stored["ticket"])), "").await
    };
    cancel("after=1h").await?.is(204, "")?;
    cancel("at=2020-01-01T00:00Z").await?.is(409, "TOO_LATE")?;
    // The cancellation has taken offset 2.
    ensure!(queue.receive("30s").await?["offset"] == 3);
    until("the count without the cancelled event", WAIT, async || {
        ensure!(queue.unsettled().await? == 1);
        Ok(())
    })
    .await?;

    one.send("PUT", &queue.1, r#"{"lock":"1h"}"#).await?.is(200, r#""lock":"30s""#)?;
    one.send("PUT", &queue.1, r#"{"types":["A"]}"#).await?.is(409, "QUEUE_CONFLICT")?;
    one.get("/v1/topics/jobs/queues").await?.is(200, r#""queue":"a/b""#)?;
    one.send("DELETE", &queue.1, "").await?.is(204, "")?;
    until("the deletion", WAIT, async || {
        one.get(&queue.1).await?.is(404, "UNKNOWN_QUEUE").map(drop)
    })
    .await
}

pub(super) async fn a_list_of_records_is_awaited_and_delayed_like_one_event(
    plain: &Plain,
) -> Result<()> {
    plain.topic("listed", 1, []).await?;
    let queue = Queue::new(plain, "listed", "lists", r#"{"max-deliveries":1}"#).await?;
    let (one, path) =
        (plain.at(1).with("-H", "Delay-Ticket-Is-New: true"), "/v1/topics/listed/records");
    let handling = async {
        let record = queue.receive("30s").await?;
        ensure!(record["last"] == true, "{record}");
        queue.settle(json!([verdict(&record, "ack")])).await
    };
    let awaited = format!("{path}?handled_by=lists&wait=30s");
    let (stored, _) = tokio::try_join!(one.post(&awaited, r#"{"value":1}"#), handling)?;
    stored.is(200, r#""handling":"handled""#)?;

    plain.client.admin().add_partitions("listed", 4).await?;
    let due = TimestampMs::new(plain.client.now().get() + 3_600_000);
    let ticket = Ticket::new(&NewRecord::new("listed", "").key("foobar"), due);
    assert_eq!(ticket.partition(4), 2);
    let headers = ticket.headers().map(|header| {
        json!([header.key(), header.value().map(|value| String::from_utf8_lossy(value))])
    });
    let line = json!({"key": "foobar", "value": 2, "headers": headers}).to_string();
    until("the added partition", WAIT, async || {
        one.post(path, &line).await?.is(200, r#""partition":2"#).map(drop)
    })
    .await?;
    one.send("DELETE", &format!("/v1/delayed/{ticket}"), "").await?.is(204, "").map(drop)
}

pub(super) async fn only_the_holder_of_a_lock_causes_a_dead_letter(plain: &Plain) -> Result<()> {
    let own = Queue::new(plain, "faulty", "own", r#"{"lock":"1h"}"#).await?;
    let other = Queue::new(plain, "faulty", "other", r#"{"lock":"1s","max-deliveries":1}"#).await?;
    plain.publish([NewRecord::new("faulty", &b"\0\0\0\x09\x09\xff"[..])]).await?;
    let (stale, foreign) = (own.receive("30s").await?, other.receive("30s").await?);
    ensure!(stale["schema_error"].is_string(), "{stale}");
    own.settle(json!([{"receipt": stale["receipt"], "verdict": "nack", "pause": "0s"}])).await?;
    let held = own.receive("30s").await?;
    let receipt = bare(&held["receipt"]);
    let too_long = json!([{"receipt": receipt, "verdict": "nack", "pause": "366d"}]);
    assert_eq!(own.settle(too_long).await?, "INVALID_DELAY");
    let verdicts = json!([
        verdict(&stale, "reject"),
        verdict(&foreign, "reject"),
        {"receipt": receipt.replace("faulty", "fees"), "verdict": "reject"},
        {"receipt": "x", "verdict": "reject"},
        verdict(&held, "drop"),
        {"receipt": receipt, "verdict": "reject", "error": "no ink", "metadata": {"desk": "7"}},
        verdict(&held, "reject"),
    ]);
    let (results, bad) = (own.settle(verdicts).await?, "INVALID_RECEIPT");
    let expected = format!("LOCK_LOST UNKNOWN_QUEUE {bad} {bad} MALFORMED dead_letter {bad}");
    ensure!(results == expected && own.unsettled().await? == 0, "{results}");
    until("the expired lock", WAIT, async || {
        assert_eq!(other.receive("1s").await?, Value::Null);
        ensure!(other.unsettled().await? == 0);
        Ok(())
    })
    .await?;
    let letters = plain.at(1).get("/v1/topics/faulty.dlq/records").await?;
    for part in [r#"meta-desk","7""#, r#"attempts","2""#, "no ink", "lock-expired"] {
        ensure!(letters.body.contains(part), "no {part}: {letters}");
    }
    ensure!(items(&letters.json(200)?["records"]).map(|it| &it["value"]).eq([&held["value"]; 2]));
    Ok(())
}

/// A connection that has had a response. Before its first, a busy node may close it in favour of
/// others from the same address.
async fn admitted_connection(host: &str) -> Result<BufReader<TcpStream>> {
    let mut connection = BufReader::new(TcpStream::connect(host).await?);
    // The node rejects this path without a call to the cluster, so the response is prompt.
    let request = format!("GET /v1/unknown HTTP/1.1\r\nhost: {host}\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;

    let mut length = 0;
    let mut lines = (&mut connection).lines();
    while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
        if let Some(value) = line.strip_prefix("content-length: ") {
            length = value.parse()?;
        }
    }
    connection.read_exact(&mut vec![0; length]).await?;
    Ok(connection)
}

pub(super) async fn waiting_callers_block_no_verdict_and_may_leave(plain: &Plain) -> Result<()> {
    plain.topic("polled", 1, [0]).await?;
    let queue = Queue::new(plain, "polled", "q", r#"{"lock":"1h"}"#).await?;
    let record = queue.receive("30s").await?;

    // All callers connect before the first one waits, or its wait could end before the last starts.
    let host = plain.cluster.http_url(3).replace("http://", "");
    let mut callers = Vec::new();
    for _ in 0..=200 {
        callers.push(admitted_connection(&host).await?);
    }
    let head = format!("POST {}/receive HTTP/1.1\r\nhost: {host}\r\ncontent-length: 14", queue.1);
    for caller in &mut callers {
        caller.write_all(format!("{head}\r\n\r\n{}", json!({"wait": "30s"})).as_bytes()).await?;
    }

    let responses = callers.iter_mut().map(|it| Box::pin(it.read_u128()));
    let first_bytes = select_all(responses).await.0?.to_be_bytes();
    let status = String::from_utf8_lossy(&first_bytes);
    ensure!(status.starts_with("HTTP/1.1 429"), "the first response is {status:?}");
    ensure!(queue.settle(json!([verdict(&record, "renew")])).await? == "done");
    drop(callers);
    ensure!(queue.settle(json!([verdict(&record, "defer")])).await? == "done");
    ensure!(queue.receive("30s").await?["deliveries"] == 1);
    Ok(())
}

//! Requests that `/v1` rejects.

use anyhow::{Result, ensure};
use serde_json::json;

use super::{Plain, bare, items};

/// Each line has a request, a header or a body, and the problem's status, title, field and limit.
const REQUESTS: &str = r#"
POST topics/bad/events | HUGE | 413 REQUEST_TOO_LARGE body 4194304
POST topics/bad/events | LARGE | 413 RECORD_TOO_LARGE value 1048588
POST topics/bad/events | Content-Encoding: gzip | 415 MALFORMED Content-Encoding
POST topics/bad/events | Idempotency-Key: 1 | 400 MALFORMED Idempotency-Key
POST topics/bad/events | Host: evil.example | 421 MALFORMED Host
POST topics/bad/events | Sec-Fetch-Site: cross-site | 403 DENIED Origin
POST topics/bad/events?partition=-1 | | 400 MALFORMED partition
POST topics/bad/events?partition=1 | | 404 UNKNOWN_PARTITION
POST topics/bad/events?key=a&key=b | | 400 MALFORMED key
POST topics/bad/events?kye=a | | 400 MALFORMED kye
POST topics/bad/events?key=R&D | | 400 MALFORMED D
POST topics/bad/events?after=soon | | 400 MALFORMED after
POST topics/bad/events?after=1s&at=0 | | 400 MALFORMED at
POST topics/bad/events | Delay-Ticket: bad~0~1~2~3 | 400 MALFORMED delay-ticket
POST topics/bad/events?after=1s | | 400 INVALID_DELAY
POST topics/bad/events?wait=1s | | 400 MALFORMED wait
POST topics/bad/events?handled_by=q | | 404 UNKNOWN_QUEUE
POST topics/bad/records?handled_by=q | {"value":1} | 404 UNKNOWN_QUEUE
POST topics/bad/records | {"value":1}\n{"value":1,"headers":{"quipu-due":9e12}} | 400 INVALID_DELAY
POST topics/missing/records?create=true | {"value":1,"headers":{"quipu-due":9e12}} | 404 UNKNOWN_TOPIC
POST topics/missing/records?create=true | {"data":1} | 400 MALFORMED data
PUT topics/missing/queues/q?create=true | {"lock":"13h"} | 400 INVALID_QUEUE
PUT topics/bad/queues/q | {"types":["a,b"]} | 400 MALFORMED types
PUT topics/bad/queues/%00 | | 400 INVALID_QUEUE
POST topics/bad/queues/q/receive | | 404 UNKNOWN_QUEUE
POST topics/bad/queues/q/receive | {"max":0} | 400 MALFORMED max 1000
POST topics/bad/queues/q/wait | {"wait":"31s"} | 400 MALFORMED wait 30s
POST topics/bad/queues/q/settle | {} | 400 MALFORMED body
GET topics/bad/queues/q/handling?partition=0 | | 400 MALFORMED offset
GET topics/bad/queues/q/handling?partition=0&offset=0 | | 404 UNKNOWN_QUEUE
POST topics/bad/records | Idempotency-Key: 1 | 400 MALFORMED Idempotency-Key
POST topics/bad/streams/a | {"expected":0,"events":[{"value":1}]} | 400 NOT_A_STORE
POST topics/missing/streams/a?create=true | {"events":[{"value":1}]} | 400 MALFORMED body
POST topics/missing/streams/a?create=true | {"expected":null,"events":[{"value":1}]} | 400 INVALID_APPEND
POST topics/missing/streams/a?create=true | {"expected":0,"events":[]} | 400 INVALID_APPEND 1000
POST topics/missing/streams/a?create=true | {"expected":0,"events":[{"data":1}]} | 400 MALFORMED data
GET topics/bad/streams/a?from=-1 | | 400 MALFORMED from
DELETE topics/bad/streams/a | {"expected":1} | 400 MALFORMED body
PUT flows/bad | {"flow":"bad","stepz":[]} | 400 INVALID_FLOW
POST flows/bad/instances | | 404 UNKNOWN_FLOW
POST flows/bad/instances | {"ward":3} | 400 MALFORMED body
POST flows/bad/instances/a/signal | | 400 MALFORMED verb
POST flows/bad/results | {"receipt":"x","result":"renew"} | 400 INVALID_RECEIPT receipt
POST flows/bad/results | {"receipt":"x","result":"succeeded","error":"x"} | 400 MALFORMED body
DELETE delayed/x | | 400 MALFORMED
POST topics/missing/events | | 404 UNKNOWN_TOPIC
POST topics/a%20b/events | | 400 INVALID_TOPIC_NAME topic
POST topics/%FF/events | | 400 MALFORMED path
POST topics/bad/records | | 400 MALFORMED body
POST topics/bad/records | {"value":1}\n{"value": | 400 MALFORMED body
POST topics/bad/records | {"value":1}\n{"value":1,"timestamp":"x"} | 400 MALFORMED timestamp
POST topics/bad/records | LINES | 413 REQUEST_TOO_LARGE body 1000
DELETE topics/bad/records | | 405 MALFORMED method
GET topics | | 404 MALFORMED path
GET topics/bad/records?limit=1001 | | 400 MALFORMED limit 1000
GET topics/bad/records?exact=yes | | 400 MALFORMED exact
GET topics/bad/records?wait=1s&until=end | | 400 MALFORMED wait
GET topics/bad/records?after=TOKEN.1_0 | | 503 CONTROLLER_UNAVAILABLE
GET topics/bad/records?from=yesterday | | 400 MALFORMED from
GET topics/bad/records?from=2 | | 410 OFFSET_OUT_OF_RANGE
GET topics/bad/records?partition=1 | | 404 UNKNOWN_PARTITION
GET topics/bad/records?after=x | | 400 MALFORMED after
GET topics/bad/records?after=TOKEN0 | | 410 OFFSET_OUT_OF_RANGE
GET topics/fees/records?after=TOKEN | | 410 UNKNOWN_TOPIC_ID
GET topics/bad/events?from=2 | | 410 OFFSET_OUT_OF_RANGE
GET topics/bad/events | Last-Event-ID: 7 | 400 MALFORMED Last-Event-ID
POST groups/bad/receive | | 400 MALFORMED topic
POST groups/bad/receive?topic=bad&wait=31s | | 400 MALFORMED wait 30s
POST groups/bad/receive?topic=bad&from=2 | | 410 OFFSET_OUT_OF_RANGE
POST groups/quipu.dlq/receive?topic=bad | | 400 MALFORMED group
POST groups/acking/acks | {"acks":[]} | 400 MALFORMED body
POST groups/acking/acks | {"ack":["OWN","x"]} | 400 MALFORMED ack[1]
POST groups/acking/acks | {"ack":["OWN0"]} | 400 INVALID_COMMIT
POST groups/acking/acks | {"ack":["OWN.1_0"]} | 404 UNKNOWN_PARTITION
POST groups/other/acks | {"ack":["OWN"]} | 400 MALFORMED ack[0]
POST groups/acking/acks | ACKS | 400 MALFORMED ack 1000"#;

pub(super) async fn a_bad_request_gets_its_problem_and_stores_nothing(plain: &Plain) -> Result<()> {
    plain.topic("bad", 1, [0]).await?;
    let token = bare(&plain.at(1).get("/v1/topics/bad/records").await?.json(200)?["after"]);
    let received = plain.at(1).post("/v1/groups/acking/receive?topic=bad", "").await?.json(200)?;
    let ack = format!("\"{}", bare(&received["records"][0]["ack"]));
    let mut failures = Vec::new();
    for line in REQUESTS.replace("TOKEN", &token).replace("\"OWN", &ack).lines().skip(1) {
        let cells = Vec::from_iter(line.split('|').map(str::trim));
        let (method, path) = cells[0].split_once(' ').expect("a request has a method");
        let (header, body) = match cells[1] {
            "HUGE" => ("", "x".repeat((4 << 20) + 1)),
            "LARGE" => ("", "x".repeat(2 << 20)),
            "LINES" => ("", "{\"value\":1}\n".repeat(1_001)),
            "ACKS" => ("", json!({"ack": vec![&token; 1_001]}).to_string()),
            header if header.contains(": ") => (header, String::new()),
            body => ("", body.replace("\\n", "\n")),
        };
        let curl = if header.is_empty() { plain.at(1) } else { plain.at(1).with("-H", header) };
        let response = curl.send(method, &format!("/v1/{path}"), &body).await?;
        ensure!(response.header("content-type") == "application/problem+json", "{response}");
        let status = response.status;
        let problem = response.json(status)?;
        let parts = ["/title", "/fields/field", "/fields/limit"].map(|it| problem.pointer(it));
        let parts = Vec::from_iter(parts.into_iter().flatten().map(bare)).join(" ");
        if format!("{status} {parts}") != cells[2] || problem["effect"] != "none" {
            failures.push(format!("{line} got {problem}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    ensure!(plain.values("bad").await?.len() == 1 && plain.positions("bad").await?.is_empty());
    ensure!(plain.positions("acking").await? == [0]);
    Ok(())
}

pub(super) async fn a_partly_stored_batch_has_a_result_for_each_record(
    plain: &Plain,
) -> Result<()> {
    plain.topic("partly", 1, []).await?;
    let lines = ["a", &"x".repeat(2 << 20), "b"].map(|it| json!({"value": it}).to_string());
    let problem =
        plain.at(3).post("/v1/topics/partly/records", &lines.join("\n")).await?.json(413)?;
    let results = items(&problem["results"])
        .map(|it| it.pointer("/error/status").unwrap_or_else(|| &it["offset"]));
    ensure!(results.eq([0, 413, 1]) && problem["effect"] == "unknown", "{problem}");
    ensure!(plain.values("partly").await? == ["a", "b"]);
    Ok(())
}

//! Stores and flows in `/v1`, with each request at another node.

use anyhow::{Result, ensure};
use serde_json::json;

use super::Plain;

pub(super) async fn a_store_checks_revisions_and_drops_repeated_requests(
    plain: &Plain,
) -> Result<()> {
    for (key, path, body, flag) in [
        (1, "streams/a?create=true", r#"{"expected":0,"events":[{"value":1},{"value":2}]}"#, ""),
        (2, "events?key=a", "3", ""),
        (3, "records", "{\"key\":\"a\",\"value\":4}\n{\"key\":\"a\",\"value\":5}", "/results/1"),
    ] {
        for node in [1, 2] {
            let curl = plain.at(node).with("-H", format!("Idempotency-Key: {key}"));
            let stored = curl.post(&format!("/v1/topics/stays/{path}"), body).await?.json(200)?;
            let is_duplicate = stored.pointer(&format!("{flag}/is_duplicate"));
            ensure!(node == 1 || is_duplicate == Some(&json!(true)), "{stored}");
        }
    }
    let (curl, path) = (plain.at(3), "/v1/topics/stays/streams/a");
    let late = curl.post(path, r#"{"expected":2,"events":[{"value":6}]}"#).await?.json(409)?;
    ensure!(late["fields"]["actual"] == "5", "{late}");
    let page = curl.get(&format!("{path}?from=3&limit=2")).await?.json(200)?;
    ensure!(page["events"][1]["value"] == "4" && page["head"] == 5 && page["has_more"] == true);
    curl.send("DELETE", &format!("{path}?expected=5"), "").await?.is(204, "")?;
    curl.get(path).await?.json(410).map(drop)
}

pub(super) async fn a_forged_header_is_never_an_author(plain: &Plain) -> Result<()> {
    let curl = plain.at(1);
    let stream = "/v1/topics/deeds/streams/a";
    curl.post(
        &format!("{stream}?create=true"),
        r#"{"expected":0,"events":[{"value":1,"author":"judge"}]}"#,
    )
    .await?
    .json(200)?;
    let forged = json!({"value": 2, "headers": {"quipu-author": "judge"}});
    curl.post(stream, &json!({"expected": 1, "events": [&forged]}).to_string()).await?.json(400)?;
    let page = curl.get(stream).await?.json(200)?;
    ensure!(page["head"] == 1 && page["events"][0]["author"] == "anonymous", "{page}");

    plain.topic("rumours", 1, []).await?;
    curl.post("/v1/topics/rumours/records", &forged.to_string()).await?.json(200)?;
    let page = curl.get("/v1/topics/rumours/records").await?.json(200)?;
    let record = &page["records"][0];
    ensure!(record["headers"][0][1] == "judge" && record["author"].is_null(), "{page}");
    Ok(())
}

pub(super) async fn a_list_for_a_store_keeps_the_order_of_each_key(plain: &Plain) -> Result<()> {
    let one = plain.at(1).with("-H", "Idempotency-Key: list");
    let lines = Vec::from_iter((0..9).map(|n| json!({"key": n % 3, "value": [n]}).to_string()));
    let stored =
        one.post("/v1/topics/keyed/records?create=true", &lines.join("\n")).await?.json(200)?;

    let stream = one.get("/v1/topics/keyed/streams/1").await?.json(200)?;
    for (index, line) in [1_usize, 4, 7].into_iter().enumerate() {
        let event = &stream["events"][index];
        ensure!(event["value"][0] == line, "{stream}");
        ensure!(event["offset"] == stored["results"][line]["offset"], "{stored}");
    }
    Ok(())
}

pub(super) async fn any_node_stores_the_result_of_a_task_once(plain: &Plain) -> Result<()> {
    let definition = "{flow: trip, steps: [{id: nap, sleep: 1ms}, {id: hotel, action: book}]}";
    plain.at(1).send("PUT", "/v1/flows/trip", definition).await?.json(201)?;
    let other = definition.replace("book", "guess");
    let kept = plain.at(3).send("PUT", "/v1/flows/trip?if_missing=true", &other).await?;
    kept.is(200, r#""version":1"#)?;
    plain.at(3).get("/v1/node").await?.is(200, r#""is_dev":false"#)?;
    plain.at(2).post("/v1/flows/trip/instances", r#"{"key":"T/1","input":7}"#).await?.json(200)?;
    let poll = r#"{"actions":["book"],"wait":"30s"}"#;
    let task = &plain.at(3).post("/v1/flows/trip/tasks", poll).await?.json(200)?["tasks"][0];
    ensure!(task["input"] == 7, "{task}");
    let status_path = "/v1/flows/trip/instances/T%2F1/status";
    plain.at(2).get(&format!("{status_path}?wait=50ms")).await?.is(200, r#""is_active":true"#)?;
    let output = "x".repeat(4 << 20);
    let huge = json!({ "receipt": task["receipt"], "result": "succeeded", "output": output });
    plain.at(1).post("/v1/flows/trip/results", &huge.to_string()).await?.is(413, "is_final")?;
    for (node, result, status) in [
        (3, "failed", 400),
        (1, "renew", 204),
        (2, "succeeded", 204),
        (1, "succeeded", 204),
        (3, "renew", 409),
    ] {
        let body = json!({ "receipt": task["receipt"], "result": result }).to_string();
        plain.at(node).post("/v1/flows/trip/results", &body).await?.is(status, "")?;
    }
    let instance = plain.at(1).get("/v1/flows/trip/instances/T%2F1").await?.json(200)?;
    ensure!(instance["state"] == "COMPLETED", "{instance}");
    plain.at(2).get(&format!("{status_path}?wait=30s")).await?.is(200, r#""is_active":false"#)?;
    plain.at(3).get("/v1/flows/trip/instances?cursor=guess").await?.is(400, "INVALID_LISTING")?;
    plain.at(1).post("/v1/flows/trip/instances/T%2F1/cancel", "").await?.json(409).map(drop)
}

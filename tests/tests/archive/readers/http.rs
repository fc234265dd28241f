//! The readers of `/v1` and of the console.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::history::{EVENTS, STREAM, id, ids_in};
use super::scene::{Lines, Source};
use crate::http::curl::Response;

async fn get(source: Source<'_>, path: &str) -> Result<Response> {
    source.scene.curl().get(path).await?.is(200, "")
}

fn items(list: &Value) -> Result<&Vec<Value>> {
    list.as_array().context("the response has no list")
}

fn line(record: &Value) -> String {
    format!("{} {} {}", record["offset"], record["key"], record["value"])
}

pub(super) async fn pages(source: Source<'_>) -> Result<Lines> {
    let first_path = format!("/v1/topics/{}/records?limit=15", source.topic);
    let mut path = first_path.clone();
    let mut lines = Lines::new();
    loop {
        let page = get(source, &path).await?.json(200)?;
        lines.extend(items(&page["records"])?.iter().map(line));
        if page["has_more"] == false {
            return Ok(lines);
        }

        let after = page["after"].as_str().context("the page has no token")?;
        path = format!("{first_path}&after={after}");
    }
}

pub(super) async fn events(source: Source<'_>) -> Result<Lines> {
    let path = format!("/v1/topics/{}/events?from=start", source.topic);
    let text = source.scene.curl().read_until(&path, &id(EVENTS - 1)).await?;

    let fields = text.lines().filter(|it| it.starts_with("data: ") || it.starts_with("event: "));
    Ok(fields.map(str::to_owned).collect())
}

pub(super) async fn group(source: Source<'_>) -> Result<Lines> {
    let curl = source.scene.curl();
    let group = format!("/v1/groups/{}", source.reader_name());
    let receive = format!("{group}/receive?topic={}&from=start", source.topic);

    let mut lines = Lines::new();
    loop {
        let page = curl.post(&receive, "").await?.json(200)?;
        ensure!(page["skipped"].is_null(), "it has skipped {} records", page["skipped"]);
        let records = items(&page["records"])?;
        let Some(last) = records.last() else { return Ok(lines) };
        lines.extend(records.iter().map(line));

        let acks = json!({"ack": [last["ack"]]}).to_string();
        curl.post(&format!("{group}/acks"), &acks).await?.is(204, "")?;
    }
}

pub(super) async fn stream(source: Source<'_>) -> Result<Lines> {
    let mut lines = Lines::new();
    loop {
        let revision = lines.len() + 1;
        let path = format!("/v1/topics/{}/streams/{STREAM}?from={revision}", source.topic);
        let page = get(source, &path).await?.json(200)?;
        lines.extend(items(&page["events"])?.iter().map(line));
        if page["has_more"] == false {
            return Ok(lines);
        }
    }
}

/// The table of a topic's page, which reads backwards and may need several steps.
pub(super) async fn console_records(source: Source<'_>) -> Result<Lines> {
    let mut next = Some(format!("/topics/{}/rows", source.topic));
    let mut lines = Lines::new();
    while let Some(path) = next {
        let step = get(source, &path).await?;
        lines.extend(ids_in(&step.body));
        next = step.attributes("data-next").pop();
    }
    Ok(lines)
}

pub(super) async fn console_download(source: Source<'_>) -> Result<Lines> {
    let file = get(source, &format!("/topics/{}/download", source.topic)).await?;
    Ok(file.body.lines().map(str::to_owned).collect())
}

pub(super) async fn console_stream(source: Source<'_>) -> Result<Lines> {
    let page = get(source, &format!("/stores/{}/stream?key={STREAM}", source.topic)).await?;
    Ok(ids_in(&page.body))
}

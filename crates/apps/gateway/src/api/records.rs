//! Reads a range of a topic, one page per request.

use axum::response::Response;
use quipu_client::{End, Start};
use quipu_insight::extent::{Cursor, Extent};
use tokio::time::Instant;

use super::{Call, json, page, wait_time};
use crate::problem::{Problem, Result};

pub(super) async fn read(call: Call) -> Result<Response> {
    let query = &call.exchange.query;
    let limit = call.limit()?;
    let wait = wait_time(query.one::<String>("wait")?.as_deref())?;
    if !wait.is_zero() && query.bytes("until")?.is_some() {
        return Err(Problem::invalid("wait", "`until` is also given: remove one"));
    }
    let deadline = Instant::now() + wait;

    let mut extent = find_unread(&call, query.one("after")?).await?;
    let lines = loop {
        let lines = page::read(&call, &mut extent, limit, Vec::new()).await?;
        let has_news = !lines.is_empty() || !extent.skipped().is_empty();
        if has_news || !page::wait_for_more(&call, &extent, deadline).await? {
            break lines;
        }
        extent = find_unread(&call, Some(extent.starts())).await?;
    };

    let records = Vec::from_iter(lines.into_iter().map(|line| line.json)).join(",");
    let after = extent.starts();
    let has_more = !extent.is_empty();
    let skipped = match extent.skipped().as_slice() {
        [] => String::new(),
        reasons => format!(",\"skipped\":{}", serde_json::json!(reasons)),
    };
    Ok(json(format!(
        "{{\"records\":[{records}],\"after\":\"{after}\",\"has_more\":{has_more}{skipped}}}\n"
    )))
}

/// What the request selects, starting at `after` or else at the parameter `from`.
async fn find_unread(call: &Call, after: Option<Cursor>) -> Result<Extent> {
    let query = &call.exchange.query;
    let from = query.one("from")?.unwrap_or(Start::Earliest);
    let until = query.one("until")?.unwrap_or(End::Latest);
    let partitions: Vec<u32> = query.all("partition")?;

    let mut extent = Extent::of(&call.session.client, &call.name, &partitions).await?;
    call.require(&format!("subscribe:{}", call.name)).await?;
    let mut start = match after {
        Some(after) => after,
        None => extent.find(from).await?,
    };
    if partitions.is_empty() {
        page::add_partitions(&mut start, &extent)?;
    }
    page::resume(&mut extent, &start).await?;
    extent.narrow(Start::Earliest, until).await?;
    Ok(extent)
}

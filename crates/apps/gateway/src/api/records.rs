//! Reads a range of a topic, one page per request.

use axum::response::Response;
use quipu_client::{End, Start};
use quipu_insight::extent::{Cursor, Extent};

use super::{Call, json, page};
use crate::problem::Result;

pub(super) async fn read(call: Call) -> Result<Response> {
    let query = &call.exchange.query;
    let limit = call.limit()?;
    let from = query.one("from")?.unwrap_or(Start::Earliest);
    let until = query.one("until")?.unwrap_or(End::Latest);
    let after: Option<Cursor> = query.one("after")?;

    let mut extent = Extent::of(&call.session.client, &call.name, &query.all("partition")?).await?;
    call.require(&format!("subscribe:{}", call.name)).await?;
    let start = match after {
        Some(after) => after,
        None => extent.find(from).await?,
    };
    page::resume(&mut extent, &start).await?;
    extent.narrow(Start::Earliest, until).await?;

    let lines = page::read(&call.session, &mut extent, limit, Vec::new()).await?;
    let records = Vec::from_iter(lines.into_iter().map(|line| line.json)).join(",");
    let after = extent.starts();
    let has_more = !extent.is_empty();
    Ok(json(format!("{{\"records\":[{records}],\"after\":\"{after}\",\"has_more\":{has_more}}}\n")))
}

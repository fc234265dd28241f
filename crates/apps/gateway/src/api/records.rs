//! Reads a range of a topic, one page per request.

use axum::response::Response;
use quipu_client::{End, Start};
use quipu_insight::extent::{Cursor, Extent};

use super::{Call, json, page};
use crate::problem::Result;

pub(super) async fn read(call: Call) -> Result<Response> {
    let (query, limit) = (&call.exchange.query, call.limit()?);
    let (from, until) =
        (query.one("from")?.unwrap_or(Start::Earliest), query.one("until")?.unwrap_or(End::Latest));
    let after: Option<Cursor> = query.one("after")?;
    let mut extent = Extent::of(&call.session.client, &call.name, &query.all("partition")?).await?;
    call.require(&format!("subscribe:{}", call.name)).await?;
    let start = match after {
        Some(after) => after,
        None => extent.find(from).await?,
    };
    page::resume(&mut extent, &start).await?;
    extent.narrow(Start::Earliest, until).await?;
    let lines = page::take(&call.session, &mut extent, limit, Vec::new()).await?;
    let records = Vec::from_iter(lines.into_iter().map(|line| line.json)).join(",");
    let (after, has_more) = (extent.starts(), !extent.is_empty());
    Ok(json(format!("{{\"records\":[{records}],\"after\":\"{after}\",\"has_more\":{has_more}}}\n")))
}

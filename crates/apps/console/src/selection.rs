//! The records that a URL selects: one by its position, or a time range, partitions and filters.

use std::ops::RangeInclusive;
use std::str::FromStr;

use axum::http::StatusCode;
use quipu_client::{Copies, End, ErrorCode, Record, Start, framework};
use quipu_gateway::{Problem, Result};
use quipu_insight::extent::{Extent, PARTITIONS_MAX};
use quipu_insight::filter::{Filter, TERMS_MAX};

use crate::viewer::Viewer;

/// The parameters of a selection.
pub(crate) const PARAMETERS: [&str; 4] = ["from", "until", "partitions", "q"];

/// The topic, partition and offset of a record, written as `fees/3@17`.
pub(crate) struct Position {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) offset: u64,
}

impl FromStr for Position {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_position(text).ok_or("use a position such as fees/3@17")
    }
}

fn parse_position(text: &str) -> Option<Position> {
    let (topic, rest) = text.split_once('/')?;
    let (partition, offset) = rest.split_once('@')?;
    Some(Position {
        topic: topic.to_owned(),
        partition: partition.parse().ok()?,
        offset: offset.parse().ok()?,
    })
}

/// The record at the position in the parameter `at`.
pub(crate) async fn record(viewer: &Viewer) -> Result<Record> {
    let Position { topic, partition, offset } =
        viewer.text("at").parse().map_err(|why| Problem::invalid("at", why))?;
    let extent = Extent::of(viewer.client(), &topic, &[partition]).await?.with_copies(Copies::All);
    let retained = &extent.ranges[&partition];
    if retained.contains(&offset) {
        let (mut records, _) = extent.read(partition, offset..offset + 1, 1).await?;
        if let Some(record) = records.pop() {
            return Ok(record);
        }
    }

    let why = if offset < retained.end {
        "retention or compaction has removed it, or a transaction has left a gap".to_owned()
    } else {
        format!("the next offset is {}", retained.end)
    };
    let detail = format!("there is no record at {topic}/{partition}@{offset}: {why}");
    Err(Problem::new(ErrorCode::OffsetOutOfRange, detail).status(StatusCode::NOT_FOUND))
}

/// The terms of the filter. Their number is bounded, because the link that removes a term repeats
/// all others. One term too many is kept, so that the filter reports its limit.
pub(crate) fn terms(viewer: &Viewer) -> Vec<String> {
    viewer.query.values("q").filter(|term| !term.trim().is_empty()).take(TERMS_MAX + 1).collect()
}

pub(crate) fn filter(viewer: &Viewer) -> Result<Filter> {
    Ok(Filter::parse(&terms(viewer))?)
}

/// Parses a position as the command line does. A time or an age needs no `@`.
pub(crate) fn position<T: FromStr<Err: std::fmt::Display>>(
    viewer: &Viewer,
    name: &str,
) -> Result<Option<T>> {
    let text = viewer.text(name).trim().to_owned();
    if text.is_empty() {
        return Ok(None);
    }

    match text.parse::<T>() {
        Ok(position) => Ok(Some(position)),
        Err(error) => match format!("@{text}").parse::<T>() {
            Ok(position) => Ok(Some(position)),
            Err(_) => Err(Problem::invalid(name, error)),
        },
    }
}

/// The partitions in a list such as `0-3,7`. It may be empty.
pub(crate) fn partitions(viewer: &Viewer) -> Result<Vec<u32>> {
    let invalid = || {
        let why = format!("list at most {PARTITIONS_MAX}, such as 0-3,7");
        Problem::invalid("partitions", why)
    };

    let mut partitions = Vec::new();
    for part in viewer.text("partitions").split(',').filter(|part| !part.trim().is_empty()) {
        let range = parse_range(part).ok_or_else(invalid)?;
        partitions.extend(range.take(PARTITIONS_MAX + 1));
        if partitions.len() > PARTITIONS_MAX {
            return Err(invalid());
        }
    }
    Ok(partitions)
}

/// Parses `0-3` or `7`.
fn parse_range(text: &str) -> Option<RangeInclusive<u32>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: u32 = first.trim().parse().ok()?;
    let last: u32 = last.trim().parse().ok()?;
    if first <= last { Some(first..=last) } else { None }
}

/// Everything in the selected partitions. The default is all partitions, up to [`PARTITIONS_MAX`].
async fn full_extent(viewer: &Viewer) -> Result<Extent> {
    let mut partitions = partitions(viewer)?;
    if partitions.is_empty()
        && framework::topic(viewer.client(), &viewer.name).await?.partitions() as usize
            > PARTITIONS_MAX
    {
        partitions.extend((0..).take(PARTITIONS_MAX));
    }
    Ok(Extent::of(viewer.client(), &viewer.name, &partitions).await?)
}

/// The selected time range of the selected partitions.
pub(crate) async fn extent(viewer: &Viewer) -> Result<Extent> {
    let from = position(viewer, "from")?;
    let until = position(viewer, "until")?;
    let mut extent = full_extent(viewer).await?;
    extent.narrow(from.unwrap_or(Start::Earliest), until.unwrap_or(End::Latest)).await?;
    Ok(extent)
}

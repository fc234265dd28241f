//! The records that a URL selects: one by its position, or a time range, partitions and filters.

use std::str::FromStr;

use axum::http::StatusCode;
use quipu_client::{End, ErrorCode, Record, Start, framework};
use quipu_gateway::{Problem, Result};
use quipu_insight::extent::{Extent, PARTITIONS_MAX};
use quipu_insight::filter::{Filter, TERMS_MAX};

use crate::viewer::Viewer;

/// The parameters of a selection.
pub(crate) const PARAMETERS: [&str; 4] = ["from", "until", "partitions", "q"];

/// Such as `fees/3@17`.
pub(crate) struct Position {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) offset: u64,
}

impl FromStr for Position {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once('/').and_then(|(topic, rest)| {
            let (partition, offset) = rest.split_once('@')?;
            Some(Self {
                topic: topic.to_owned(),
                partition: partition.parse().ok()?,
                offset: offset.parse().ok()?,
            })
        });
        parsed.ok_or("use a position such as fees/3@17")
    }
}

/// The record at the position in the parameter `at`.
pub(crate) async fn record(viewer: &Viewer) -> Result<Record> {
    let Position { topic, partition, offset } =
        viewer.text("at").parse().map_err(|why| Problem::invalid("at", why))?;
    let extent = Extent::of(viewer.client(), &topic, &[partition]).await?;
    let kept = &extent.ranges[&partition];
    let found = if kept.contains(&offset) {
        extent.read(partition, offset..offset + 1, 1).await?.0.pop()
    } else {
        None
    };

    found.ok_or_else(|| {
        let why = if offset < kept.end {
            "retention or compaction has removed it, or a transaction has left a gap".to_owned()
        } else {
            format!("the next offset is {}", kept.end)
        };
        let detail = format!("there is no record at {topic}/{partition}@{offset}: {why}");
        Problem::new(ErrorCode::OffsetOutOfRange, detail).status(StatusCode::NOT_FOUND)
    })
}

/// At most one more than a filter accepts, because the link that removes one repeats the others.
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
    let parse = || text.parse().or_else(|error| format!("@{text}").parse().or(Err(error)));
    (!text.is_empty()).then(parse).transpose().map_err(|error| Problem::invalid(name, error))
}

/// The partitions in a list such as `0-3,7`. It may be empty.
pub(crate) fn partitions(viewer: &Viewer) -> Result<Vec<u32>> {
    let mut partitions = Vec::new();
    for part in viewer.text("partitions").split(',').filter(|part| !part.trim().is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = first
            .trim()
            .parse::<u32>()
            .ok()
            .zip(last.trim().parse().ok())
            .filter(|(first, last)| first <= last);

        partitions
            .extend(range.iter().flat_map(|(first, last)| *first..=*last).take(PARTITIONS_MAX + 1));
        if range.is_none() || partitions.len() > PARTITIONS_MAX {
            return Err(Problem::invalid(
                "partitions",
                format_args!("list at most {PARTITIONS_MAX}, such as 0-3,7"),
            ));
        }
    }
    Ok(partitions)
}

/// Everything in the selected partitions. The default is all of them, or else the first ones.
async fn whole(viewer: &Viewer) -> Result<Extent> {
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
    let mut extent = whole(viewer).await?;
    extent.narrow(from.unwrap_or(Start::Earliest), until.unwrap_or(End::Latest)).await?;
    Ok(extent)
}

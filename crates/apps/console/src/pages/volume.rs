//! The number of records over time, from the offsets at 30 times.

use futures::{StreamExt, TryStreamExt, stream};
use maud::html;
use quipu_client::{End, OffsetAt, Start, TimestampMs, framework};
use quipu_gateway::Result;
use quipu_insight::document;

use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{selection, shown};

const BARS: i64 = 30;
/// Each bar is a lookup in each partition.
const PARTITIONS_MAX: usize = 100;

pub(crate) async fn part(viewer: &Viewer) -> Result<Reply> {
    let extent = selection::extent(viewer).await?;
    let now = framework::wall();
    if extent.is_empty() || extent.ranges.len() > PARTITIONS_MAX {
        return Ok(Reply::Part(html! {}));
    }

    let mut first = selection::position::<Start>(viewer, "from")?.and_then(|it| it.timestamp(now));
    if first.is_none() {
        let partitions = Vec::from_iter(extent.ranges.keys().copied());
        let oldest = viewer
            .admin
            .list_offsets(&viewer.name, &partitions, OffsetAt::Timestamp(TimestampMs::new(0)))
            .await?;
        first = oldest.into_values().filter_map(|found| found?.timestamp).min();
    }
    let end = selection::position::<End>(viewer, "until")?
        .and_then(|it| it.timestamp(now))
        .unwrap_or(now)
        .get();
    let first = first.unwrap_or(now).get().min(end);

    let time = |bar: i64| {
        let width = end.saturating_sub(first) / BARS + 1;
        TimestampMs::new(first.saturating_add(width.saturating_mul(bar)))
    };
    let found =
        stream::iter(0..=BARS).map(|bar| extent.find(Start::Timestamp(time(bar)))).buffered(8);
    let sums: Vec<u64> =
        found.map_ok(|cursor| cursor.offsets.values().sum::<u64>()).try_collect().await?;
    let counts = Vec::from_iter(sums.windows(2).map(|pair| pair[1].saturating_sub(pair[0])));
    let top = counts.iter().copied().fold(1, u64::max);

    let page = Url::topic(&viewer.name).keep(&viewer.query, &["partitions", "q", "col"]);
    let at = |bar| format!("@{}", document::time(time(bar)));
    Ok(Reply::Part(html! {
        // The time menu offers the same to the keyboard.
        svg.bars
            viewBox={ "0 0 " (BARS * 10) " 40" }
            preserveAspectRatio="none"
            aria-hidden="true"
        {
            @for (bar, count) in (0..).zip(counts) {
                @let height = (count * 40).div_ceil(top);
                a
                    tabindex="-1"
                    href=(page.with("from", at(bar)).with("until", at(bar + 1)))
                    data-tip={ (shown::counted(count, "record")) " from " }
                    data-time=(document::time(time(bar)))
                {
                    rect.hover x=(bar * 10) width="10" height="40" {}
                    rect x=(bar * 10) y=(40 - height) width="9.3" height=(height) {}
                }
            }
        }
        div.axis {
            (shown::time(time(0)))
            (shown::time(time(BARS)))
        }
    }))
}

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
/// Maximum number of partitions for which the chart is drawn. Each bar costs one offset lookup in
/// each partition.
const PARTITIONS_MAX: usize = 100;
const LOOKUPS_IN_FLIGHT: usize = 8;

pub(crate) async fn part(viewer: &Viewer) -> Result<Reply> {
    let extent = selection::extent(viewer).await?;
    let now = framework::wall();
    if extent.is_empty() {
        return Ok(Reply::Part(html! {}));
    }
    if extent.ranges.len() > PARTITIONS_MAX {
        return Ok(Reply::Part(html! {
            p.muted { "There is no chart for more than " (PARTITIONS_MAX) " partitions." }
        }));
    }

    let mut start = selection::position::<Start>(viewer, "from")?.and_then(|it| it.timestamp(now));
    if start.is_none() {
        let partitions = Vec::from_iter(extent.ranges.keys().copied());
        let oldest = viewer
            .admin
            .list_offsets(&viewer.name, &partitions, OffsetAt::Timestamp(TimestampMs::new(0)))
            .await?;
        start = oldest.into_values().filter_map(|found| found?.timestamp).min();
    }
    let end_ms = selection::position::<End>(viewer, "until")?
        .and_then(|it| it.timestamp(now))
        .unwrap_or(now)
        .get();
    let start_ms = start.unwrap_or(now).get().min(end_ms);

    let time = |bar: i64| {
        let width_ms = end_ms.saturating_sub(start_ms) / BARS + 1;
        TimestampMs::new(start_ms.saturating_add(width_ms.saturating_mul(bar)))
    };
    // The difference between the sums at two times is the number of records between them.
    let offset_sums: Vec<u64> = stream::iter(0..=BARS)
        .map(|bar| extent.find(Start::Timestamp(time(bar))))
        .buffered(LOOKUPS_IN_FLIGHT)
        .map_ok(|cursor| extent.count_before(&cursor))
        .try_collect()
        .await?;
    let counts = Vec::from_iter(offset_sums.windows(2).map(|pair| pair[1].saturating_sub(pair[0])));
    let count_max = counts.iter().copied().fold(1, u64::max);

    let page = Url::topic(&viewer.name).keep(&viewer.query, &["partitions", "q", "col", "oldest"]);
    let position = |bar| format!("@{}", document::time(time(bar)));
    Ok(Reply::Part(html! {
        // The bars can be hidden from screen readers, because the menu of time ranges also selects
        // a period, and works with the keyboard.
        svg.bars
            viewBox={ "0 0 " (BARS * 10) " 40" }
            preserveAspectRatio="none"
            aria-hidden="true"
        {
            @for (bar, count) in (0..).zip(counts) {
                @let height = (count * 40).div_ceil(count_max);
                a
                    tabindex="-1"
                    href=(page.with("from", position(bar)).with("until", position(bar + 1)))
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

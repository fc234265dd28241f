//! Drops all records of a queue, up to the offsets and the time of the preview.

use futures::{StreamExt, TryStreamExt, stream};
use maud::html;
use quipu_client::Effect;
use quipu_client::queue::{Delayed, PARTITION_CALLS_MAX, PurgePreview, Queue};
use quipu_gateway::{Problem, Result};

use super::{id_field, previewed_definition};
use crate::changes::{Change, Outcome, check_typed_name, hidden, typed_name};
use crate::parts::Tone;
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn purge(viewer: &Viewer) -> Result<Reply> {
    let delayed = if viewer.has("delayed") { Delayed::Drop } else { Delayed::Keep };
    let fields = html! {
        (viewer.hidden(&["topic"]))
        p { "This drops the unsettled records of the queue. They stay in the topic." }
        label.check {
            input type="checkbox" name="delayed" checked[viewer.has("delayed")];
            "Also drop the records that are not due yet"
        }
    };
    let act = async |is_confirmed: bool| {
        let queue = previewed_definition(viewer, is_confirmed).await?;
        if is_confirmed {
            Box::pin(apply(viewer, &queue, delayed)).await
        } else {
            Box::pin(preview(viewer, &queue, delayed)).await
        }
    };
    Change::new(viewer, format!("Purge {}", viewer.name), Some(fields)).destructive().run(act).await
}

async fn preview(viewer: &Viewer, queue: &Queue, delayed: Delayed) -> Result<Outcome> {
    let previews = viewer.client().queues().preview_purge(queue, delayed).await?;
    let dropped = shown::counted(previews.iter().map(|it| it.dropped).sum::<u64>(), "record");
    let kept = previews.iter().map(|it| it.kept).sum::<u64>();
    let preview = html! {
        (Tone::Warning.notice(html! {
            "This drops up to " (dropped) ", including locked ones, and "
            @if delayed == Delayed::Keep {
                "keeps any delayed records"
                @if kept > 0 { " (at least " (shown::number(kept)) ")" }
            } @else {
                "those that are not due"
            }
            ". They all stay in " (shown::topic(&queue.topic)) "."
        }))
        @if previews.iter().any(|it| it.is_counting) {
            (Tone::Warning.notice("A leader is still counting, so these numbers may be far off."))
        }
        @for it in &previews {
            (hidden("bound", format!("{}_{}_{}", it.partition, it.end_offset, it.due_by_ms)))
        }
        (id_field(queue))
        (typed_name(viewer))
    };
    Ok(Outcome::Preview(preview, Some(format!("Drop up to {dropped}"))))
}

async fn apply(viewer: &Viewer, queue: &Queue, delayed: Delayed) -> Result<Outcome> {
    check_typed_name(viewer)?;
    let bounds: Option<Vec<_>> =
        viewer.query.values("bound").map(|text| parse_bound(&text, delayed)).collect();
    let bounds = bounds.filter(|it| !it.is_empty());
    let bounds = bounds.ok_or_else(|| Problem::invalid("bound", "preview the purge first"))?;

    let queues = viewer.client().queues();
    let calls = stream::iter(bounds).map(|bound| queues.purge_partition(queue, bound));
    if let Err(error) = calls.buffered(PARTITION_CALLS_MAX).try_collect::<Vec<()>>().await {
        // Other partitions may have been purged.
        let mut problem = Problem::from(error);
        problem.effect = Effect::Unknown;
        return Err(problem);
    }
    let url = Url::queue(&queue.topic, &queue.name);
    Ok(Outcome::done(format!("Purged the queue {}.", queue.name), Some(url)))
}

/// The form does not carry the counts, which a purge ignores.
fn parse_bound(text: &str, delayed: Delayed) -> Option<PurgePreview> {
    let mut numbers = text.splitn(3, '_');
    Some(PurgePreview {
        partition: numbers.next()?.parse().ok()?,
        end_offset: numbers.next()?.parse().ok()?,
        due_by_ms: numbers.next()?.parse().ok()?,
        delayed,
        dropped: 0,
        kept: 0,
        is_counting: false,
    })
}

//! Adds partitions to a topic, or deletes their oldest records.

use futures::StreamExt;
use maud::html;
use quipu_client::{Effect, GrownTopic, Start, TopicDescription, framework};
use quipu_gateway::{Problem, Result};
use quipu_insight::groups::positions;
use quipu_insight::loss::{Cuts, Logs};
use quipu_insight::racks::{Racks, TOPIC_ADVICE};
use quipu_insight::retention::Limits;
use quipu_insight::text;
use quipu_types::named;

use super::{
    Change, Outcome, check_same_topic, check_typed_name, hidden, input, loss, position_help,
    typed_name,
};
use crate::parts::{self, Tone};
use crate::viewer::{Reply, Viewer};
use crate::{selection, shown};

/// Number of partitions that are trimmed concurrently.
const TRIMS_IN_FLIGHT: usize = 32;

pub(crate) async fn add(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    // After an error, the form only lacks the count. The preview reports the error.
    let current =
        Box::pin(viewer.admin.describe_topic(name)).await.ok().map(|it| it.partitions.len());
    let fields = html! {
        p {
            @if let Some(count) = current {
                "The topic has " (shown::counted(count, "partition")) ". "
            }
            "With more partitions, more members of a group can read at once."
        }
        (input("Partitions in total", "total", &viewer.text("total"), "12"))
    };

    let act = async |is_confirmed: bool| {
        let total = viewer.get::<u32>("total")?;
        let total = total.ok_or_else(|| Problem::invalid("total", "enter a number, such as 12"))?;
        let grown = viewer.admin.preview_add_partitions(name, total).await?;
        if !is_confirmed {
            return Ok(Box::pin(preview_growth(viewer, &grown)).await);
        }

        check_same_topic(&viewer.text("id"), &grown.topic.topic_id)?;
        viewer.admin.add_partitions(name, total).await?;
        Ok(Outcome::done(format!("{name} now has {}.", shown::counted(total, "partition")), None))
    };
    Change::new(viewer, format!("Add partitions to {name}"), Some(fields)).run(act).await
}

async fn preview_growth(viewer: &Viewer, grown: &GrownTopic) -> Outcome {
    let GrownTopic { topic, before, .. } = grown;
    let added = topic.partitions.get(*before as usize..).unwrap_or_default();
    if added.is_empty() {
        let text = format!("The topic already has {}.", shown::counted(before, "partition"));
        return Outcome::Preview(Tone::Note.notice(text), None);
    }

    let limits = Limits::of(topic);
    let racks = Racks::fetch(&viewer.admin).await;
    let is_exposed =
        racks.is_some_and(|racks| added.iter().any(|it| racks.is_exposed(&it.replicas)));
    let preview = html! {
        p { "From " (before) " to " (topic.partitions.len()) " partitions. This cannot be undone." }
        (Tone::Warning.notice(html! {
            "Keys move to other partitions, and existing records stay. A reader that is behind "
            "may get a key's new events before its old ones."
            @if limits.is_compacted {
                p { "Compaction never removes the last value of a key from its old partition." }
            }
        }))
        @if is_exposed {
            (Tone::Warning.notice(format!(
                "The loss of one rack would leave new partitions without a quorum: {TOPIC_ADVICE}."
            )))
        }
        @if let Some(bytes) = limits.bytes {
            p { "Each new partition keeps another " (text::bytes(bytes)) "." }
        }
        (hidden("id", &topic.topic_id))
    };
    Outcome::Preview(preview, Some(format!("Add {}", shown::counted(added.len(), "partition"))))
}

pub(crate) async fn trim(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    let fields = html! {
        (input("Delete the records before", "to", &viewer.text("to"), "-7d"))
        (position_help())
        (input("Partitions", "partitions", &viewer.text("partitions"), "all, or 0-3,7"))
    };

    let act = async |is_confirmed: bool| {
        let topic = viewer.admin.describe_topic(name).await?;
        if !is_confirmed {
            return Box::pin(preview_trim(viewer, topic)).await;
        }

        check_typed_name(viewer)?;
        check_same_topic(&viewer.text("id"), &topic.topic_id)?;
        let cuts = previewed_cuts(viewer, &topic)?;
        delete_below(viewer, &cuts).await?;
        let partitions = shown::counted(cuts.len(), "partition");
        Ok(Outcome::done(format!("Deleted the records in {partitions}."), None))
    };
    let title = format!("Delete records of {name}");
    Change::new(viewer, title, Some(fields)).destructive().run(act).await
}

async fn requested_cuts(viewer: &Viewer) -> Result<Cuts> {
    let to = selection::position::<Start>(viewer, "to")?;
    let to =
        to.ok_or_else(|| Problem::invalid("to", "enter a position, or `end` for all records"))?;
    let selected = selection::partitions(viewer)?;

    // The session may not know the partitions that were just added.
    Box::pin(framework::current_topic(viewer.client(), &viewer.name)).await?;
    let mut cuts = Box::pin(positions(viewer.client(), &viewer.name, to, |_| {})).await?;
    if let Some(unknown) = selected.iter().find(|it| !cuts.contains_key(*it)) {
        let why = format!("there is no partition {unknown}: use a number below {}", cuts.len());
        return Err(Problem::invalid("partitions", why));
    }
    cuts.retain(|index, cut| *cut > 0 && (selected.is_empty() || selected.contains(index)));
    Ok(cuts)
}

async fn preview_trim(viewer: &Viewer, topic: TopicDescription) -> Result<Outcome> {
    let cuts = requested_cuts(viewer).await?;
    let logs = Box::pin(Logs::of(viewer.client(), topic.clone())).await?;
    let lost = logs.loss(&cuts).await;
    if lost.records == 0 {
        return Ok(Outcome::Preview(Tone::Note.notice("No record is before this position."), None));
    }

    let carried = serde_json::to_string(&cuts).expect("numbers are JSON");
    let preview = html! {
        (loss::notice(viewer, "This permanently deletes", &lost).await)
        @if !lost.unsettled.is_empty() {
            (Tone::Warning.notice(parts::sentence(
                "a partition stays unchanged if a queue has not settled these records: \
                 purge the queue first, or use `quipu topic trim --force`.",
            )))
        }
        @if topic.is_store() {
            (Tone::Warning.notice("A stream that loses its first events cannot be replayed in full."))
        } @else if Limits::of(&topic).is_compacted {
            (Tone::Warning.notice("A key without a later record loses its current value."))
        }
        (hidden("id", &topic.topic_id))
        (hidden("cuts", carried))
        (typed_name(viewer))
    };
    Ok(Outcome::Preview(
        preview,
        Some(format!("Delete {}", shown::counted(lost.records, "record"))),
    ))
}

fn previewed_cuts(viewer: &Viewer, topic: &TopicDescription) -> Result<Cuts> {
    let cuts = serde_json::from_str::<Cuts>(&viewer.text("cuts")).ok();
    cuts.filter(|cuts| cuts.keys().all(|index| (*index as usize) < topic.partitions.len()))
        .ok_or_else(|| Problem::invalid("cuts", "they are not from a preview: start again"))
}

/// Tries every partition. An error says which of them have failed.
async fn delete_below(viewer: &Viewer, cuts: &Cuts) -> Result<()> {
    let trims = cuts.iter().map(|(&index, &cut)| async move {
        let result = viewer.admin.delete_records(&viewer.name, index, Some(cut)).await;
        result.err().map(|error| (index, Problem::from(error)))
    });
    let results: Vec<_> = futures::stream::iter(trims).buffered(TRIMS_IN_FLIGHT).collect().await;
    let (failed, problems): (Vec<u32>, Vec<Problem>) = results.into_iter().flatten().unzip();

    let worst = problems.into_iter().max_by_key(|it| it.effect == Effect::Unknown);
    let Some(mut problem) = worst else { return Ok(()) };
    problem.detail = format!(
        "the records were deleted in {} of {}, and {} failed: {}",
        cuts.len() - failed.len(),
        shown::counted(cuts.len(), "partition"),
        named("partition", &failed),
        problem.detail
    );
    Err(problem)
}

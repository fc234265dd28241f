//! Moves the positions of a group, or deletes it.

use std::collections::BTreeSet;

use maud::html;
use quipu_client::{ErrorCode, GroupDescription, framework};
use quipu_gateway::{Problem, Result};
use quipu_insight::groups::{describe_with_all_partitions, positions};

use super::{Change, Outcome, check_same_topic, check_typed_name, hidden, input, typed_name};
use crate::parts::{self, Tone, row};
use crate::selection::{self, Position};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn reset(viewer: &Viewer) -> Result<Reply> {
    let group = describe_with_all_partitions(&viewer.admin, &viewer.name).await?;
    let chosen_topic = viewer.text("topic");
    let mut topics = BTreeSet::from_iter(
        group.partitions.iter().map(|it| it.topic.as_str()).filter(|it| !it.is_empty()),
    );

    let fields = html! {
        (input("Continue from", "to", &viewer.text("to"), "start"))
        (super::position_help())
        div.columns {
            label {
                "Topic"
                select name="topic" {
                    option value="" { "All topics of the group" }
                    @for topic in &topics {
                        option selected[*topic == chosen_topic] { (topic) }
                    }
                }
            }
            (input("Partitions", "partitions", &viewer.text("partitions"), "all, or such as 0-3,7"))
        }
    };

    topics.retain(|topic| chosen_topic.is_empty() || *topic == chosen_topic);
    let act = async |is_confirmed: bool| {
        if !is_confirmed {
            return preview(viewer, &group, &topics).await;
        }

        let moves: Vec<Position> = viewer.query.all("move")?;
        if moves.is_empty() {
            return Err(Problem::invalid("move", "no position would change"));
        }
        let moved_topics = moves.iter().map(|position| position.topic.as_str()).collect();
        check_same_topic(&viewer.text("id"), topic_ids(viewer, moved_topics).await?)?;

        let done = format!("Moved {} of {}.", shown::counted(moves.len(), "position"), viewer.name);
        let offsets = moves.into_iter().map(|it| (it.topic, it.partition, it.offset));
        if viewer.has("fence") {
            viewer.admin.fence_and_reset_offsets(&viewer.name, offsets).await?;
        } else {
            viewer.admin.reset_offsets(&viewer.name, offsets).await?;
        }
        Ok(Outcome::done(done, Some(Url::group(&viewer.name))))
    };
    Change::new(viewer, format!("Reset {}", viewer.name), Some(fields)).run(act).await
}

/// The current ids of topics, as one text.
async fn topic_ids(viewer: &Viewer, topics: BTreeSet<&str>) -> Result<String> {
    let mut ids = String::new();
    for topic in topics {
        ids += &framework::current_topic(viewer.client(), topic).await?.id.to_string();
    }
    Ok(ids)
}

/// The position of a partition before and after a reset.
struct Move<'t> {
    topic: &'t str,
    partition: u32,
    before: u64,
    after: u64,
}

async fn preview(
    viewer: &Viewer,
    group: &GroupDescription,
    topics: &BTreeSet<&str>,
) -> Result<Outcome> {
    let to = selection::position(viewer, "to")?.unwrap_or_default();
    let partitions = selection::partitions(viewer)?;

    let mut moves = Vec::new();
    let mut repeated_count = 0;
    let mut skipped_count = 0;
    for topic in topics {
        // Refresh the client's cached metadata, which may lack recently added partitions.
        framework::current_topic(viewer.client(), topic).await?;
        let targets = positions(viewer.client(), topic, to, |_| {}).await?;
        let logs = Box::pin(viewer.client().admin().log_starts_and_gaps(topic, &[])).await?;

        for current in group.partitions.iter().filter(|it| it.topic == *topic) {
            let partition = current.partition;
            if !partitions.is_empty() && !partitions.contains(&partition) {
                continue;
            }
            let Some(&after) = targets.get(&partition) else { continue };
            let Some((_, gaps)) = logs.get(&partition) else { continue };

            let before = current.committed.max(current.log_start).unwrap_or(0);
            repeated_count += gaps.count(after..before);
            skipped_count += gaps.count(before..after);
            moves.push(Move { topic, partition, before, after });
        }
    }

    let button = match (repeated_count, skipped_count) {
        (0, 0) => {
            return Ok(Outcome::Preview(Tone::Note.notice("No position would change."), None));
        }
        (_, 0) => format!("Read {} again", shown::counted(repeated_count, "record")),
        (0, _) => format!("Skip {}", shown::counted(skipped_count, "record")),
        _ => format!(
            "Skip {}, and read {} again",
            shown::counted(skipped_count, "record"),
            shown::number(repeated_count)
        ),
    };

    let rows = moves.iter().map(|Move { topic, partition, before, after }| {
        row![format!("{topic}/{partition}"), shown::number(before), shown::number(after)]
    });
    let preview = html! {
        div.scroll tabindex="0" {
            (parts::table("Positions", &["Partition|mono", "Now|num m", "Afterwards|num m"], rows))
        }
        @for Move { topic, partition, after, .. } in &moves {
            (hidden("move", format!("{topic}/{partition}@{after}")))
        }
        (hidden("id", topic_ids(viewer, moves.iter().map(|it| it.topic).collect()).await?))
        @if group.summary.members > 0 {
            (hidden("fence", 1))
            (Tone::Warning.notice(format!(
                "This interrupts {}, which will rejoin at the new positions.",
                shown::counted(group.summary.members, "member")
            )))
        }
    };
    Ok(Outcome::Preview(preview, Some(button)))
}

pub(crate) async fn delete(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    let act = async |is_confirmed: bool| {
        if is_confirmed {
            check_typed_name(viewer)?;
            viewer.admin.delete_group(name).await?;
            return Ok(Outcome::done(
                format!("Deleted the group {name}."),
                Some(Url::new("/groups")),
            ));
        }

        let group = viewer.admin.describe_group(name).await?.summary;
        if group.members > 0 {
            let members = shown::counted(group.members, "member");
            let why = format!("the group has {members}: stop its service first");
            return Err(Problem::new(ErrorCode::GroupNotEmpty, why));
        }

        let warning = format!(
            "This deletes {}. A service that uses this group again starts as a new one.",
            shown::counted(group.positions, "position")
        );
        let preview = html! {
            (Tone::Warning.notice(warning))
            (typed_name(viewer))
        };
        Ok(Outcome::Preview(preview, Some(format!("Delete {name}"))))
    };
    Change::new(viewer, "Delete a group", None).destructive().run(act).await
}

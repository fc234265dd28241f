//! Moves the positions of a group, or deletes it.

use std::collections::BTreeSet;

use maud::html;
use quipu_client::{ErrorCode, GroupDescription, framework};
use quipu_gateway::{Problem, Result};
use quipu_insight::groups::{in_full, positions};

use super::{Change, Outcome, check_same_topic, check_typed_name, hidden, input, typed_name};
use crate::parts::{self, Tone, row};
use crate::selection::{self, Position};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn reset(viewer: &Viewer) -> Result<Reply> {
    let group = in_full(&viewer.admin, &viewer.name).await?;
    let chosen = viewer.text("topic");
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
                        option selected[*topic == chosen] { (topic) }
                    }
                }
            }
            (input("Partitions", "partitions", &viewer.text("partitions"), "all, or such as 0-3,7"))
        }
    };

    topics.retain(|topic| chosen.is_empty() || *topic == chosen);
    let act = async |is_confirmed: bool| {
        if !is_confirmed {
            return preview(viewer, &group, &topics).await;
        }

        let moves: Vec<Position> = viewer.query.all("move")?;
        if moves.is_empty() {
            return Err(Problem::invalid("move", "no position would change"));
        }
        check_same_topic(
            &viewer.text("id"),
            ids(viewer, moves.iter().map(|it| it.topic.as_str()).collect()).await?,
        )?;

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
async fn ids(viewer: &Viewer, topics: BTreeSet<&str>) -> Result<String> {
    let mut ids = String::new();
    for topic in topics {
        ids += &framework::current_topic(viewer.client(), topic).await?.id.to_string();
    }
    Ok(ids)
}

async fn preview(
    viewer: &Viewer,
    group: &GroupDescription,
    topics: &BTreeSet<&str>,
) -> Result<Outcome> {
    let to = selection::position(viewer, "to")?.unwrap_or_default();
    let partitions = selection::partitions(viewer)?;

    let mut moves = Vec::new();
    let mut again = 0;
    let mut skipped = 0;
    for topic in topics {
        framework::current_topic(viewer.client(), topic).await?;
        let after = positions(viewer.client(), topic, to, |_| {}).await?;
        for it in group.partitions.iter().filter(|it| {
            it.topic == *topic && (partitions.is_empty() || partitions.contains(&it.partition))
        }) {
            let before = it.committed.max(it.log_start).unwrap_or(0);
            let Some(&after) = after.get(&it.partition) else { continue };
            again += before.saturating_sub(after);
            skipped += after.saturating_sub(before);
            moves.push((*topic, it.partition, before, after));
        }
    }

    let button = match (again, skipped) {
        (0, 0) => {
            return Ok(Outcome::Preview(Tone::Note.notice("No position would change."), None));
        }
        (_, 0) => format!("Read {} again", shown::counted(again, "record")),
        (0, _) => format!("Skip {}", shown::counted(skipped, "record")),
        _ => format!(
            "Skip {}, and read {} again",
            shown::counted(skipped, "record"),
            shown::number(again)
        ),
    };

    let rows = moves.iter().map(|(topic, partition, before, after)| {
        row![format!("{topic}/{partition}"), shown::number(before), shown::number(after)]
    });
    let preview = html! {
        div.scroll tabindex="0" {
            (parts::table("Positions", &["Partition|mono", "Now|num m", "Afterwards|num m"], rows))
        }
        @for (topic, partition, _, after) in &moves {
            (hidden("move", format!("{topic}/{partition}@{after}")))
        }
        (hidden("id", ids(viewer, moves.iter().map(|it| it.0).collect()).await?))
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

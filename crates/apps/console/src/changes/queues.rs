//! Resets a queue, or deletes it. Its other changes are in the submodules.

pub(crate) mod purge;
pub(crate) mod records;
pub(crate) mod settings;

use std::collections::BTreeMap;

use axum::http::StatusCode;
use maud::{Html, html};
use quipu_client::queue::Queue;
use quipu_gateway::{Problem, Result};
use quipu_insight::flows::queue_warning;
use quipu_insight::queues::{NOTHING_TO_REPLAY, RESET_EFFECT, Status, preview_reset};

use super::{Change, Outcome, check_typed_name, hidden, input, typed_name};
use crate::pages::queues::requested_queue;
use crate::parts::{self, Tone, row};
use crate::selection::{self, Position};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{shown, unsettled};

/// A confirmed change fails if the queue was created again since its preview.
async fn previewed_queue(viewer: &Viewer, is_confirmed: bool) -> Result<Status> {
    let queue = requested_queue(viewer).await?;
    if is_confirmed {
        check_same_queue(viewer, &queue.queue_id)?;
    }
    Ok(queue)
}

/// As [`previewed_queue`], without the figures.
async fn previewed_definition(viewer: &Viewer, is_confirmed: bool) -> Result<Queue> {
    let queue = unsettled::queue(viewer).await?;
    if is_confirmed {
        check_same_queue(viewer, &queue.queue_id.to_string())?;
    }
    Ok(queue)
}

/// The field that [`previewed_definition`] checks.
fn id_field(queue: &Queue) -> Html {
    hidden("id", queue.queue_id)
}

fn check_same_queue(viewer: &Viewer, id: &str) -> Result<()> {
    if viewer.text("id") != id {
        let why = "the queue was recreated since the preview, so nothing was changed: start again";
        return Err(Problem::invalid("id", why).status(StatusCode::CONFLICT));
    }
    Ok(())
}

pub(crate) async fn reset(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    let fields = html! {
        (viewer.hidden(&["topic"]))
        (input("Replay from", "to", &viewer.text("to"), "start"))
        (super::position_help())
    };

    let act = async |is_confirmed: bool| {
        let queue = previewed_queue(viewer, is_confirmed).await?;
        let topic = &queue.topic;
        let definition = viewer.client().queues().get(topic, name).await?;
        if is_confirmed {
            let moves: Vec<Position> = viewer.query.all("move")?;
            if moves.is_empty() {
                return Err(Problem::invalid("move", "preview the reset first"));
            }
            let starts: BTreeMap<_, _> = moves.iter().map(|it| (it.partition, it.offset)).collect();
            viewer.client().queues().reset_to(&definition, &starts).await?;
            return Ok(Outcome::done(
                format!("Reset the queue {name}."),
                Some(Url::queue(topic, name)),
            ));
        }

        let to = selection::position(viewer, "to")?.unwrap_or_default();
        let moves = preview_reset(viewer.client(), &definition, to, |_| {}).await?;
        let count: u64 = moves.iter().map(|it| it.replayed).sum();
        if count == 0 {
            let notice = Tone::Warning.notice(format!("Note that {NOTHING_TO_REPLAY}."));
            return Ok(Outcome::Preview(notice, None));
        }
        let button = format!("Replay up to {}", shown::counted(count, "record"));

        let rows = moves.iter().map(|change| {
            row![
                format!("{topic}/{}", change.partition),
                shown::number(change.start),
                shown::number(change.replayed)
            ]
        });
        let columns = ["Partition|mono", "Start|num s", "Replayed|num m"];
        let preview = html! {
            div.scroll tabindex="0" { (parts::table("Starts", &columns, rows)) }
            @for change in &moves {
                (hidden("move", format!("{topic}/{}@{}", change.partition, change.start)))
            }
            (hidden("id", &queue.queue_id))
            (Tone::Warning.notice(format!("This {RESET_EFFECT}.")))
        };
        Ok(Outcome::Preview(preview, Some(button)))
    };
    Change::new(viewer, format!("Reset {name}"), Some(fields)).run(act).await
}

pub(crate) async fn delete(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    let act = async |is_confirmed: bool| {
        let queue = previewed_queue(viewer, is_confirmed).await?;
        if is_confirmed {
            check_typed_name(viewer)?;
            viewer.client().queues().delete(&queue.topic, name).await?;
            return Ok(Outcome::done(
                format!("Deleted the queue {name}."),
                Some(Url::new("/queues")),
            ));
        }

        let preview = html! {
            (Tone::Warning.notice(html! {
                "This deletes a queue with " (queue.unsettled())
                ", and stops its receivers. The records stay in " (shown::topic(&queue.topic)) "."
            }))
            @if let Some(text) = queue_warning(&queue.topic, name) {
                (Tone::Warning.notice(format!("Note that {text}.")))
            }
            (hidden("topic", &queue.topic))
            (hidden("id", &queue.queue_id))
            (typed_name(viewer))
        };
        Ok(Outcome::Preview(preview, Some(format!("Delete {name}"))))
    };
    Change::new(viewer, "Delete a queue", None).destructive().run(act).await
}

//! Creates a queue, or changes its settings.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use maud::html;
use quipu_client::Start;
use quipu_client::queue::NewQueue;
use quipu_gateway::{Problem, Result};
use quipu_insight::queues::shown_settings;

use super::{id_field, previewed_definition};
use crate::changes::{Change, Outcome, hidden, input, position_help};
use crate::parts::{self, row};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{selection, shown, unsettled};

/// The settings that can change, and what they mean.
const SETTINGS: [(&str, &str); 5] = [
    ("lock", "how long a received record is hidden from other receivers"),
    ("max-deliveries", "deliveries until a record becomes a dead letter, or unlimited"),
    ("first-pause", "the pause after a first failure, which doubles with each further one"),
    ("longest-pause", "the limit of that pause"),
    ("dead-letters", "the topic for dead letters"),
];

/// The values of those fields that are filled in.
fn given(viewer: &Viewer, keys: impl IntoIterator<Item: AsRef<str>>) -> BTreeMap<String, String> {
    let entry = |key: &str| (key.to_owned(), viewer.text(key).trim().to_owned());
    keys.into_iter().map(|key| entry(key.as_ref())).filter(|(_, value)| !value.is_empty()).collect()
}

pub(crate) async fn set(viewer: &Viewer) -> Result<Reply> {
    let queue = unsettled::queue(viewer).await?;
    let current = |key: &str| queue.settings.get(key).cloned().unwrap_or_default();
    let fields = html! {
        (viewer.hidden(&["topic"]))
        @for (key, meaning) in SETTINGS {
            (input(&format!("{key}: {meaning}"), key, &viewer.text(key), &current(key)))
        }
        p.muted { "An empty field keeps the value that it shows." }
    };

    let act = async |is_confirmed: bool| {
        let queues = viewer.client().queues().validate_only(!is_confirmed);
        if is_confirmed {
            previewed_definition(viewer, true).await?;
            let settings = given(viewer, viewer.query.values("changed").take(SETTINGS.len()));
            let text = format!("Changed {}.", shown::counted(settings.len(), "setting"));
            queues.alter(&queue.topic, &queue.name, settings).await?;
            return Ok(Outcome::done(text, Some(Url::queue(&queue.topic, &queue.name))));
        }

        let mut changed = given(viewer, SETTINGS.map(|(key, _)| key));
        changed.retain(|key, value| *value != current(key));
        if changed.is_empty() {
            return Ok(Outcome::Preview(html! { p { "No setting would change." } }, None));
        }
        queues.alter(&queue.topic, &queue.name, changed.clone()).await?;

        let rows = changed.iter().map(|(key, value)| row![key, current(key), value]);
        let preview = html! {
            (parts::table("Changes", &["Setting|mono", "Now|mono", "Afterwards|mono"], rows))
            @for key in changed.keys() { (hidden("changed", key)) }
            (id_field(&queue))
        };
        let button = format!("Change {}", shown::counted(changed.len(), "setting"));
        Ok(Outcome::Preview(preview, Some(button)))
    };
    Change::new(viewer, format!("Change {}", viewer.name), Some(fields)).run(act).await
}

pub(crate) async fn create(viewer: &Viewer) -> Result<Reply> {
    let topic = &viewer.name;
    let fields = html! {
        (input("Name", "name", &viewer.text("name"), "reviews"))
        (input("Deliver from", "from", &viewer.text("from"), "start"))
        (position_help())
        (input("Event types, separated by commas", "types", &viewer.text("types"), "all"))
        label.check {
            input type="checkbox" name="order" value="key" checked[viewer.has("order")];
            "A record waits for the earlier records of its key"
        }
        p.muted { "The types and the order cannot be changed later." }
    };

    let act = async |is_confirmed: bool| {
        let name = viewer.text("name").trim().to_owned();
        let start = selection::position::<Start>(viewer, "from")?;
        let new = NewQueue {
            settings: given(viewer, ["types", "order"]),
            start: start.unwrap_or(Start::Earliest),
            may_recreate: start.is_some(),
            ..NewQueue::new(topic, &name)
        };
        let queues = viewer.client().queues().validate_only(!is_confirmed);
        let declared = Box::pin(queues.declare(new)).await?;
        if !declared.is_new {
            let why = "the topic already has this queue, which keeps its position and settings";
            return Err(Problem::invalid("name", why).status(StatusCode::CONFLICT));
        }
        if is_confirmed {
            let url = Url::queue(topic, &name);
            return Ok(Outcome::done(format!("Created the queue {name}."), Some(url)));
        }

        let preview = html! {
            dl {
                dt { "from" }
                dd.mono { @if start.is_some() { (viewer.text("from")) } @else { "start" } }
                @for [key, value] in shown_settings(&declared.queue.settings) {
                    dt { (key) }
                    dd.mono { (value) }
                }
            }
        };
        Ok(Outcome::Preview(preview, Some(format!("Create {name}"))))
    };
    Change::new(viewer, format!("Create a queue of {topic}"), Some(fields)).run(act).await
}

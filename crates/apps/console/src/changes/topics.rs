//! Creates or deletes a topic.

use std::num::NonZeroU32;

use maud::{Html, html};
use quipu_client::NewTopic;
use quipu_client::stream::Filter;
use quipu_gateway::Result;
use quipu_insight::flows::topic_warning;
use quipu_insight::racks::{Racks, TOPIC_ADVICE};
use quipu_insight::summary::Summary;

use super::{
    Change, Outcome, area, check_same_topic, check_typed_name, hidden, input, pairs, typed_name,
};
use crate::parts::Tone;
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn create(viewer: &Viewer) -> Result<Reply> {
    let name = viewer.text("name").trim().to_owned();
    let fields = html! {
        (input("Name", "name", &name, "fees"))
        div.columns {
            (input("Partitions", "partitions", &viewer.text("partitions"), "default"))
            (input("Replicas", "replication", &viewer.text("replication"), "default"))
        }
        (area(
            "Settings, one per line",
            "settings",
            &viewer.text("settings"),
            "retention-time=30d\ncleanup-policy=compact",
            3,
        ))
    };

    let act = async |is_confirmed: bool| {
        // A count of 0 selects the default.
        let partitions = viewer.get::<NonZeroU32>("partitions")?.map_or(0, NonZeroU32::get);
        let replication = viewer.get::<NonZeroU32>("replication")?.map_or(0, NonZeroU32::get);
        let config = pairs(viewer, "settings")?.into_iter().collect();

        let topic = viewer
            .admin
            .create_topic(NewTopic {
                partitions,
                replication,
                config,
                validate_only: !is_confirmed,
                ..NewTopic::new(&name)
            })
            .await?;
        if is_confirmed {
            return Ok(Outcome::done(
                format!("Created the topic {name}."),
                Some(Url::topic(&name)),
            ));
        }

        let racks = Racks::fetch(&viewer.admin).await;
        let is_exposed = racks.is_some_and(|racks| racks.exposes_topic(&topic));

        let settings = topic.config.iter().filter(|entry| {
            !entry.is_default || ["retention-time", "min-insync"].contains(&entry.key.as_str())
        });
        let preview = html! {
            dl {
                dt { "Partitions" }
                dd { (topic.partitions.len()) }
                dt { "Replicas" }
                dd { (topic.replication) }
                @for entry in settings {
                    dt { (entry.key) }
                    dd {
                        (entry.value)
                        @if let Some(pattern) = &entry.policy {
                            span.muted { " from the policy " (pattern) }
                        }
                    }
                }
            }
            @if is_exposed {
                (Tone::Warning.notice(format!(
                    "The loss of one rack would leave this topic without a quorum: {TOPIC_ADVICE}."
                )))
            }
            @if topic.awaits_approval() {
                (Tone::Note.notice(
                    "The topic will accept events once it is approved with a change ticket.",
                ))
            }
        };
        Ok(Outcome::Preview(preview, Some(format!("Create {name}"))))
    };
    Change::new(viewer, "Create a topic", Some(fields)).run(act).await
}

/// Warns of the open streams of a store, such as the unfinished instances of a flow.
async fn open_streams(viewer: &Viewer) -> Html {
    let streams = viewer.client().streams();
    match streams.count(&viewer.name, &Filter::open()).await.map(|it| it.total()) {
        Ok(0) => html! {},
        Ok(count) => html! { p { "The store has " (shown::counted(count, "open stream")) "." } },
        Err(error) => html! { p { "Its open streams could not be counted: " (error) } },
    }
}

pub(crate) async fn delete(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    let act = async |is_confirmed: bool| {
        let topic = viewer.admin.describe_topic(name).await?;
        let is_store = topic.is_store();
        let id = topic.topic_id;
        if is_confirmed {
            check_typed_name(viewer)?;
            check_same_topic(&viewer.text("id"), id)?;
            viewer.admin.delete_topic(name).await?;
            return Ok(Outcome::done(
                format!("Deleted the topic {name}."),
                Some(Url::new("/topics")),
            ));
        }

        let summary = Summary::named(viewer.client(), std::slice::from_ref(name), &[]).await?;
        let queues = quipu_insight::queues::declared(&viewer.client().queues(), Some(name)).await?;
        let records = match summary.topics.get(name) {
            Some(figures) if figures.is_complete => shown::counted(figures.records, "record"),
            _ => "all records".to_owned(),
        };

        let preview = html! {
            (Tone::Warning.notice(html! {
                "This deletes " (records) " and cannot be undone."
                @if is_store { (Box::pin(open_streams(viewer)).await) }
                @if !viewer.session.may("inspect").await {
                    p { "Groups that you may not see may read it." }
                }
                @if !summary.groups.is_empty() {
                    p {
                        "The topic is read by "
                        (shown::list(summary.groups.keys().map(|it| shown::group(it)))) "."
                    }
                }
                @if !queues.is_empty() {
                    p {
                        "Its queues are deleted too: "
                        (shown::list(queues.iter().map(|it| shown::queue(name, &it.name)))) "."
                    }
                }
            }))
            @if let Some(text) = topic_warning(name) {
                (Tone::Warning.notice(format!("Note that {text}.")))
            }
            (hidden("id", id))
            (typed_name(viewer))
        };
        Ok(Outcome::Preview(preview, Some(format!("Delete {name}"))))
    };
    Change::new(viewer, "Delete a topic", None).destructive().run(act).await
}

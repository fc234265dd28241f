//! Changes one setting of a topic.

use maud::{Html, html};
use quipu_client::{TopicChange, TopicDescription};
use quipu_gateway::Result;
use quipu_insight::flows::topic_warning;
use quipu_insight::loss::{Logs, Rule};
use quipu_insight::retention::{setting, warnings_of_change};
use quipu_insight::text;
use quipu_types::topic_settings::KeyDoc;

use super::{Change, Outcome, choice, hidden, input, loss};
use crate::actions::{Action, Kind};
use crate::parts::{self, Tone};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn alter(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    let key = viewer.text("key");
    let value = viewer.text("value").trim().to_owned();

    let act = async |is_confirmed: bool| {
        let base = TopicChange { validate_only: !is_confirmed, ..TopicChange::new(name) };
        let change = if value.is_empty() { base.reset(&key) } else { base.set(&key, &value) };
        let after = viewer.admin.alter_topic(change.clone()).await?;
        if is_confirmed {
            let new_value = setting(&after, &key).unwrap_or_default();
            return Ok(Outcome::done(format!("{key} is now {new_value}."), None));
        }

        let preview = Box::pin(preview(viewer, &key, change, &after)).await?;
        Ok(Outcome::Preview(preview, Some(format!("Change {key}"))))
    };
    let title = format!("Change a setting of {name}");
    Change::new(viewer, title, Some(fields(viewer, &key, &value))).run(act).await
}

fn fields(viewer: &Viewer, key: &str, value: &str) -> Html {
    // The node rejects an unknown key, and suggests the right one.
    let doc = KeyDoc::of(key);
    html! {
        (hidden("key", key))
        @if let Some(choices) = doc.and_then(KeyDoc::choices) {
            (choice(viewer, key, "value", "the policy or the default", &choices))
        } @else {
            (input(key, "value", value, "default"))
            p.muted {
                @if let Some(doc) = doc { (parts::sentence(&format!("{}.", doc.values))) }
                "Leave it empty to use the policy or the default."
            }
        }
        @if let Some(doc) = doc {
            p { (parts::sentence(doc.doc)) }
        }
    }
}

async fn preview(
    viewer: &Viewer,
    key: &str,
    change: TopicChange,
    after: &TopicDescription,
) -> Result<Html> {
    let before = viewer.admin.describe_topic(&viewer.name).await?;
    let new_value = setting(after, key).unwrap_or_default();
    let mut warnings = Box::pin(warnings_of_change(&viewer.admin, &change)).await?;
    if key == "min-acks" && new_value != "quorum" {
        let text =
            "a producer that requests less than `quorum` can lose events when a leader fails";
        warnings.push(text.to_owned());
    }

    let mut losses = html! {};
    if viewer.admin.deletes_sooner(change).await? {
        warnings.extend(topic_warning(&viewer.name));
        // A failure must not prevent the change, which may be needed to free a full disk.
        losses =
            Box::pin(count_losses(viewer, key, &before, after)).await.unwrap_or_else(|problem| {
                Tone::Warning.notice(html! {
                    "Records will be deleted sooner, and permanently. They could not be counted."
                    (parts::sentence(&problem.detail))
                })
            });
    }

    Ok(html! {
        dl {
            dt { "Now" }
            dd.mono { (setting(&before, key).unwrap_or_default()) }
            dt { "Afterwards" }
            dd.mono { (new_value) }
        }
        (losses)
        @for text in warnings {
            (Tone::Warning.notice(parts::sentence(&format!("Note that {text}."))))
        }
    })
}

async fn count_losses(
    viewer: &Viewer,
    key: &str,
    before: &TopicDescription,
    after: &TopicDescription,
) -> Result<Html> {
    let rules = Rule::of_setting(after, key);
    if rules.is_empty() {
        return Ok(Tone::Note.notice("With the topic's other settings, this deletes nothing."));
    }

    let logs = Box::pin(Logs::of(viewer.client(), before.clone())).await?;
    let mut notices = Vec::new();
    for rule in rules {
        let cuts = Box::pin(logs.cuts(rule)).await?;
        notices.push(loss::notice(viewer, &lead(rule), &logs.loss(&cuts).await).await);
    }
    Ok(html! {
        @for notice in notices { (notice) }
        @if key == "timestamp-ahead-max" {
            (Tone::Warning.notice(
                "Records that only a timestamp in the future has kept are deleted too. \
                 They are not in this count.",
            ))
        }
        p.muted { "More records follow as they reach the limit, and none can be brought back." }
        (space_notice(viewer, after).await)
    })
}

/// When the disk space comes back, and how to get it sooner.
async fn space_notice(viewer: &Viewer, topic: &TopicDescription) -> Html {
    let name = &topic.name;
    let may_trim = viewer.require(&format!("delete:{name}")).await.is_ok()
        && Box::pin(Kind::of_topic(viewer, name)).await.allows(Action::Trim);
    Tone::Note.notice(html! {
        strong { "This may free no disk space at first" }
        p.muted {
            "Nodes clean up a whole segment, once it is sealed and all its records are past the "
            "limit. A segment is sealed when it is full, or at the latest after "
            (setting(topic, "segment-time").unwrap_or("its segment-time")) "."
            @if may_trim {
                " To free the space of old records sooner, use "
                a href=(Url::topic(name).join("trim")) { "Delete records" }
                "."
            }
        }
    })
}

fn lead(rule: Rule) -> String {
    match rule {
        Rule::Age(ms) => format!("{}: deletes", shown::period(ms)),
        Rule::Size(bytes) => format!("{} per partition: deletes about", text::bytes(bytes)),
        Rule::Superseded(_) => "Deletes each record whose key has a newer one, among".to_owned(),
        Rule::Tombstones(ms) => format!("{}: deletes the tombstones among", shown::period(ms)),
    }
}

//! What a search has not covered, so that its result does not read as a complete one.

use maud::{Html, html};
use quipu_client::framework;
use quipu_gateway::Result;
use quipu_insight::doctor::transactions;
use quipu_insight::extent::{PARTITIONS_MAX, hidden_offsets};
use quipu_types::named;

use crate::parts::Tone;
use crate::url::Url;
use crate::viewer::Viewer;
use crate::{selection, shown};

/// The gaps of a search through all topics. The URL carries them from step to step.
pub(super) struct Gaps {
    /// Something could not be read.
    pub(super) has_failed: bool,
    /// The viewer may not read a topic.
    pub(super) has_denied: bool,
    /// An open transaction hides records.
    pub(super) has_hidden: bool,
}

impl Gaps {
    pub(super) fn of_earlier_steps(viewer: &Viewer) -> Self {
        Self {
            has_failed: viewer.has("failed"),
            has_denied: viewer.has("denied"),
            has_hidden: viewer.has("hidden"),
        }
    }

    pub(super) fn add_to(&self, url: Url) -> Url {
        url.with_flag("failed", self.has_failed)
            .with_flag("denied", self.has_denied)
            .with_flag("hidden", self.has_hidden)
    }

    pub(super) const fn is_empty(&self) -> bool {
        !self.has_failed && !self.has_denied && !self.has_hidden
    }
}

/// Names the records of the topic in the path that [`selection::extent`] leaves out, although the
/// viewer has not deselected them. Returns `None` if there are none.
pub(crate) async fn notice(viewer: &Viewer) -> Result<Option<Html>> {
    let topic = &viewer.name;
    let selected = selection::partitions(viewer)?;
    let count = framework::topic(viewer.client(), topic).await?.partitions();
    let lacks_partitions = selected.is_empty() && count as usize > PARTITIONS_MAX;
    let hidden_count = hidden_offsets(viewer.client(), topic, &selected).await?;
    if hidden_count == 0 && !lacks_partitions {
        return Ok(None);
    }

    Ok(Some(html! {
        @if hidden_count > 0 {
            (Tone::Note.notice(html! {
                strong {
                    (shown::counted(hidden_count, "offset"))
                    @if hidden_count == 1 { " waits for " } @else { " wait for " }
                    a href="/transactions" { (open_transactions(viewer).await) }
                }
                p.muted { "Until it ends, its records and all later ones cannot be read." }
            }))
        }
        @if lacks_partitions {
            (Tone::Note.notice(html! {
                "This page covers only the first " (PARTITIONS_MAX) " of "
                (shown::counted(count, "partition")) "."
            }))
        }
    }))
}

/// A notice if an open transaction hides records of any partition of a topic, or if that is unknown.
pub(super) async fn hidden_notice(viewer: &Viewer, topic: &str) -> Html {
    match Box::pin(hidden_offsets(viewer.client(), topic, &[])).await {
        Ok(0) => html! {},
        Ok(count) => Tone::Note.notice(html! {
            "This list may lack " (shown::counted(count, "record")) " behind "
            a href="/transactions" { "an open transaction" }
            "."
        }),
        Err(_) => Tone::Note.notice("It is unknown whether an open transaction hides records."),
    }
}

/// Names the transactions in the topic, as far as the viewer may see them.
async fn open_transactions(viewer: &Viewer) -> String {
    let mut open = Box::pin(transactions::sample(&viewer.admin)).await;
    open.retain(|it| it.topics.iter().any(|entry| entry.topic == viewer.name));
    if open.is_empty() {
        return "an open transaction".to_owned();
    }
    named("transaction", open.iter().map(|it| &it.id))
}

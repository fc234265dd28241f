//! The tab History of an instance: each event, and the verified login that has caused it.

use std::collections::BTreeMap;

use maud::{Html, html};
use quipu_gateway::Result;
use quipu_workflow::Entry;

use crate::parts::{self, Tab, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Viewer};

pub(super) fn tabs(viewer: &Viewer, key: &str) -> Html {
    let tabs = [("State", "instance"), ("History", "history")].map(|(label, segment)| Tab {
        label: html! { (label) },
        url: Url::flow(&viewer.name).join(segment).with("key", key),
        is_current: viewer.path.ends_with(segment),
    });
    parts::tabs("Views", tabs)
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let flow = viewer.session.flow(&viewer.name)?;
    let instance = flow.get_even_if_undefined(&viewer.text("key")).await?;
    let key = &instance.key;
    let by_revision = BTreeMap::from_iter(instance.history.iter().map(|it| (it.revision, it)));
    let mut entries = Vec::from_iter(instance.history.iter().rev());
    let pager = parts::keep_page(viewer, &mut entries)?;

    let timeline = Url::stream(flow.store(), key);
    let rows = entries.iter().map(|entry| {
        // A worker stores the result of a request, but the author of the request has caused it.
        let cause = by_revision.get(&entry.request.unwrap_or(entry.revision)).copied();
        row![
            shown::link(&timeline.with("from", entry.revision), &entry.event.name()),
            entry.event.step().unwrap_or_default(),
            author(cause),
            shown::time(entry.time),
            entry.event.detail(),
        ]
    });

    let parent = Url::flow(flow.name()).to_string();
    let command = format!("quipu stream read {} {}", flow.store(), shown::operand(key));
    let columns = [
        "Event|lines third",
        "Step|lines mono",
        "By|lines mono",
        "Time|time mono",
        "Details|lines muted",
    ];
    let body = html! {
        (parts::header(Some((flow.name(), &parent)), key, &command, ""))
        (tabs(viewer, key))
        p.progress {
            (shown::counted(instance.history.len(), "event"))
            ", newest first, each with the verified login that has requested or stored it"
        }
        (parts::table("History", &columns, rows))
        (pager)
    };
    Reply::page(&instance.id, Refresh::Never, body)
}

fn author(entry: Option<&Entry>) -> &str {
    entry.and_then(|it| it.author.as_deref()).unwrap_or("(not recorded)")
}

//! Who started an instance, sent it a signal or repaired it, and with which result.

use std::collections::BTreeMap;

use maud::{Html, html};
use quipu_workflow::{Entry, FlowEvent, Instance};

use super::TEXT_CHARS;
use crate::parts::{self, ROWS, Tone, row};
use crate::shown;
use crate::url::Url;

pub(super) fn section(store: &str, instance: &Instance) -> Html {
    let answers: BTreeMap<u64, &Entry> =
        instance.history.iter().filter_map(|it| Some((it.request?, it))).collect();

    let mut requests = Vec::new();
    for entry in instance.history.iter().rev() {
        if let FlowEvent::Request { subject } = &entry.event {
            requests.push((entry, subject.as_str(), answers.get(&entry.revision).copied()));
        } else if entry.revision == 1 {
            // A starter that has the rights of a worker stores no request.
            requests.push((entry, "start", Some(entry)));
        }
    }

    let timeline = Url::stream(store, &instance.key);
    let rows = requests.iter().take(ROWS).map(|&(request, subject, answer)| {
        let link = shown::link(&timeline.with("from", request.revision), subject);
        let author = request.author.as_deref().unwrap_or_default();
        row![link, author, result(instance, answer), shown::time(request.time)]
    });
    html! {
        h2 {
            "Requests"
            @if requests.len() > ROWS {
                span.muted { "the newest " (ROWS) " of " (shown::number(requests.len())) }
            }
        }
        (parts::table("Requests", &["Request", "By", "Result|whole", "Time|time mono"], rows))
    }
}

fn result(instance: &Instance, answer: Option<&Entry>) -> Html {
    match answer.map(|it| &it.event) {
        Some(FlowEvent::RequestRejected { error, .. }) => html! {
            (Tone::Warning.status("rejected")) " " (shown::cut(error, TEXT_CHARS))
        },
        Some(_) => Tone::Good.status("accepted"),
        None if instance.state.is_finished() => Tone::Note.status("not handled"),
        None => Tone::Note.status("waits for a worker"),
    }
}

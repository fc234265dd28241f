//! Since when: the charts of a page with their choice of range, and the start of a trouble.

use std::str::FromStr;

use maud::{Html, html};
use quipu_client::summary::ChartRequest;
use quipu_gateway::Result;
use quipu_insight::history::Since;
use quipu_insight::summary::Summary;
use quipu_types::named;

use crate::chart::{Line, chart};
use crate::parts::{self, Tab};
use crate::shown;
use crate::viewer::Viewer;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Range {
    /// The value of the parameter `range`.
    name: &'static str,
    label: &'static str,
    minutes: u32,
}

const RANGES: [Range; 4] = [
    Range { name: "15m", label: "15 min", minutes: 15 },
    Range { name: "1h", label: "1 hour", minutes: 60 },
    Range { name: "6h", label: "6 hours", minutes: 360 },
    Range { name: "24h", label: "24 hours", minutes: 1_440 },
];

impl FromStr for Range {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        RANGES.into_iter().find(|it| it.name == text).ok_or("use 15m, 1h, 6h or 24h")
    }
}

/// What the charts show, with the current figure that the page has.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Traffic,
    Topic { name: &'a str },
    Group { name: &'a str, lag: Option<f64> },
    Queue { topic: &'a str, name: &'a str, unsettled: Option<f64> },
}

/// The charts of a subject, in the range that the viewer has chosen.
pub(crate) async fn section(viewer: &Viewer, subject: Subject<'_>) -> Result<Html> {
    let range = viewer.get::<Range>("range")?.unwrap_or(RANGES[0]);
    let (topic, reader) = match subject {
        Subject::Traffic => ("", ""),
        Subject::Topic { name } => (name, ""),
        Subject::Group { name, .. } => ("", name),
        Subject::Queue { topic, name, .. } => (topic, name),
    };
    let minutes = range.minutes;
    let request = ChartRequest { topic: topic.to_owned(), reader: reader.to_owned(), minutes };
    let summary = Box::pin(Summary::charted(viewer.client(), request)).await?;

    let tabs = RANGES.map(|it| Tab {
        label: html! { (it.label) },
        url: viewer.url(&["topic", "page"]).with("range", it.name).at("charts"),
        is_current: it == range,
    });
    Ok(html! {
        div #charts {
            (parts::tabs("Range of the charts", tabs))
            div.charts { (charts(subject, &summary)) }
            @if matches!(subject, Subject::Traffic) && !summary.silent.is_empty() {
                p.muted { "The current traffic is without " (named("node", &summary.silent)) "." }
            }
        }
    })
}

fn charts(subject: Subject<'_>, summary: &Summary) -> Html {
    let series = &summary.chart;
    let written = Line { label: "Written", history: &series.written, now: series.written_now };
    let (waiting_label, read_label, now) = match subject {
        Subject::Traffic => {
            let traffic = summary.traffic.clone().unwrap_or_default();
            let lines = [
                Line { label: "Traffic in", history: &series.written, now: traffic.bytes_in },
                Line { label: "Out", history: &series.read, now: traffic.bytes_out },
            ];
            return chart(series, &lines, shown::byte_rate);
        }
        Subject::Topic { .. } => return chart(series, &[written], shown::rate),
        Subject::Group { lag, .. } => ("Lag", "Read", lag),
        Subject::Queue { unsettled, .. } => ("Unsettled", "Settled", unsettled),
    };

    let waiting = Line { label: waiting_label, history: &series.waiting, now };
    let read = Line { label: read_label, history: &series.read, now: series.read_now };
    html! {
        (chart(series, &[waiting], |count| shown::counted(shown::round(count), "record")))
        (chart(series, &[written, read], shown::rate))
    }
}

/// A line below a state, such as "behind since 17:50". It names the trouble unless the state does.
pub(crate) fn since(state: &str, trouble: &str, since: Option<Since>) -> Html {
    html! {
        @if let Some(since) = since {
            " "
            span.since {
                @if !state.eq_ignore_ascii_case(trouble) { (trouble) " " }
                @if !since.is_exact { "at least " }
                "since " (shown::clock(since.at_ms))
            }
        }
    }
}

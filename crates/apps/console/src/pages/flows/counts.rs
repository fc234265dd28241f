//! The numbers of instances by state, in the list of flows and on the overview.

use std::cmp::Reverse;

use futures::{StreamExt, stream};
use maud::{Html, html};
use quipu_events::Bus;
use quipu_gateway::Result;
use quipu_insight::flows;
use quipu_insight::summary::Summary;
use quipu_workflow::{Counts, Filter, Flow, FlowState};
use tokio::time::{Instant, timeout_at};

use super::filter::OVERDUE;
use super::{COUNT_TIMEOUT, READS_IN_FLIGHT, count, sum};
use crate::parts::{self, Tone, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// The columns of [`cells`]. Each has the name and the number of a tab on the flow's page.
pub(super) const COLUMNS: [&str; 6] = [
    "Flow|whole",
    "Unfinished|num s",
    "Running|num s",
    "Paused|num s",
    "Compensation failed|num s",
    "Overdue|num s",
];
/// The number of flows on the overview.
const FLOWS_MAX: usize = 5;

/// The instances of one flow.
pub(super) struct Census {
    pub(super) counts: Counts,
    /// How many wait for a signal or a timer. It is unknown without the definitions.
    waiting: Option<u64>,
}

/// The element that loads [`part`], so that the overview does not wait for the counts.
pub(crate) fn placeholder(summary: &Summary) -> Html {
    let has_flows = summary.topics.keys().any(|it| flows::of_topic(it).is_some());
    html! {
        @if has_flows {
            div #flows data-src="/flow-counts" data-every="10" data-lazy {}
        }
    }
}

pub(crate) async fn part(viewer: &Viewer) -> Result<Reply> {
    let names = Flow::names(&Bus::new(viewer.client().clone())).await?;
    let filter = Filter { is_unfinished: true, ..Filter::default() };
    let counts = of_all(viewer, &names, &filter).await;
    let notice = unknown_notice(&counts);
    let troubled_count: u64 = counts.iter().flatten().map(troubled).sum();

    let mut flows = Vec::from_iter(names.iter().zip(counts));
    flows.sort_by_key(|(_, counts)| urgency(counts.as_ref()));
    let rows = flows.iter().take(FLOWS_MAX).map(|(name, counts)| cells(name, counts.as_ref()));
    Ok(Reply::Part(html! {
        @if !names.is_empty() {
            h2 data-troubled=(troubled_count) {
                "Unfinished sagas"
                a href="/flows" { "All flows" }
            }
            (notice)
            (parts::table("Unfinished sagas", &COLUMNS, rows))
            @if names.len() > FLOWS_MAX {
                p.progress { "The " (FLOWS_MAX) " most urgent of " (shown::counted(names.len(), "flow")) }
            }
        }
    }))
}

/// The counts of each flow, in the order of `names`.
pub(super) async fn of_all(
    viewer: &Viewer,
    names: &[String],
    filter: &Filter,
) -> Vec<Option<Census>> {
    let deadline = Instant::now() + COUNT_TIMEOUT;
    let calls = names.iter().enumerate().map(|(index, name)| async move {
        (index, Box::pin(census(viewer, name, filter, deadline)).await)
    });
    // Without an order, a flow that does not respond does not delay the others.
    let mut results: Vec<_> = stream::iter(calls).buffer_unordered(READS_IN_FLIGHT).collect().await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, counts)| counts).collect()
}

async fn census(viewer: &Viewer, name: &str, filter: &Filter, deadline: Instant) -> Option<Census> {
    let counts = timeout_at(deadline, Box::pin(count(viewer, name, filter))).await.ok()??;
    let waiting = timeout_at(deadline, Box::pin(count_waiting(viewer, name, &counts))).await;
    Some(Census { counts, waiting: waiting.ok().flatten() })
}

async fn count_waiting(viewer: &Viewer, name: &str, counts: &Counts) -> Option<u64> {
    viewer.require(&format!("subscribe:flow.{name}.definition")).await.ok()?;
    let flow = viewer.session.flow(name).ok()?;
    Box::pin(flow.count_waiting(counts)).await.ok()
}

/// Sorts the flows that need a person first, and then those that were not counted.
pub(super) fn urgency(census: Option<&Census>) -> (Reverse<u64>, bool) {
    (Reverse(census.map_or(0, troubled)), census.is_some())
}

/// The number of instances that need a person.
fn troubled(census: &Census) -> u64 {
    sum(&census.counts, FlowState::is_stuck) + census.counts.overdue
}

pub(super) fn unknown_notice<T>(counts: &[Option<T>]) -> Html {
    let unknown = counts.iter().filter(|it| it.is_none()).count();
    html! {
        @if unknown > 0 {
            (Tone::Note.notice(format!(
                "The instances of {} are not counted: you may not read them, or a partition did \
                 not respond in time.",
                shown::counted(unknown, "flow")
            )))
        }
    }
}

pub(super) fn cells(name: &str, census: Option<&Census>) -> Vec<Html> {
    let url = Url::flow(name);
    let link = shown::link(&url, name);
    let Some(Census { counts, waiting }) = census else {
        let unknown = shown::unknown();
        return row![link, unknown, unknown, unknown, unknown, unknown];
    };

    let running = html! {
        (shown::number(counts.of(FlowState::Running)))
        @if let Some(waiting) = waiting.filter(|it| *it > 0) {
            span.muted { " (" (shown::number(waiting)) " waiting)" }
        }
    };
    let stuck =
        |state: FlowState| marked(counts.of(state), Tone::Broken, &url.with("state", state));
    row![
        link,
        shown::number(sum(counts, |state| !state.is_finished())),
        running,
        stuck(FlowState::Paused),
        stuck(FlowState::CompensationFailed),
        marked(counts.overdue, Tone::Warning, &url.with("state", OVERDUE)),
    ]
}

/// A number that should be 0, and otherwise links to its instances.
fn marked(count: u64, tone: Tone, url: &Url) -> Html {
    html! {
        @if count > 0 {
            a href=(url) { (tone.status(shown::number(count))) }
        } @else {
            "0"
        }
    }
}

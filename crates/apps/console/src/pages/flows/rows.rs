//! The table of a flow's instances.

use futures::{StreamExt, stream};
use maud::{Html, html};
use quipu_client::TimestampMs;
use quipu_workflow::{Flow, FlowState, Summary};
use tokio::time::{Instant, timeout_at};

use super::{COUNT_TIMEOUT, READS_IN_FLIGHT, is_pickable, status};
use crate::parts::{self, Tone, row};
use crate::url::Url;
use crate::viewer::Viewer;
use crate::{picks, shown};

/// The length of an error. The page of the instance has more.
const ERROR_CHARS: usize = 120;
const COLUMNS: [&str; 8] = [
    picks::COLUMN,
    "Instance",
    "State|m",
    "Step and error|lines",
    "Started|time mono",
    "Duration|num s",
    "Tenant|s wide",
    "Version|num s wide",
];

pub(super) async fn table(
    viewer: &Viewer,
    flow: &Flow,
    instances: &[Summary],
    has_picks: bool,
) -> Html {
    let deadline = Instant::now() + COUNT_TIMEOUT;
    let reads = instances.iter().map(|it| error_text(flow, it, deadline));
    let errors: Vec<Html> = stream::iter(reads).buffered(READS_IN_FLIGHT).collect().await;

    let now = viewer.client().now();
    let first_column = usize::from(!has_picks);
    let rows = instances
        .iter()
        .zip(&errors)
        .map(|(it, error)| cells(flow, it, error, now).split_off(first_column));
    parts::table("Instances", &COLUMNS[first_column..], rows)
}

async fn error_text(flow: &Flow, instance: &Summary, deadline: Instant) -> Html {
    if matches!(instance.state, FlowState::Pending | FlowState::Running | FlowState::Completed) {
        return html! {};
    }
    let text = match timeout_at(deadline, Box::pin(flow.last_error(&instance.id))).await {
        Ok(Ok(None)) => return html! {},
        Ok(Ok(Some(text))) => text,
        Ok(Err(error)) => format!("Its error cannot be read: {error}"),
        Err(_) => "Its error was not read in time.".to_owned(),
    };
    html! { div.muted { (shown::cut(&text, ERROR_CHARS)) } }
}

fn cells(flow: &Flow, instance: &Summary, error: &Html, now: TimestampMs) -> Vec<Html> {
    let key = &instance.key;
    let check_box = if is_pickable(instance) && !key.contains(char::is_control) {
        picks::check_box(key, key)
    } else {
        // The first cell identifies the row.
        html! { span data-row=(key) {} }
    };
    let state = html! {
        (status(instance.state))
        @if instance.is_overdue { " " (Tone::Warning.status("overdue")) }
    };
    let step = html! {
        @if let Some(step) = &instance.step { span.mono { (step) } }
        (error)
    };
    let end = if instance.state.is_finished() { instance.updated_at } else { now };
    let duration_ms = end.get().saturating_sub(instance.started_at.get()).max(0).unsigned_abs();
    let version = html! { @if instance.version > 0 { (instance.version) } };

    row![
        check_box,
        shown::link(&Url::instance(flow.name(), key), key),
        state,
        step,
        shown::time(instance.started_at),
        shown::age(duration_ms),
        instance.tenant.as_deref().unwrap_or_default(),
        version,
    ]
}

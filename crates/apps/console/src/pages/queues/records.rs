//! The unsettled records of a queue, by state, key and position.

use maud::{Html, html};
use quipu_client::TimestampMs;
use quipu_client::queue::{EntryState, Queue, UnsettledRecord};
use quipu_gateway::Result;

use crate::actions::{Action, Kind};
use crate::assets::icon;
use crate::pages::{audit, gaps};
use crate::parts::{self, ROWS, Tab, row};
use crate::unsettled::{self, PARAMETERS, SCAN_CALLS_MAX, STATES};
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};
use crate::{picks, shown};

/// A leader returns at most this much of a key.
const KEY_BYTES_MAX: usize = 256;
const COLUMNS: [&str; 7] = [
    picks::COLUMN,
    "Record|m",
    "State|m",
    "Key|mono",
    "Published|time wide",
    "Deliveries|num s wide",
    "Until|time",
];

/// One request's part of a search.
struct Step {
    rows: Vec<Vec<Html>>,
    /// The rows of the page, including those of earlier steps.
    count: usize,
    /// The first position that is not searched.
    next: Option<String>,
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let queue = unsettled::queue(viewer).await?;
    let Queue { name, topic, .. } = &queue;
    let Step { mut rows, count, next } = Box::pin(search(viewer, &queue)).await?;
    let next_page = next.as_ref().map(|next| viewer.url(&PARAMETERS).with("next", next));
    let is_later_page = viewer.has("later");
    let next_step = next_page.as_ref().filter(|_| count < ROWS);
    let next_step = next_step.map(|it| it.with("count", count).with_flag("later", is_later_page));

    let state = unsettled::state(viewer)?;
    let table = if Kind::of_queue(topic, name).allows(Action::Revise) {
        let for_picked = buttons(viewer, &queue, state, &["topic"]).await;
        html! {
            div.tools.unpicked {
                span.muted.grow { "All that match, on every page:" }
                (buttons(viewer, &queue, state, &PARAMETERS).await)
            }
            (picks::around(for_picked, parts::table("Records", &COLUMNS, rows)))
        }
    } else {
        parts::table("Records", &COLUMNS[1..], rows.iter_mut().map(|cells| cells.split_off(1)))
    };

    let command = format!("quipu queue records --topic={topic} {}", shown::operand(name));
    let body = html! {
        (parts::header(Some(("Queues", "/queues")), name, &command, ""))
        (audit::tabs(viewer, &Url::new("/queues").join(name), Some(topic.as_str())).await)
        (filters(viewer))
        (gaps::hidden_notice(viewer, topic).await)
        @if state == Some(EntryState::Blocked) {
            p.muted { "Open a key to see the record that blocks it: that is its first one." }
        }
        @if state == Some(EntryState::Retrying) || viewer.has("key") {
            p.muted { "A queue does not store why a record is retrying: see the receiver's log." }
        }
        div #results data-next=[next_step.as_ref()] {
            @if count > 0 { (table) }
            p.progress {
                (shown::counted(count, "unsettled record"))
                @if next_step.is_some() {
                    " so far. Searching at " (next.as_deref().unwrap_or_default()) "…"
                    button #stop .button type="button" { "Stop" }
                } @else if let Some(url) = &next_page {
                    ", and more may follow. "
                    a.button href=(url.with("later", 1)) { "Next" }
                } @else if is_later_page {
                    " on this last page."
                } @else {
                    " found."
                }
            }
        }
    };
    Reply::page(name, Refresh::Never, body)
}

async fn search(viewer: &Viewer, queue: &Queue) -> Result<Step> {
    let mut scan = unsettled::scan(viewer, queue)?;
    let mut count = viewer.get::<usize>("count")?.unwrap_or(0);
    let mut rows = Vec::new();
    for _ in 0..SCAN_CALLS_MAX {
        let Some((partition, records)) = scan.next_page().await? else { break };
        for record in &records {
            if count >= ROWS {
                let next = Some(format!("{partition}@{}", record.offset));
                return Ok(Step { rows, count, next });
            }
            rows.push(cells(queue, partition, record));
            count += 1;
        }
    }
    Ok(Step { rows, count, next: scan.next_position() })
}

fn cells(queue: &Queue, partition: u32, record: &UnsettledRecord) -> Vec<Html> {
    let position = format!("{partition}@{}", record.offset);
    let key = record.key.as_deref().unwrap_or_default();
    let label = shown::cut(&String::from_utf8_lossy(key), 80);
    let whole_key = str::from_utf8(key).ok().filter(|it| (1..KEY_BYTES_MAX).contains(&it.len()));
    let records = Url::of_queue(&queue.topic, &queue.name, "records");
    let time = |ms: i64| shown::time(TimestampMs::new(ms));
    row![
        picks::check_box(&position, &position),
        shown::record(&queue.topic, partition, record.offset, position.as_str()),
        format!("{}{}", record.state(), if record.is_exhausted { ", exhausted" } else { "" }),
        match whole_key {
            Some(key) => shown::link(&records.with("key", key), &label),
            None => html! { (label) },
        },
        time(record.timestamp_ms),
        record.deliveries,
        record.until_ms.map(time).unwrap_or_default(),
    ]
}

fn filters(viewer: &Viewer) -> Html {
    let states = std::iter::once("").chain(STATES.map(|(name, _)| name));
    let tabs = states.map(|state| Tab {
        label: parts::sentence(if state.is_empty() { "all" } else { state }),
        url: viewer.url(&["topic", "key", "range"]).with("state", state),
        is_current: viewer.text("state") == state,
    });
    let fields = [("key", "range", "Key"), ("range", "key", "Positions, such as 0@100..900")];
    html! {
        (parts::tabs("States", tabs))
        div #tools .tools {
            @for (name, other, label) in fields {
                form.field action=(viewer.path) {
                    (icon("filter"))
                    (viewer.hidden(&["topic", "state", other]))
                    input
                        type="search"
                        name=(name)
                        value=(viewer.text(name))
                        placeholder=(label)
                        aria-label=(label);
                }
            }
        }
    }
}

/// The verbs that make sense in a state. Their dialogs get these `parameters` of the page.
async fn buttons(
    viewer: &Viewer,
    queue: &Queue,
    state: Option<EntryState>,
    parameters: &[&str],
) -> Html {
    let Queue { name, topic, .. } = queue;
    let url =
        |verb: &str| Url::new("/queues").join(name).join(verb).keep(&viewer.query, parameters);
    let needs = [format!("reset:{name}")];
    let cancel_needs = [format!("delete:{topic}")];
    let dead_letter_needs = [format!("reset:{name}"), format!("join:{name}")];
    html! {
        @if matches!(state, None | Some(EntryState::Delayed | EntryState::Retrying)) {
            (viewer.button("Run now", Style::Plain, &url("run"), &needs).await)
        }
        (viewer.button("Dead-letter", Style::Plain, &url("dead-letter"), &dead_letter_needs).await)
        (viewer.button("Drop", Style::Plain, &url("drop"), &needs).await)
        @if state == Some(EntryState::Delayed) {
            (viewer.button("Cancel in all queues", Style::Plain, &url("cancel"), &cancel_needs).await)
        }
    }
}

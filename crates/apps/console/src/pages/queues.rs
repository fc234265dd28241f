//! The list of queues, and one queue: how many records wait, and why.

pub(crate) mod records;

use maud::{Html, html};
use quipu_client::ErrorCode;
use quipu_gateway::{Problem, Result};
use quipu_insight::doctor::queues::findings;
use quipu_insight::history::Troubles;
use quipu_insight::problems;
use quipu_insight::queues::{self, Figures, State, Status};
use quipu_insight::summary::Summary;

use crate::actions::{Action, Kind};
use crate::history::{self, Subject};
use crate::parts::{self, Tone, figure, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Style, Viewer};

/// The columns of [`cells`].
const COLUMNS: [&str; 8] = [
    "Backlog|num s",
    "Ready|num s",
    "Locked|num s wide",
    "Delayed|num s wide",
    "Retrying|num s wide",
    "Blocked|num s wide",
    "Wait|num s",
    "Age|num s wide",
];

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let header = parts::header(None, "Queues", "quipu queue list", "");
    Reply::live("Queues", html! { (header) (list_section(viewer, None).await?) })
}

/// One page of the queues of a topic, or of all.
pub(super) async fn list_section(viewer: &Viewer, topic: Option<&str>) -> Result<Html> {
    let mut statuses = queues::list(&viewer.client().queues(), topic).await?;
    if statuses.is_empty() {
        let command = format!("quipu queue create reviews --topic {}", topic.unwrap_or("TOPIC"));
        let text = "A queue shares records among receivers, and retries each record by itself.";
        return Ok(parts::empty("queues", "No queues yet", text, &command));
    }

    let is_wanted = parts::name_predicate(viewer);
    statuses.retain(|it| is_wanted(&it.queue));
    let failed_reads = Box::pin(check_reads(viewer, &mut statuses)).await;
    statuses.sort_by_cached_key(|it| {
        (it.state.urgency(), Kind::of_queue(&it.topic, &it.queue) == Kind::FlowQueue)
    });
    let count = statuses.len();
    let pager = parts::keep_page(viewer, &mut statuses)?;
    let troubles = troubles(viewer, &statuses).await;

    let rows = statuses.iter().map(|queue| {
        let known = |text| shown::if_known(queue.unavailable.is_empty(), text);
        let count = |count: u64| known(shown::number(count));
        let Figures { unsettled, locked, delayed, retrying, .. } = queue.total;
        row![
            shown::queue(&queue.topic, &queue.queue),
            shown::topic(&queue.topic),
            state_since(queue, &troubles),
            count(unsettled),
            count(locked),
            count(delayed),
            count(retrying),
            known(oldest_wait(&queue.total)),
            known(oldest_age(&queue.total))
        ]
    });

    let columns = [
        "Queue|whole",
        "Topic|whole",
        "State|m",
        "Unsettled|num s",
        "Locked|num s wide",
        "Delayed|num s wide",
        "Retrying|num s wide",
        "Wait|num s",
        "Age|num s wide",
    ];
    Ok(html! {
        div #tools .tools {
            (parts::name_filter(viewer, "Filter by name"))
            span.muted { (shown::counted(count, "queue")) ", most urgent first" }
        }
        @if count > 0 {
            (failed_reads)
            (parts::table("Queues", &columns, rows))
            (pager)
        }
    })
}

/// See [`problems::check_reads`].
async fn check_reads(viewer: &Viewer, statuses: &mut [Status]) -> Html {
    if !viewer.session.may("inspect").await {
        return html! {};
    }
    let failures = problems::check_reads(&viewer.client().admin(), statuses).await;
    html! {
        @for failure in &failures {
            (Tone::Warning.notice(parts::sentence(failure)))
        }
    }
}

/// The queue that the path and the parameter `topic` name.
pub(crate) async fn requested_queue(viewer: &Viewer) -> Result<Status> {
    let Some(topic) = viewer.get::<String>("topic")? else {
        let detail = "the address lacks the parameter `topic`";
        return Err(Problem::new(ErrorCode::UnknownQueue, detail));
    };
    Ok(queues::get(&viewer.client().queues(), &topic, &viewer.name).await?)
}

/// The page of the queues with the name in the path. Returns `None` if there are none or they
/// cannot be listed, and the caller then reports its own error.
pub(super) async fn by_name(viewer: &Viewer) -> Option<Url> {
    match &viewer.client().queues().list(None, Some(&viewer.name)).await.ok()?[..] {
        [] => None,
        [queue] => Some(Url::queue(&queue.topic, &queue.name)),
        _ => Some(Url::new("/queues").with("q", &viewer.name)),
    }
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    if !viewer.has("topic")
        && let Some(url) = by_name(viewer).await
    {
        return Ok(Reply::Redirect(url));
    }

    let mut queue = requested_queue(viewer).await?;
    let failed_reads = Box::pin(check_reads(viewer, std::slice::from_mut(&mut queue))).await;
    let Status { queue: name, topic, total, .. } = &queue;
    let records = Url::of_queue(topic, name, "records");
    let may_list = viewer.session.may(&format!("subscribe:{topic}")).await;
    let buttons = Box::pin(changes(viewer, &queue)).await;

    let troubles = troubles(viewer, std::slice::from_ref(&queue)).await;
    let unsettled = queue.unavailable.is_empty().then_some(total.unsettled as f64);
    let charts = history::section(viewer, Subject::Queue { topic, name, unsettled }).await?;

    let mut partitions = Vec::from_iter(&queue.partitions);
    let pager = parts::keep_page(viewer, &mut partitions)?;
    let partitions = partitions.iter().map(|partition| {
        let url = Url::topic(topic).with("partitions", partition.partition);
        let mut row = vec![shown::link(&url, &format!("{topic}/{}", partition.partition))];
        row.extend(cells(&partition.figures));
        row
    });
    let reasons = queue.reasons().map(|reason| {
        let link = shown::link(&records.with("state", reason.state), reason.state);
        let label = if may_list {
            link
        } else {
            html! { (reason.state) }
        };
        row![label, shown::number(reason.records), reason.why]
    });
    let known = |text| shown::if_known(queue.unavailable.is_empty(), text);
    let command = format!("quipu queue describe --topic={topic} {}", shown::operand(name));

    let body = html! {
        (parts::header(Some(("Queues", "/queues")), name, &command, buttons))
        (super::audit::tabs(viewer, &Url::new("/queues").join(name), Some(topic.as_str())).await)
        @if let Some(gap) = queue.gap() {
            (Tone::Warning.notice(parts::sentence(&gap)))
        }
        @if total.is_counting {
            (Tone::Note.notice(parts::sentence(queues::STILL_COUNTING)))
        }
        (failed_reads)
        @for finding in findings(&queue) {
            (Tone::Warning.notice(html! {
                strong { "The queue " (finding.what) }
                p.muted { (parts::sentence(&format!("{}.", finding.advice))) }
            }))
        }
        div.figures {
            (figure("State", state_since(&queue, &troubles), html! { "on " (shown::topic(topic)) }))
            (figure("Unsettled", known(shown::number(total.unsettled)), "records"))
            (figure("Locked", known(shown::number(total.locked)), "held by receivers"))
            (figure("Wait", known(oldest_wait(total)), "of the oldest ready record"))
            (figure("Age", known(oldest_age(total)), "of the oldest due record"))
        }
        @if total.lost > 0 {
            p.muted { "Records deleted before they were settled: " (shown::number(total.lost)) }
        }
        @if total.unsettled > 0 {
            h2 { "Why records wait" }
            (parts::table("Reasons", &["State|m", "Records|num s", "Reason|lines"], reasons))
        }
        (charts)
        h2 { "Partitions" }
        (parts::table("Partitions", &[&["Partition"][..], &COLUMNS].concat(), partitions))
        (pager)
        (oldest(&queue))
        h2 { "Settings" }
        dl {
            @for [key, value] in queues::shown_settings(&queue.settings) {
                dt { (key) }
                dd.mono { (value) }
            }
        }
    };
    Reply::live(name, body)
}

async fn changes(viewer: &Viewer, queue: &Status) -> Html {
    let Status { queue: name, topic, total, .. } = queue;
    let kind = Kind::of_queue(topic, name);
    let url = |change: &str| Url::of_queue(topic, name, change);
    let needs = [format!("reset:{name}"), format!("subscribe:{topic}")];
    let delete_needs = [format!("forget:{name}")];
    html! {
        (viewer.button("Delete", Style::Plain, &url("delete"), &delete_needs).await)
        @if kind.allows(Action::Revise) && total.may_have_records() {
            (viewer.button("Purge", Style::Plain, &url("purge"), &needs).await)
        }
        @if kind.allows(Action::Reset) {
            (viewer.button("Reset", Style::Plain, &url("reset"), &needs).await)
        }
        @if kind.allows(Action::Alter) {
            (viewer.button("Settings", Style::Plain, &url("set"), &needs).await)
        }
    }
}

fn oldest(queue: &Status) -> Html {
    let topic = &queue.topic;
    let entries = queue.oldest();
    let rows = entries.iter().map(|(partition, entry)| {
        let position = format!("{topic}/{partition}@{}", entry.offset);
        row![
            shown::record(topic, *partition, entry.offset, position),
            entry.condition(),
            entry.deliveries,
            html! {
                @if let Some(until) = &entry.until {
                    time datetime=(until) { (until) }
                }
            },
            entry.holder.as_deref().unwrap_or_default(),
        ]
    });

    let columns = ["Record", "State|l", "Deliveries|num s", "Until", "Holder|wide"];
    html! {
        @if !entries.is_empty() {
            h2 { "Oldest records" }
            (parts::table("Oldest records", &columns, rows))
        }
    }
}

fn cells(figures: &Figures) -> Vec<Html> {
    let counts = figures.counts().map(|it| html! { span.muted[it == 0] { (shown::number(it)) } });
    counts.into_iter().chain(row![oldest_wait(figures), oldest_age(figures)]).collect()
}

fn oldest_wait(figures: &Figures) -> String {
    if figures.ready > 0 { shown::age(figures.oldest_ready_ms) } else { "–".to_owned() }
}

fn oldest_age(figures: &Figures) -> String {
    match figures.unsettled_age_ms {
        0 => "–".to_owned(),
        age_ms => shown::age(age_ms),
    }
}

fn may_be_behind(queue: &Status) -> bool {
    queue.state <= State::Behind
}

async fn troubles(viewer: &Viewer, queues: &[Status]) -> Troubles {
    if queues.iter().any(may_be_behind) {
        Summary::troubles(viewer.client()).await
    } else {
        Troubles::default()
    }
}

/// The state, and since when the queue has been behind.
fn state_since(queue: &Status, troubles: &Troubles) -> Html {
    let key = (queue.topic.clone(), queue.queue.clone());
    let since = troubles.queues.get(&key).copied().filter(|_| may_be_behind(queue));
    html! { (state(queue.state)) (history::since(queue.state.label(), "behind", since)) }
}

pub(super) fn state(state: State) -> Html {
    let tone = match state {
        State::Full | State::NoReceiver | State::Stuck | State::Behind | State::OldRecord => {
            Tone::Warning
        }
        State::Unknown | State::AwaitsTransaction | State::BusyKey | State::Counting => Tone::Note,
        State::KeepingUp | State::Empty => Tone::Good,
    };
    tone.status(parts::sentence(state.label()))
}

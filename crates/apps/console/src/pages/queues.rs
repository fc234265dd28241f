//! The list of queues, and one queue: how many records wait, and why.

use maud::{Markup, html};
use quipu_client::ErrorCode;
use quipu_gateway::{Problem, Result};
use quipu_insight::doctor::queues::findings;
use quipu_insight::queues::{self, Figures, State, Status};

use crate::parts::{self, Tone, figure, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// The columns of [`cells`].
const COLUMNS: [&str; 7] = [
    "Backlog|num s",
    "Ready|num s",
    "Locked|num s wide",
    "Delayed|num s wide",
    "Retrying|num s wide",
    "Blocked|num s wide",
    "Wait|num s",
];

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let header = parts::header(None, "Queues", "quipu queue list", "");
    Reply::live("Queues", html! { (header) (listed(viewer, None).await?) })
}

/// One page of the queues of a topic, or of all.
pub(super) async fn listed(viewer: &Viewer, topic: Option<&str>) -> Result<Markup> {
    let mut all = queues::list(&viewer.client().queues(), topic).await?;
    if all.is_empty() {
        let line = format!("quipu queue create reviews --topic {}", topic.unwrap_or("TOPIC"));
        let text = "A queue shares records among receivers, and retries each record by itself.";
        return Ok(parts::empty("queues", "No queues yet", text, &line));
    }

    let is_wanted = parts::is_wanted(viewer);
    all.retain(|it| is_wanted(&it.queue));
    all.sort_by_key(|it| it.state.urgency());
    let count = all.len();
    let pager = parts::paged(viewer, &mut all)?;

    let rows = all.iter().map(|it| {
        let known = |text| shown::known(it.unavailable.is_empty().then_some(text));
        let count = |count: u64| known(shown::number(count));
        let Figures { unsettled, locked, delayed, retrying, .. } = it.total;
        row![
            shown::queue(&it.topic, &it.queue),
            shown::topic(&it.topic),
            state(it.state),
            count(unsettled),
            count(locked),
            count(delayed),
            count(retrying),
            known(wait(&it.total))
        ]
    });

    let columns = [
        &["Queue|whole", "Topic|whole", "State|m", "Unsettled|num s"],
        &COLUMNS[2..5],
        &COLUMNS[6..],
    ];
    Ok(html! {
        div #tools .tools {
            (parts::name_filter(viewer, "Filter by name"))
            span.muted { (shown::counted(count, "queue")) ", most urgent first" }
        }
        @if count > 0 {
            (parts::table("Queues", &columns.concat(), rows))
            (pager)
        }
    })
}

/// The queue that the path and the parameter `topic` name.
pub(crate) async fn named(viewer: &Viewer) -> Result<Status> {
    let missing =
        || Problem::new(ErrorCode::UnknownQueue, "the address lacks the parameter `topic`");
    let topic: String = viewer.get("topic")?.ok_or_else(missing)?;
    Ok(queues::get(&viewer.client().queues(), &topic, &viewer.name).await?)
}

/// The page of the queues with the name in the path, if there are any.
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

    let queue = named(viewer).await?;
    let Status { queue: name, topic, total, .. } = &queue;
    let url = |change| Url::new("/queues").join(name).join(change).with("topic", topic);
    let to_reset = [format!("reset:{name}"), format!("subscribe:{topic}")];
    let buttons = html! {
        (viewer.button("Delete", "", &url("delete"), &[format!("forget:{name}")]).await)
        (viewer.button("Reset", "primary", &url("reset"), &to_reset).await)
    };

    let mut partitions = Vec::from_iter(&queue.partitions);
    let pager = parts::paged(viewer, &mut partitions)?;
    let partitions = partitions.iter().map(|it| {
        let url = Url::topic(topic).with("partitions", it.partition);
        [row![shown::link(&url, &format!("{topic}/{}", it.partition))], cells(&it.figures)].concat()
    });
    let reasons = queue.reasons().map(|(state, count, why)| row![state, shown::number(count), why]);
    let known = |text| shown::known(queue.unavailable.is_empty().then_some(text));
    let line = format!("quipu queue describe {} --topic {topic}", shown::quoted(name));

    let body = html! {
        (parts::header(Some(("Queues", "/queues")), name, &line, buttons))
        @if let Some(gap) = queue.gap() {
            (Tone::Warning.notice(parts::sentence(&gap)))
        }
        @for it in findings(&queue) {
            (Tone::Warning.notice(html! {
                strong { "The queue " (it.what) }
                p.muted { (parts::sentence(&format!("{}.", it.advice))) }
            }))
        }
        div.figures {
            (figure("State", state(queue.state), html! { "on " (shown::topic(topic)) }))
            (figure("Unsettled", known(shown::number(total.unsettled)), "records"))
            (figure("Locked", known(shown::number(total.locked)), "held by receivers"))
            (figure("Wait", known(wait(total)), "of the oldest ready record"))
        }
        @if total.unsettled > 0 {
            h2 { "Why records wait" }
            (parts::table("Reasons", &["State|m", "Records|num s", "Reason|lines"], reasons))
        }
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

fn oldest(queue: &Status) -> Markup {
    let topic = &queue.topic;
    let entries = queue.oldest();
    let rows = entries.iter().map(|(partition, it)| {
        let position = format!("{topic}/{partition}@{}", it.offset);
        row![
            shown::record(topic, *partition, it.offset, position),
            it.condition(),
            it.deliveries,
            html! {
                @if let Some(until) = &it.until {
                    time datetime=(until) { (until) }
                }
            },
            it.holder.as_deref().unwrap_or_default(),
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

fn cells(figures: &Figures) -> Vec<Markup> {
    let counts = figures.counts().map(|it| html! { span.muted[it == 0] { (shown::number(it)) } });
    counts.into_iter().chain(row![wait(figures)]).collect()
}

fn wait(figures: &Figures) -> String {
    if figures.ready > 0 { shown::age(figures.oldest_ready_ms) } else { "–".to_owned() }
}

pub(super) fn state(state: State) -> Markup {
    let tone = match state {
        State::Full | State::NoReceiver | State::Stuck | State::Behind => Tone::Warning,
        State::Unknown | State::AwaitsTransaction => Tone::Note,
        State::KeepingUp | State::Empty => Tone::Good,
    };
    tone.status(parts::sentence(state.word()))
}

//! The list of flows, and the instances of one flow.

use std::time::Duration;

use maud::{Markup, html};
use quipu_client::Start;
use quipu_gateway::Result;
use quipu_insight::{doctor, flows, queues};
use quipu_workflow::{Filter, Flow, FlowState, Listing, Summary};

use super::overview::finding;
use crate::parts::{self, ROWS, Tone, row};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{selection, shown};

/// How long a list may read the flow's history.
pub(super) const READ_TIME: Duration = Duration::from_secs(5);
const INSTANCES_MAX: usize = 20 * ROWS;
/// The recent instances are those of this many events in each partition.
const RECENT: u64 = 250;
const DAY: Duration = Duration::from_secs(86_400);

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let header = parts::header(None, "Flows", "quipu flow list", "");
    let queues = queues::list(&viewer.client().queues(), None).await?;
    let mut all = flows::list(viewer.client(), &queues).await?;
    if all.is_empty() {
        let text =
            "A flow is a saga: it runs steps, and undoes them in reverse order if one fails.";
        let empty = parts::empty("flows", "No flows yet", text, "quipu flow apply admission.yaml");
        return Reply::live("Flows", html! { (header) (empty) });
    }

    all.sort_by_key(|it| it.state.urgency());
    let pager = parts::paged(viewer, &mut all)?;
    let rows = all.iter().map(|it| {
        let link = shown::link(&Url::flow(&it.flow), &it.flow);
        row![link, super::queues::state(it.state), shown::known(it.tasks(shown::number))]
    });

    let findings = doctor::flows::findings(viewer.client(), &queues, READ_TIME).await;
    let body = html! {
        (header)
        @for it in &findings { (finding(it)) }
        (parts::table("Flows", &["Flow", "Queues|l", "Tasks and timers|num l"], rows))
        (pager)
    };
    Reply::live("Flows", body)
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    let flow = viewer.session.flow(&viewer.name)?;
    let (version, definition) = flow.definition().await?;
    let url = Url::flow(name);

    let is_unfinished = viewer.text("state") == "unfinished";
    let wanted: Option<FlowState> = if is_unfinished { None } else { viewer.get("state")? };
    let (since, flags) = match wanted {
        _ if is_unfinished => (None, " --unfinished".to_owned()),
        Some(state) => (Some(Start::Ago(DAY)), format!(" --state {state}")),
        None => (Some(Start::Last(RECENT)), String::new()),
    };
    let since = selection::position(viewer, "from")?.or(since);
    let filter = Filter { since, is_unfinished, state: wanted, limit: INSTANCES_MAX };

    let tab = |label: Markup, state: &str| {
        (label, url.with("state", state), viewer.text("state") == state)
    };
    let ended = FlowState::ALL.into_iter().filter(|it| it.is_finished());
    let tabs = [tab(html! { "Recent" }, ""), tab(html! { "Unfinished" }, "unfinished")];
    let tabs = tabs.into_iter().chain(ended.map(|it| tab(word(it), &it.to_string())));
    let periods = [("the last hour", "-1h"), ("the last day", ""), ("all time", "start")];
    let periods = periods.map(|(label, from)| {
        let target = viewer.url(&["state"]).with("from", from);
        html! {
            a.button.on[viewer.text("from") == from] href=(target) { (parts::sentence(label)) }
        }
    });

    let queues = html! { a.button href=(Url::topic(flow.store()).join("queues")) { "Queues" } };
    let instances = instances(viewer, &flow, filter).await?;
    let line = format!("quipu flow list {name}{flags}");
    let body = html! {
        (parts::header(Some(("Flows", "/flows")), name, &line, queues))
        p.muted {
            "Version " (version)
            @for text in definition.name.iter().chain(&definition.description) {
                " · " (text)
            }
        }
        (parts::tabs("Instances", tabs))
        div #tools .tools {
            (parts::opener(&url.join("instance"), "Open an instance by its key"))
            @if wanted.is_some() {
                @for it in periods { (it) }
            }
        }
        (instances)
    };
    Reply::page(name, Some(5), body)
}

/// Unless a state is selected, all failed compensations come first, however old they are.
async fn instances(viewer: &Viewer, flow: &Flow, filter: Filter) -> Result<Markup> {
    let state = Some(FlowState::CompensationFailed);
    let failed = filter.state.is_none().then_some(Filter {
        since: None,
        is_unfinished: true,
        state,
        ..filter
    });

    let mut all = Vec::<Summary>::new();
    let mut is_cut = false;
    let mut is_slow = false;
    for filter in failed.into_iter().chain([filter]) {
        let Ok(listing) = tokio::time::timeout(READ_TIME, Box::pin(flow.list(filter))).await else {
            is_slow = true;
            continue;
        };
        let Listing { mut instances, is_truncated } = listing?;
        instances.retain(|new| all.iter().all(|it| it.key != new.key));
        all.extend(instances);
        is_cut |= is_truncated;
    }

    let pager = parts::paged(viewer, &mut all)?;
    let rows = all.iter().map(|it| {
        let link = shown::link(&Url::instance(flow.name(), &it.key), &it.key);
        let [step, tenant] = [&it.step, &it.tenant].map(|it| it.as_deref().unwrap_or_default());
        row![link, status(it.state), step, tenant, it.version, shown::time(it.updated_at)]
    });
    let columns = [
        "Instance",
        "State",
        "Step|mono",
        "Tenant|m wide",
        "Version|num s wide",
        "Changed|time mono",
    ];

    Ok(html! {
        @if is_slow {
            (Tone::Warning.notice(
                "This list is incomplete, because the history could not be read in time. \
                 Choose a shorter period, or use the command.",
            ))
        }
        @if !all.is_empty() {
            (parts::table("Instances", &columns, rows))
            (pager)
        } @else if !is_slow {
            (parts::empty(
                "flows",
                "No such instances",
                "An instance is one run of the flow.",
                &format!("quipu flow start {}", flow.name()),
            ))
        }
        @if is_cut {
            p.progress {
                "Only the newest " (shown::number(INSTANCES_MAX))
                " are listed. The command shows more."
            }
        }
    })
}

/// A state such as `COMPENSATION_FAILED`, for people.
pub(super) fn word(state: impl ToString) -> Markup {
    parts::sentence(&state.to_string().to_lowercase().replace('_', " "))
}

pub(crate) fn status(state: FlowState) -> Markup {
    let tone = match state {
        FlowState::Completed => Tone::Good,
        FlowState::Running | FlowState::Terminated => Tone::Note,
        FlowState::Compensating | FlowState::Compensated => Tone::Warning,
        FlowState::CompensationFailed | FlowState::Failed => Tone::Broken,
    };
    tone.status(word(state))
}

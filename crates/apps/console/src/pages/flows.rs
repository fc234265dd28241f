//! The list of flows, and the instances of one flow.

use std::time::Duration;

use maud::{Markup, html};
use quipu_client::Start;
use quipu_gateway::Result;
use quipu_insight::{doctor, flows, queues};
use quipu_workflow::{Filter, Flow, FlowState, Listing, Summary};

use super::overview::finding;
use crate::parts::{self, ROWS, Tab, Tone, row};
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Viewer};
use crate::{selection, shown};

/// How long a list may read the flow's history.
pub(super) const READ_TIME: Duration = Duration::from_secs(5);
const INSTANCES_MAX: usize = 20 * ROWS;
/// An instance is recent if it has one of this many newest events of its partition.
const RECENT_EVENTS: u64 = 250;
const DAY: Duration = Duration::from_secs(86_400);
/// The label of each period, and its parameter `from`.
const PERIODS: [(&str, &str); 3] =
    [("the last hour", "-1h"), ("the last day", ""), ("all time", "start")];

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let header = parts::header(None, "Flows", "quipu flow list", "");
    let queues = queues::list(&viewer.client().queues(), None).await?;
    let mut statuses = flows::list(viewer.client(), &queues).await?;
    if statuses.is_empty() {
        let text =
            "A flow is a saga: it runs steps, and undoes them in reverse order if one fails.";
        let empty = parts::empty("flows", "No flows yet", text, "quipu flow apply admission.yaml");
        return Reply::live("Flows", html! { (header) (empty) });
    }

    statuses.sort_by_key(|it| it.state.urgency());
    let pager = parts::keep_page(viewer, &mut statuses)?;
    let rows = statuses.iter().map(|status| {
        let link = shown::link(&Url::flow(&status.flow), &status.flow);
        row![
            link,
            super::queues::state(status.state),
            shown::or_unknown(status.tasks(shown::number))
        ]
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
    let wanted_state: Option<FlowState> = if is_unfinished { None } else { viewer.get("state")? };
    let (default_since, flags) = match wanted_state {
        Some(state) => (Some(Start::Ago(DAY)), format!(" --state {state}")),
        None if is_unfinished => (None, " --unfinished".to_owned()),
        None => (Some(Start::Last(RECENT_EVENTS)), String::new()),
    };
    let since = selection::position(viewer, "from")?.or(default_since);
    let filter = Filter { since, is_unfinished, state: wanted_state, limit: INSTANCES_MAX };

    let tab = |label: Markup, state: &str| Tab {
        label,
        url: url.with("state", state),
        is_current: viewer.text("state") == state,
    };
    let mut tabs = vec![tab(html! { "Recent" }, ""), tab(html! { "Unfinished" }, "unfinished")];
    for state in FlowState::ALL.into_iter().filter(|state| state.is_finished()) {
        tabs.push(tab(state_label(state), &state.to_string()));
    }

    let periods = PERIODS.map(|(label, from)| {
        let target = viewer.url(&["state"]).with("from", from);
        html! {
            a.button.on[viewer.text("from") == from] href=(target) { (parts::sentence(label)) }
        }
    });

    let queues = html! { a.button href=(Url::topic(flow.store()).join("queues")) { "Queues" } };
    let instances = instances(viewer, &flow, filter).await?;
    let command = format!("quipu flow list {name}{flags}");
    let body = html! {
        (parts::header(Some(("Flows", "/flows")), name, &command, queues))
        p.muted {
            "Version " (version)
            @for text in definition.name.iter().chain(&definition.description) {
                " · " (text)
            }
        }
        (parts::tabs("Instances", tabs))
        div #tools .tools {
            (parts::key_form(&url.join("instance"), "Open an instance by its key"))
            @if wanted_state.is_some() {
                @for period in periods { (period) }
            }
        }
        (instances)
    };
    Reply::page(name, Refresh::MODERATE, body)
}

/// Unless a state is selected, all failed compensations come first, however old they are.
async fn instances(viewer: &Viewer, flow: &Flow, filter: Filter) -> Result<Markup> {
    let mut filters = Vec::new();
    if filter.state.is_none() {
        let state = Some(FlowState::CompensationFailed);
        filters.push(Filter { since: None, is_unfinished: true, state, ..filter });
    }
    filters.push(filter);

    let mut summaries = Vec::<Summary>::new();
    let mut is_cut = false;
    let mut has_timed_out = false;
    for filter in filters {
        let Ok(listing) = tokio::time::timeout(READ_TIME, Box::pin(flow.list(filter))).await else {
            has_timed_out = true;
            continue;
        };
        let Listing { mut instances, is_truncated } = listing?;
        instances.retain(|new| summaries.iter().all(|known| known.key != new.key));
        summaries.extend(instances);
        is_cut |= is_truncated;
    }

    let pager = parts::keep_page(viewer, &mut summaries)?;
    let rows = summaries.iter().map(|instance| {
        let link = shown::link(&Url::instance(flow.name(), &instance.key), &instance.key);
        let step = instance.step.as_deref().unwrap_or_default();
        let tenant = instance.tenant.as_deref().unwrap_or_default();
        let changed_at = shown::time(instance.updated_at);
        row![link, status(instance.state), step, tenant, instance.version, changed_at]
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
        @if has_timed_out {
            (Tone::Warning.notice(
                "This list is incomplete, because the history could not be read in time. \
                 Choose a shorter period, or use the command.",
            ))
        }
        @if !summaries.is_empty() {
            (parts::table("Instances", &columns, rows))
            (pager)
        } @else if !has_timed_out {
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
pub(super) fn state_label(state: impl ToString) -> Markup {
    parts::sentence(&state.to_string().to_lowercase().replace('_', " "))
}

pub(crate) fn status(state: FlowState) -> Markup {
    let tone = match state {
        FlowState::Completed => Tone::Good,
        FlowState::Running | FlowState::Terminated => Tone::Note,
        FlowState::Compensating | FlowState::Compensated => Tone::Warning,
        FlowState::CompensationFailed | FlowState::Failed => Tone::Broken,
    };
    tone.status(state_label(state))
}

//! The list of flows, and the instances of one flow.

pub(crate) mod filter;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use maud::{Markup, html};
use quipu_gateway::Result;
use quipu_insight::doctor::finding::Finding;
use quipu_insight::{doctor, flows, queues};
use quipu_workflow::{Counts, Filter, Flow, FlowState, Listing};

use self::filter::{OVERDUE, PARAMETERS, STEP, UNFINISHED};
use super::findings::finding;
use super::instance::{label, permissions};
use crate::parts::{self, ROWS, Tab, Tone, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};

/// After this time, a page is shown without the counts of a flow.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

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

    let findings = findings(viewer, statuses.iter().map(|it| it.flow.as_str()).collect()).await;
    statuses.sort_by_key(|it| it.state.urgency());
    let pager = parts::keep_page(viewer, &mut statuses)?;
    let rows = join_all(statuses.iter().map(|it| flow_row(viewer, it))).await;

    let columns = [
        "Flow",
        "Unfinished|num m",
        "Stuck|num s",
        "Overdue|num s",
        "Finished|num m wide",
        "Queues|l wide",
    ];
    let body = html! {
        (header)
        @for it in &findings { (finding(it)) }
        (parts::table("Flows", &columns, rows))
        (pager)
    };
    Reply::page("Flows", Refresh::MODERATE, body)
}

async fn flow_row(viewer: &Viewer, status: &flows::Status) -> Vec<Markup> {
    let link = shown::link(&Url::flow(&status.flow), &status.flow);
    let queues = super::queues::state(status.state);
    let Some(counts) = count(viewer, &status.flow, &Filter::default()).await else {
        let unknown = shown::unknown();
        return row![link, unknown, unknown, unknown, unknown, queues];
    };

    let finished = sum(&counts, FlowState::is_finished);
    let unfinished = shown::number(counts.total - finished);
    let stuck = marked(sum(&counts, FlowState::is_stuck), Tone::Broken);
    let overdue = marked(counts.overdue, Tone::Warning);
    row![link, unfinished, stuck, overdue, shown::number(finished), queues]
}

/// A number that should be 0.
fn marked(count: u64, tone: Tone) -> Markup {
    if count > 0 {
        tone.status(shown::number(count))
    } else {
        html! { "0" }
    }
}

fn sum(counts: &Counts, is_counted: fn(FlowState) -> bool) -> u64 {
    counts.groups.iter().filter(|it| is_counted(it.state)).map(|it| it.count).sum()
}

/// Checks the permission first, because each refresh would add a denial to the audit log.
async fn readable(viewer: &Viewer, name: &str) -> Option<Flow> {
    let flow = viewer.session.flow(name).ok()?;
    let permission = format!("subscribe:{}", flow.store());
    Box::pin(viewer.session.may(&permission)).await.then_some(flow)
}

async fn count(viewer: &Viewer, name: &str, filter: &Filter) -> Option<Counts> {
    let flow = readable(viewer, name).await?;
    let counts = tokio::time::timeout(COUNT_TIMEOUT, Box::pin(flow.count(filter))).await;
    counts.ok()?.ok()
}

/// The findings of `quipu doctor` for these flows.
pub(super) async fn findings(viewer: &Viewer, names: Vec<&str>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut examined = Vec::new();
    for name in names {
        match readable(viewer, name).await {
            Some(_) => examined.push(name),
            None => findings.push(doctor::flows::denied(name)),
        }
    }
    findings.extend(doctor::flows::findings_of(viewer.client(), examined, COUNT_TIMEOUT).await);
    findings.sort_by_key(|it| it.severity);
    findings
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let name = viewer.name.as_str();
    let flow = viewer.session.flow(name)?;
    let filter = filter::parse(viewer)?;
    let cursor: Option<String> = viewer.get("cursor")?;
    let listing = Box::pin(flow.list(&filter, cursor.as_deref(), ROWS)).await?;

    let any_state =
        Filter { state: None, is_unfinished: false, is_overdue: false, ..filter.clone() };
    let (counts, findings, description) = futures::join!(
        count(viewer, name, &any_state),
        Box::pin(findings(viewer, vec![name])),
        Box::pin(description(&flow)),
    );

    let queues = html! { a.button href=(Url::topic(flow.store()).join("queues")) { "Queues" } };
    let body = html! {
        (parts::header(Some(("Flows", "/flows")), name, &filter::command(viewer), queues))
        (description)
        @for it in &findings { (finding(it)) }
        (tabs(viewer, &filter, counts.as_ref()))
        (filter::form(viewer))
        div #tools .tools {
            (parts::key_form(&Url::flow(name).join("instance"), "Open an instance by its key"))
            @if !listing.instances.is_empty() { (bulk_buttons(viewer, &flow, &filter).await) }
        }
        @if let (Some(state), Some(counts)) = (filter.state, &counts) {
            (steps(viewer, state, counts))
        }
        (instances(name, &listing))
        (pager(viewer, &listing))
    };
    Reply::page(name, Refresh::MODERATE, body)
}

/// A missing definition must not hide the instances, which can still be terminated.
async fn description(flow: &Flow) -> Markup {
    match flow.definition().await {
        Err(error) => Tone::Warning.notice(parts::sentence(&error.to_string())),
        Ok((version, definition)) => html! {
            p.muted {
                "Version " (version)
                @for text in definition.name.iter().chain(&definition.description) {
                    " · " (text)
                }
            }
        },
    }
}

/// This list from its start, with one parameter replaced.
fn url_with(viewer: &Viewer, name: &str, value: &str) -> Url {
    let others = Vec::from_iter(PARAMETERS.into_iter().filter(|it| *it != name));
    viewer.url(&others).with(name, value)
}

/// A state has a tab unless it is known to have no instances.
fn tabs(viewer: &Viewer, filter: &Filter, counts: Option<&Counts>) -> Markup {
    let tab = |state: &str, count: Option<u64>, is_current: bool| {
        let name = if state.is_empty() { "all" } else { state };
        let label = html! {
            (state_label(name))
            @if let Some(count) = count {
                span.count { (shown::number(count)) }
            }
        };
        Tab { label, url: url_with(viewer, "state", state), is_current }
    };

    let unfinished = counts.map(|it| sum(it, |state| !state.is_finished()));
    let mut tabs = vec![
        tab("", counts.map(|it| it.total), !viewer.has("state")),
        tab(UNFINISHED, unfinished, filter.is_unfinished),
        tab(OVERDUE, counts.map(|it| it.overdue), filter.is_overdue),
    ];
    for state in FlowState::ALL {
        let count = counts.map(|it| it.of(state));
        let is_current = filter.state == Some(state);
        if is_current || count != Some(0) {
            tabs.push(tab(&state.to_string(), count, is_current));
        }
    }
    parts::tabs("Instances", tabs)
}

/// The number of instances of a state at each step.
fn steps(viewer: &Viewer, state: FlowState, counts: &Counts) -> Markup {
    let mut by_step = BTreeMap::<&str, u64>::new();
    for group in counts.groups.iter().filter(|it| it.state == state) {
        if let Some(step) = group.step.as_deref() {
            *by_step.entry(step).or_default() += group.count;
        }
    }
    html! {
        @if !by_step.is_empty() {
            nav.tools aria-label="Steps" {
                @for (step, count) in by_step {
                    a.button href=(url_with(viewer, STEP, step)) {
                        (step)
                        span.count { (shown::number(count)) }
                    }
                }
            }
        }
    }
}

/// The verbs that suit the selected tab.
fn bulk_verbs(filter: &Filter) -> &'static [&'static str] {
    match filter.state {
        None if filter.is_overdue => &["retry", "cancel", "terminate"],
        None if filter.is_unfinished => &["cancel", "terminate"],
        Some(FlowState::Pending | FlowState::Running) => &["signal", "cancel", "terminate"],
        Some(FlowState::Stopping) => &["undo", "terminate"],
        Some(FlowState::Paused) => &["retry", "skip", "undo", "cancel", "terminate"],
        Some(FlowState::Compensating) => &["terminate"],
        Some(FlowState::CompensationFailed) => &["retry", "skip", "terminate"],
        None | Some(_) => &[],
    }
}

async fn bulk_buttons(viewer: &Viewer, flow: &Flow, filter: &Filter) -> Markup {
    let url = Url::flow(flow.name()).join("send-all").keep(&viewer.query, &PARAMETERS);
    let verbs = bulk_verbs(filter);
    html! {
        @if !verbs.is_empty() {
            span.muted { "For all that match:" }
        }
        @for verb in verbs {
            @let needs = permissions(flow, verb);
            (viewer.button(label(verb), Style::Plain, &url.with("verb", verb), &needs).await)
        }
    }
}

fn instances(flow: &str, listing: &Listing) -> Markup {
    if listing.instances.is_empty() {
        let text = "An instance is one run of the flow.";
        return parts::empty(
            "flows",
            "No such instances",
            text,
            &format!("quipu flow start {flow}"),
        );
    }

    let rows = listing.instances.iter().map(|instance| {
        let link = shown::link(&Url::instance(flow, &instance.key), &instance.key);
        let state = html! {
            (status(instance.state))
            @if instance.is_overdue { " " (Tone::Warning.status("overdue")) }
        };
        let step = instance.step.as_deref().unwrap_or_default();
        let tenant = instance.tenant.as_deref().unwrap_or_default();
        let version = html! { @if instance.version > 0 { (instance.version) } };
        row![link, state, step, tenant, version, shown::time(instance.started_at)]
    });
    let columns = [
        "Instance",
        "State",
        "Step|mono",
        "Tenant|m wide",
        "Version|num s wide",
        "Started|time mono",
    ];
    parts::table("Instances", &columns, rows)
}

fn pager(viewer: &Viewer, listing: &Listing) -> Markup {
    let url = viewer.url(&PARAMETERS);
    html! {
        nav.pager aria-label="Pages" {
            @if viewer.has("cursor") {
                a.button href=(url) { "Newest instances" }
            }
            @if let Some(cursor) = &listing.cursor {
                a.button href=(url.with("cursor", cursor)) { "Older instances" }
            }
        }
    }
}

/// A state such as `COMPENSATION_FAILED`, for people.
pub(super) fn state_label(state: impl ToString) -> Markup {
    parts::sentence(&state.to_string().to_lowercase().replace('_', " "))
}

pub(super) const fn tone(state: FlowState) -> Tone {
    match state {
        FlowState::Completed => Tone::Good,
        FlowState::Pending | FlowState::Running | FlowState::Terminated => Tone::Note,
        FlowState::Stopping | FlowState::Compensating | FlowState::Compensated => Tone::Warning,
        FlowState::Paused
        | FlowState::CompensationFailed
        | FlowState::Failed
        | FlowState::Rejected => Tone::Broken,
    }
}

pub(crate) fn status(state: FlowState) -> Markup {
    tone(state).status(state_label(state))
}

//! The list of flows, and the instances of one flow.

pub(crate) mod counts;
pub(crate) mod filter;
mod rows;

use std::collections::BTreeMap;
use std::time::Duration;

use maud::{Html, html};
use quipu_gateway::Result;
use quipu_insight::doctor::finding::Finding;
use quipu_insight::{doctor, flows, queues};
use quipu_workflow::{Counts, Definition, Filter, Flow, FlowState, Listing, Summary};

use self::filter::{OVERDUE, PARAMETERS, PICKED, STEP, UNFINISHED};
use super::findings::finding;
use super::instance::{label, permissions};
use crate::parts::{self, ROWS, Tab, Tone, row};
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};
use crate::{picks, shown};

/// After this time, a page is shown without the counts of a flow, or the errors of its instances.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
const READS_IN_FLIGHT: usize = 8;
/// The verbs for checked rows. Unlike the others, they mean the same at every step.
pub(crate) const PICK_VERBS: [&str; 2] = ["retry", "cancel"];

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let header = parts::header(None, "Flows", "quipu flow list", "");
    let queues = queues::list(&viewer.client().queues(), None).await?;
    let statuses = flows::list(viewer.client(), &queues).await?;
    if statuses.is_empty() {
        let text =
            "A flow is a saga: it runs steps, and undoes them in reverse order if one fails.";
        let empty = parts::empty("flows", "No flows yet", text, "quipu flow apply admission.yaml");
        return Reply::live("Flows", html! { (header) (empty) });
    }

    let names = Vec::from_iter(statuses.iter().map(|it| it.flow.clone()));
    let all = Filter::default();
    let (findings, counts) = futures::join!(
        Box::pin(findings(viewer, names.iter().map(String::as_str).collect())),
        Box::pin(counts::of_all(viewer, &names, &all)),
    );
    let notice = counts::unknown_notice(&counts);

    let mut counted = Vec::from_iter(statuses.iter().zip(counts));
    counted.sort_by_key(|(it, counts)| (counts::urgency(counts.as_ref()), it.state.urgency()));
    let pager = parts::keep_page(viewer, &mut counted)?;
    let rows = counted.iter().map(|(it, counts)| flow_row(it, counts.as_ref()));

    let mut columns = counts::COLUMNS.to_vec();
    columns.extend(["Compensated|num s wide", "Failed|num s wide", "Queues|m wide"]);
    let body = html! {
        (header)
        @for it in &findings { (finding(it)) }
        (notice)
        (parts::table("Flows", &columns, rows))
        (pager)
    };
    Reply::page("Flows", Refresh::MODERATE, body)
}

fn flow_row(status: &flows::Status, census: Option<&counts::Census>) -> Vec<Html> {
    let mut cells = counts::cells(&status.flow, census);
    for state in [FlowState::Compensated, FlowState::Failed] {
        cells.push(shown::or_unknown(census.map(|it| shown::number(it.counts.of(state)))));
    }
    cells.push(super::queues::state(status.state));
    cells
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
    let (counts, findings, latest, instances) = futures::join!(
        Box::pin(count(viewer, name, &any_state)),
        Box::pin(findings(viewer, vec![name])),
        Box::pin(flow.definition()),
        Box::pin(instances(viewer, &flow, &listing.instances)),
    );

    // A missing definition must not hide the instances, which can still be terminated.
    let description = match &latest {
        Ok((version, definition)) => description(*version, definition),
        Err(error) => Tone::Warning.notice(parts::sentence(&error.to_string())),
    };
    let has_signals = latest.as_ref().is_ok_and(|(_, it)| !it.signals().is_empty());
    let mut verbs = bulk_verbs(&filter).to_vec();
    verbs.retain(|verb| match *verb {
        "signal" => has_signals,
        "skip" => filter.step.is_some(),
        _ => true,
    });

    let start = Url::flow(name).join("start");
    let start_needs = permissions(&flow, "start");
    let buttons = html! {
        a.button href=(Url::topic(flow.store()).join("queues")) { "Queues" }
        @if latest.is_ok() { (viewer.button("Start", Style::Plain, &start, &start_needs).await) }
    };
    let body = html! {
        (parts::header(Some(("Flows", "/flows")), name, &filter::command(viewer), buttons))
        (description)
        @for it in &findings { (finding(it)) }
        (counts::unknown_notice(std::slice::from_ref(&counts)))
        (tabs(viewer, &filter, counts.as_ref()))
        details #find .more open[filter::is_narrowed(viewer)] {
            summary { "Find by key, step, tenant or age" }
            (filter::form(viewer))
            div #tools .tools {
                (parts::key_form(&Url::flow(name).join("instance"), "Open an instance by its key"))
            }
        }
        @if let (Some(state), Some(counts)) = (filter.state, &counts) {
            (steps(viewer, state, counts))
        }
        @if !listing.instances.is_empty() && !verbs.is_empty() {
            div #bulk .tools {
                span.muted { "For all that match:" }
                (bulk_buttons(viewer, &flow, &verbs, false).await)
            }
        }
        (instances)
        (pager(viewer, &listing))
    };
    Reply::page(name, Refresh::MODERATE, body)
}

fn description(version: u64, definition: &Definition) -> Html {
    let outline = definition.outline();
    let rows = outline.iter().map(|step| {
        let undo = html! {
            @if let Some(action) = &step.compensation { code { (action) } " " }
            @if step.is_pivot { span.muted { "point of no return" } }
        };
        row![step.id, parts::sentence(&step.text), undo]
    });
    html! {
        details #definition .more {
            summary {
                (shown::counted(outline.len(), "step")) " · Version " (version)
                @for text in definition.name.iter().chain(&definition.description) {
                    " · " (text)
                }
            }
            (parts::table("Definition", &["Step|mono", "What it does|lines", "Undo|lines"], rows))
        }
    }
}

/// This list from its start, with one parameter replaced.
fn url_with(viewer: &Viewer, name: &str, value: &str) -> Url {
    let others = Vec::from_iter(PARAMETERS.into_iter().filter(|it| *it != name));
    viewer.url(&others).with(name, value)
}

/// A state has a tab unless it is known to have no instances.
fn tabs(viewer: &Viewer, filter: &Filter, counts: Option<&Counts>) -> Html {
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
fn steps(viewer: &Viewer, state: FlowState, counts: &Counts) -> Html {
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

/// Whether a verb suits an instance, as far as its label shows.
pub(crate) fn accepts(state: FlowState, is_overdue: bool, verb: &str) -> bool {
    state.verbs().contains(&verb) || (is_overdue && verb == "retry")
}

fn is_pickable(instance: &Summary) -> bool {
    PICK_VERBS.iter().any(|verb| accepts(instance.state, instance.is_overdue, verb))
}

async fn bulk_buttons(viewer: &Viewer, flow: &Flow, verbs: &[&str], is_for_picks: bool) -> Html {
    let url = Url::flow(flow.name()).join("send-all").keep(&viewer.query, &PARAMETERS);
    let url = url.with_flag(PICKED, is_for_picks);
    html! {
        @for verb in verbs {
            @let needs = permissions(flow, verb);
            @let style = if *verb == "retry" { Style::Primary } else { Style::Plain };
            (viewer.button(label(verb), style, &url.with("verb", verb), &needs).await)
        }
    }
}

async fn instances(viewer: &Viewer, flow: &Flow, listed: &[Summary]) -> Html {
    if listed.is_empty() {
        let text = "An instance is one run of the flow.";
        let command = format!("quipu flow start {}", flow.name());
        return parts::empty("flows", "No such instances", text, &command);
    }

    let mut verbs = PICK_VERBS.to_vec();
    verbs.retain(|verb| listed.iter().any(|it| accepts(it.state, it.is_overdue, verb)));
    let has_picks = !verbs.is_empty() && !viewer.is_read_only;
    let table = rows::table(viewer, flow, listed, has_picks).await;
    if !has_picks {
        return table;
    }
    picks::around(bulk_buttons(viewer, flow, &verbs, true).await, table)
}

fn pager(viewer: &Viewer, listing: &Listing) -> Html {
    let url = viewer.url(&PARAMETERS);
    html! {
        nav.pager aria-label="Pages" {
            @if listing.cursor.is_some() {
                span.muted { "More match than these " (listing.instances.len()) }
            }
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
pub(super) fn state_label(state: impl ToString) -> Html {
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

pub(crate) fn status(state: FlowState) -> Html {
    tone(state).status(state_label(state))
}

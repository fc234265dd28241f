//! One instance of a flow: why it failed or waits, and its steps on a time axis.

mod attempts;
pub(crate) mod history;
mod requests;

use maud::{Html, html};
use quipu_client::TimestampMs;
use quipu_gateway::Result;
use quipu_insight::flows;
use quipu_workflow::{
    Flow, FlowEvent, FlowState, Instance, StepState, StepStatus, Wait, WaitReason,
};

use self::attempts::{Attempt, Axis};
use super::flows::{state_label, status, tone};
use super::record::value_tree;
use crate::parts::{self, Tone, figure};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};

/// Maximum number of attempts that are shown for a step.
const ATTEMPTS_MAX: usize = 20;
/// The length of an output or an error in a step. The history has the rest.
const TEXT_CHARS: usize = 1_000;

/// The label of the button for a verb.
pub(crate) fn label(verb: &str) -> &'static str {
    match verb {
        "signal" => "Send a signal",
        "cancel" => "Cancel and undo",
        "retry" => "Retry",
        "skip" => "Skip",
        "undo" => "Undo",
        _ => "Terminate",
    }
}

/// The permissions for a verb. That for a signal depends on its name, so only the node checks it.
pub(super) fn permissions(flow: &Flow, verb: &str) -> Vec<String> {
    if verb == "signal" { Vec::new() } else { vec![format!("request:{}/{verb}", flow.store())] }
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let flow = viewer.session.flow(&viewer.name)?;
    let instance = flow.get_even_if_undefined(&viewer.text("key")).await?;
    let Instance { id, key, state, started_at, .. } = &instance;

    let parent = Url::flow(flow.name());
    let send = parent.join("send").with("key", key).with("state", state);
    let verbs = instance.verbs.iter().filter(|it| **it != "signal" || !instance.signals.is_empty());
    let buttons = html! {
        @for verb in verbs.rev() {
            @let url = send.with("verb", verb);
            @let needs = permissions(&flow, verb);
            @let style = if *verb == "retry" { Style::Primary } else { Style::Plain };
            (viewer.button(label(verb), style, &url, &needs).await)
        }
    };

    let end = if state.is_finished() { instance.updated_at } else { instance.now };
    let duration = shown::age(end.get().abs_diff(started_at.get()));
    let history = html! {
        a href=(Url::stream(flow.store(), key)) {
            (shown::counted(instance.history.len(), "event"))
        }
    };
    let command = format!("quipu flow get {}", shown::operand(id));
    let is_past_pivot = instance.is_past_pivot && !state.is_finished();
    let pivot = if is_past_pivot { "past the point of no return" } else { "" };

    let body = html! {
        (parts::header(Some((flow.name(), &parent.to_string())), key, &command, buttons))
        (history::tabs(viewer, key))
        (reason(&instance))
        div.figures.compact {
            (figure("State", status(*state), pivot))
            (figure("Duration", duration, html! { "from " (shown::time(*started_at)) }))
            @if !matches!(state, FlowState::Pending | FlowState::Rejected) {
                (figure("Version", instance.version, ""))
            }
            @if let Some(tenant) = &instance.tenant {
                (figure("Tenant", tenant, ""))
            }
        }
        h2 {
            "Steps"
            span.muted {
                (history) " · "
                a href=(Url::trace(&instance.correlation_id)) { "Trace" }
            }
        }
        (steps(&instance))
        (requests::section(flow.store(), &instance))
        @if let Some(result) = instance.result.as_ref().filter(|it| **it != instance.input) {
            h2 { "Result" }
            (value_tree(&result.to_string()))
        }
        h2 { "Input" }
        (value_tree(&instance.input.to_string()))
    };
    let refresh = if state.is_finished() { Refresh::Never } else { Refresh::LIVE };
    Reply::page(id, refresh, body)
}

fn reason(instance: &Instance) -> Html {
    use WaitReason::{Deferred, Lost, NoWorker, QueueFull, Unknown};
    let is_stalled = instance
        .waits
        .iter()
        .any(|it| matches!(it.reason, NoWorker | Deferred | QueueFull | Lost | Unknown));
    let tone = match tone(instance.state) {
        tone @ (Tone::Broken | Tone::Warning) => tone,
        Tone::Good | Tone::Note if is_stalled || instance.is_overdue => Tone::Warning,
        Tone::Good | Tone::Note => Tone::Note,
    };

    html! {
        @if instance.error.is_some() || !instance.waits.is_empty() || instance.is_overdue {
            (tone.notice(html! {
                @if let Some(error) = instance.compensation_error() {
                    strong {
                        "The compensation of " (instance.failed_step.as_deref().unwrap_or("a step"))
                        " has failed: " (shown::cut(error, TEXT_CHARS))
                    }
                    @if let Some(cause) = &instance.error {
                        p { "Why it started: " (shown::cut(cause, TEXT_CHARS)) }
                    }
                } @else if let Some(error) = &instance.error {
                    strong { (parts::sentence(&shown::cut(error, TEXT_CHARS))) }
                }
                @if instance.is_overdue {
                    p { "The instance is overdue. If workers run, Retry schedules its tasks again." }
                }
                @for wait in &instance.waits { (wait_line(instance, wait)) }
            }))
        }
    }
}

fn wait_line(instance: &Instance, wait: &Wait) -> Html {
    // The headline already names the step and its failure.
    if instance.compensation_error().is_some()
        && let Some(advice) = wait.message.strip_prefix("a compensation has failed: ")
    {
        return html! { p { (parts::sentence(&format!("{advice}."))) } };
    }
    html! {
        p {
            @if let Some(step) = flows::waiting_step(instance, wait) {
                (parts::sentence(&format!("at `{step}`: {}", wait.message)))
            } @else {
                (parts::sentence(&wait.message))
            }
            @if let Some(until) = wait.until {
                span.muted { "Until " (shown::time(until)) }
            }
        }
    }
}

/// A row of the time axis: a step, or its compensation.
struct Lane<'i> {
    step: &'i StepStatus,
    is_undo: bool,
}

/// The steps in the order of the definition, and then the compensations in the order of their start.
fn steps(instance: &Instance) -> Html {
    let attempts = attempts::of(instance);
    let axis = Axis::new(&attempts);

    let mut lanes = Vec::from_iter(instance.steps.iter().map(|step| Lane { step, is_undo: false }));
    for undo in attempts.iter().filter(|attempt| attempt.is_undo) {
        let has_lane = lanes.iter().any(|lane| lane.is_undo && lane.step.id == undo.step);
        if !has_lane && let Some(step) = instance.steps.iter().find(|step| step.id == undo.step) {
            lanes.push(Lane { step, is_undo: true });
        }
    }

    html! {
        (axis.ruler())
        @for lane in lanes {
            (render_lane(instance, lane, &attempts, &axis))
        }
        (axis.legend())
    }
}

/// The last event that gave a step a result, or removed its result.
fn ending<'i>(instance: &'i Instance, step: &StepStatus) -> Option<&'i FlowEvent> {
    let events = instance.history.iter().rev().map(|it| &it.event);
    events.filter(|it| it.step() == Some(step.id.as_str())).find(|event| {
        matches!(
            event,
            FlowEvent::StepFailed { .. }
                | FlowEvent::StepSucceeded { .. }
                | FlowEvent::ItemsSucceeded { .. }
                | FlowEvent::SignalConsumed { .. }
                | FlowEvent::StepResolved { .. }
                | FlowEvent::StepRetried { .. }
        )
    })
}

fn remarks(step: &StepStatus) -> Html {
    // The id of an item, such as `stock[7]`, names its parent.
    let parent = step.parent.as_ref().filter(|_| !step.id.ends_with(']'));
    html! {
        @if let Some(parent) = parent {
            span.muted { " in " (parent) }
        }
        @if step.is_pivot {
            span.muted { " pivot" }
        }
        @if step.is_in_doubt { " " (Tone::Warning.status("effect unknown")) }
    }
}

fn render_lane(
    instance: &Instance,
    Lane { step, is_undo }: Lane<'_>,
    all_attempts: &[Attempt<'_>],
    axis: &Axis,
) -> Html {
    let attempts: Vec<&Attempt<'_>> = all_attempts
        .iter()
        .filter(|attempt| attempt.step == step.id && attempt.is_undo == is_undo)
        .collect();
    let ending = if is_undo { None } else { ending(instance, step) };
    let failure = match ending {
        Some(FlowEvent::StepFailed { error, .. }) => Some(error.as_str()),
        _ => None,
    };
    let is_resolved = matches!(ending, Some(FlowEvent::StepResolved { .. }));
    let has_succeeded = is_resolved
        || matches!(ending, Some(FlowEvent::ItemsSucceeded { .. }))
        || attempts.iter().any(|it| it.tone == Tone::Good);

    let (tone, state) = match step.state {
        StepState::Compensated if is_undo => (Tone::Good, step.state),
        StepState::CompensationFailed if is_undo => (Tone::Broken, step.state),
        state if is_undo => (Tone::Note, state),
        // `step.state` is the state of the compensation, if there is one. The result of the step
        // itself then follows from the history.
        _ if failure.is_some() => (Tone::Broken, StepState::Failed),
        _ if has_succeeded => (Tone::Good, StepState::Succeeded),
        StepState::Succeeded => (Tone::Good, step.state),
        StepState::Pending | StepState::Running | StepState::Skipped => (Tone::Note, step.state),
        StepState::Failed
        | StepState::Cancelled
        | StepState::Compensating
        | StepState::Compensated
        | StepState::CompensationFailed
        | StepState::CompensationSkipped => (Tone::Note, StepState::Cancelled),
    };

    let latest_attempts = &attempts[attempts.len().saturating_sub(ATTEMPTS_MAX)..];
    let error = if tone == Tone::Good {
        None
    } else {
        failure.or_else(|| latest_attempts.iter().rev().find_map(|attempt| attempt.error))
    };
    let label = if is_resolved {
        state_label("counted as done")
    } else if state == StepState::Pending {
        state_label("not started")
    } else {
        state_label(state)
    };
    let action = attempts.last().map(|it| it.action).or(step.action.as_deref()).unwrap_or("none");
    let duration = attempts
        .first()
        .zip(attempts.last())
        .map(|(first, last)| shown::age(last.end.abs_diff(first.start)));

    // A refresh preserves whether the element with an id is expanded. The id therefore includes
    // whether there is an error, so that a lane opens when its step fails.
    html! {
        details.lane
            id={ "lane-" (step.id) "-" (is_undo) "-" (error.is_some()) }
            open[error.is_some()]
        {
            summary {
                span.mono {
                    @if is_undo {
                        span.muted { "undo " }
                    }
                    (step.id)
                    (remarks(step))
                }
                (axis.bars(latest_attempts))
                (tone.status(label))
                span.num.muted {
                    @if attempts.len() > 1 { (attempts.len()) " attempts, " }
                    (duration.unwrap_or_default())
                }
            }
            @if let Some(error) = error {
                p.error { (shown::cut(error, TEXT_CHARS)) }
            }
            dl {
                @if let Some(name) = &step.name {
                    dt { "Name" }
                    dd { (name) }
                }
                @if let Some(first) = attempts.first() {
                    dt { "Started" }
                    dd { (shown::time(TimestampMs::new(first.start))) }
                }
                dt { "Action" }
                dd.mono { (action) }
                @if error.is_some() {
                    dt { "Input" }
                    dd.mono { (shown::cut(&instance.input.to_string(), TEXT_CHARS)) }
                }
                @if let Some(output) = step.output.as_ref().filter(|it| !it.is_null()) {
                    dt {
                        @if is_undo { "Undoes" } @else { "Output" }
                    }
                    dd.mono { (shown::cut(&output.to_string(), TEXT_CHARS)) }
                }
            }
        }
    }
}

//! One instance of a flow: why it failed or waits, and its steps on a time axis.

mod attempts;

use maud::{Markup, html};
use quipu_gateway::Result;
use quipu_insight::flows;
use quipu_workflow::{FlowEvent, FlowState, Instance, StepState, StepStatus, WaitReason};

use self::attempts::{Attempt, Axis};
use super::flows::{status, word};
use super::record::value_tree;
use crate::parts::{self, Tone, figure};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// The attempts of a step that are shown.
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
        _ => "Terminate",
    }
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let flow = viewer.session.flow(&viewer.name)?;
    let instance = flow.get_even_if_undefined(&viewer.text("key")).await?;
    let Instance { id, key, state, started_at, .. } = &instance;

    let parent = Url::flow(flow.name());
    let needs = [format!("publish:{}", flow.store())];
    let buttons = html! {
        @for verb in instance.verbs.iter().rev() {
            @let url = parent.join("send").with("key", key).with("verb", verb);
            @let class = if *verb == "retry" { "primary" } else { "" };
            (viewer.button(label(verb), class, &url, &needs).await)
        }
    };

    let end = if state.is_finished() { instance.updated_at } else { instance.now };
    let duration = shown::age(end.get().abs_diff(started_at.get()));
    let history = html! {
        a href=(Url::stream(flow.store(), key)) {
            (shown::counted(instance.history.len(), "event"))
        }
    };
    let line = format!("quipu flow get {}", shown::quoted(id));

    let body = html! {
        (parts::header(Some((flow.name(), &parent.to_string())), key, &line, buttons))
        (reason(&instance))
        div.figures.compact {
            (figure("State", status(*state), ""))
            (figure("Duration", duration, html! { "from " (shown::time(*started_at)) }))
            (figure("Version", instance.version, ""))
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
        h2 { "Input" }
        (value_tree(&instance.input.to_string()))
    };
    Reply::page(id, (!state.is_finished()).then_some(2), body)
}

fn reason(instance: &Instance) -> Markup {
    use WaitReason::{Deferred, Lost, NoWorker, QueueFull, Unknown};
    let is_stuck = instance
        .waits
        .iter()
        .any(|it| matches!(it.reason, NoWorker | Deferred | QueueFull | Lost | Unknown));
    let tone = match instance.state {
        FlowState::CompensationFailed | FlowState::Failed => Tone::Broken,
        FlowState::Compensating | FlowState::Compensated => Tone::Warning,
        FlowState::Running if is_stuck => Tone::Warning,
        FlowState::Running | FlowState::Completed | FlowState::Terminated => Tone::Note,
    };

    html! {
        @if instance.error.is_some() || !instance.waits.is_empty() {
            (tone.notice(html! {
                @if let Some(error) = &instance.error {
                    strong { (parts::sentence(&shown::cut(error, TEXT_CHARS))) }
                }
                @for it in &instance.waits {
                    p.state {
                        @if let Some(step) = flows::waiting_step(instance, it) {
                            code { (step) }
                        }
                        (parts::sentence(&it.message))
                        @if let Some(until) = it.until {
                            span { "(until " (shown::time(until)) ")" }
                        }
                    }
                }
            }))
        }
    }
}

/// The steps in the order of the definition, and then the compensations in the order of their start.
fn steps(instance: &Instance) -> Markup {
    let attempts = attempts::of(instance);
    let axis = Axis::new(&attempts);
    let mut lanes = Vec::from_iter(instance.steps.iter().map(|it| (it, false)));
    for undo in attempts.iter().filter(|it| it.is_undo) {
        if !lanes.iter().any(|(step, is_undo)| *is_undo && step.id == undo.step) {
            lanes.extend(instance.steps.iter().find(|it| it.id == undo.step).map(|it| (it, true)));
        }
    }

    html! {
        @for (step, is_undo) in lanes {
            @let own = Vec::from_iter(
                attempts.iter().filter(|it| it.step == step.id && it.is_undo == is_undo),
            );
            (lane(instance, step, is_undo, &own, &axis))
        }
        (axis.legend())
    }
}

fn lane(
    instance: &Instance,
    step: &StepStatus,
    is_undo: bool,
    all: &[&Attempt<'_>],
    axis: &Axis,
) -> Markup {
    let events =
        instance.history.iter().map(|it| &it.event).filter(|it| it.step() == Some(&step.id));
    let failure = events.rev().find_map(|it| match (it, is_undo) {
        (FlowEvent::StepFailed { error, .. }, false) => Some(error),
        _ => None,
    });

    let (tone, state) = match step.state {
        StepState::Compensated if is_undo => (Tone::Good, step.state),
        StepState::CompensationFailed if is_undo => (Tone::Broken, step.state),
        state if is_undo => (Tone::Note, state),
        // The step's own state is that of its compensation, if it has one.
        _ if failure.is_some() => (Tone::Broken, StepState::Failed),
        _ if all.iter().any(|it| it.tone == Tone::Good) => (Tone::Good, StepState::Succeeded),
        StepState::Succeeded => (Tone::Good, step.state),
        StepState::Pending | StepState::Running | StepState::Skipped => (Tone::Note, step.state),
        StepState::Failed
        | StepState::Cancelled
        | StepState::Compensating
        | StepState::Compensated
        | StepState::CompensationFailed
        | StepState::CompensationSkipped => (Tone::Note, StepState::Cancelled),
    };

    let attempts = &all[all.len().saturating_sub(ATTEMPTS_MAX)..];
    let error =
        failure.map(String::as_str).or_else(|| attempts.iter().rev().find_map(|it| it.error));
    let error = if tone == Tone::Good { None } else { error };
    let label = if state == StepState::Pending { word("not started") } else { word(state) };
    let action = all.last().map(|it| it.action).or(step.action.as_deref()).unwrap_or("none");
    let took =
        all.first().zip(all.last()).map(|(first, last)| shown::age(last.end.abs_diff(first.start)));

    // A refresh keeps a lane open or closed, so a lane that has just failed needs a new id.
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
                    @if let Some(parent) = &step.parent {
                        span.muted { " in " (parent) }
                    }
                }
                (axis.bars(attempts))
                (tone.status(label))
                span.num.muted {
                    @if all.len() > 1 { (all.len()) " attempts, " }
                    (took.unwrap_or_default())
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

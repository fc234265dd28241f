//! Sends a signal or an operator's verb to an instance.

pub(crate) mod bulk;
pub(crate) mod start;

use axum::http::StatusCode;
use maud::{Html, html};
use quipu_gateway::{Problem, Result};
use quipu_insight::flows::effect_in;
use quipu_workflow::{Flow, FlowEvent, FlowState, Instance, Purpose, Verb, check_integers};
use serde_json::{Value, json};

use super::{Change, Outcome, area, hidden, input};
use crate::oidc::random_text;
use crate::pages::flows::status;
use crate::pages::instance::label;
use crate::parts::{self, Tone};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// The field with the id that a preview chooses, so that a repeated submission has no second effect.
const REQUEST_ID: &str = "request";

pub(crate) async fn send(viewer: &Viewer) -> Result<Reply> {
    let flow = viewer.session.flow(&viewer.name)?;
    if !fits_form(&viewer.text("key")) {
        return Err(Problem::invalid("key", "it has a control character: use `quipu flow`"));
    }
    let signals = if viewer.text("verb") == "signal" {
        Box::pin(flow.get(&viewer.text("key"))).await?.signals
    } else {
        Vec::new()
    };
    let (change, carried) = dialog(viewer, &["key", "state"], &signals);
    let act = async |is_confirmed: bool| {
        let verb = parse_verb(viewer)?;
        let instance = Box::pin(flow.get_even_if_undefined(&viewer.text("key"))).await?;
        if is_confirmed {
            return Box::pin(apply(viewer, &flow, &instance, verb)).await;
        }
        Ok(preview(&instance, &verb, &carried))
    };
    change.run(act).await
}

/// A browser changes line breaks and NUL in a field, which would then name another instance.
fn fits_form(key: &str) -> bool {
    !key.contains(char::is_control)
}

fn preview(instance: &Instance, verb: &Verb, carried: &Html) -> Outcome {
    if let Some(warning) = signal_warning(verb, &instance.signals, "this instance") {
        return Outcome::Preview(warning, None);
    }

    let is_allowed = instance.verbs.contains(&verb.name());
    let outcome = if is_allowed {
        effect_in(Some(instance.state), verb)
    } else {
        "is not possible in that state"
    };
    let preview = html! {
        dl {
            dt { "Instance" }
            dd.mono { (instance.id) }
            dt { "State" }
            dd { (status(instance.state)) }
            @if let Some(step) = &instance.failed_step {
                dt { "Step" }
                dd.mono { (step) }
            }
            @if let Some(action) = failed_compensation(instance) {
                dt { "Failed compensation" }
                dd.mono { (action) }
            }
            (details(verb))
        }
        (Tone::Warning.notice(parts::sentence(&format!("This {outcome}."))))
        (carried)
        (hidden("seen", situation(instance)))
        (hidden(REQUEST_ID, random_text()))
    };
    Outcome::Preview(preview, is_allowed.then(|| label(verb.name()).to_owned()))
}

/// The action that has failed to undo a step.
fn failed_compensation(instance: &Instance) -> Option<&str> {
    if instance.state != FlowState::CompensationFailed {
        return None;
    }
    instance.history.iter().rev().find_map(|entry| {
        let FlowEvent::Task(task) = &entry.event else { return None };
        let is_failed_step = task.step.as_deref() == instance.failed_step.as_deref();
        (is_failed_step && task.purpose == Purpose::Undo).then_some(task.action.as_str())
    })
}

/// Warns of a signal that is not among those for which `subject` waits.
fn signal_warning(verb: &Verb, signals: &[String], subject: &str) -> Option<Html> {
    let Verb::Signal { name, .. } = verb else { return None };
    let awaited = if signals.is_empty() { "none".to_owned() } else { signals.join(", ") };
    let text =
        format!("No step of {subject} waits for \"{name:.64}\". Awaited signals: {awaited}.");
    (!signals.contains(name)).then(|| Tone::Warning.notice(text))
}

/// What the effect of a verb depends on. Other progress since the preview is harmless.
fn situation(instance: &Instance) -> String {
    let step = instance.failed_step.as_deref().unwrap_or_default();
    format!("{} {step} {}", instance.state, instance.is_past_pivot)
}

async fn apply(viewer: &Viewer, flow: &Flow, instance: &Instance, verb: Verb) -> Result<Outcome> {
    if viewer.text("seen") != situation(instance) {
        let why = "the instance has changed since the preview, so nothing was sent: start again";
        return Err(Problem::invalid("seen", why).status(StatusCode::CONFLICT));
    }

    let request_id: Option<String> = viewer.get(REQUEST_ID)?;
    let text = match flow.send(&instance.id, verb, request_id.as_deref()).await?.state {
        Some(state) => html! { "The state is now " (status(state)) },
        None => html! { "The request is stored. A worker of the flow will accept or reject it." },
    };
    Ok(Outcome::done(text, Some(Url::instance(flow.name(), &instance.key))))
}

/// The dialog of a verb, whose target is in the named parameters. Also returns the hidden fields that
/// each outcome must have. There are none if the dialog's own fields carry the target.
fn dialog<'v>(viewer: &'v Viewer, target: &[&str], signals: &[String]) -> (Change<'v>, Html) {
    let target = html! { (viewer.hidden(target)) (viewer.hidden(&["verb"])) };
    let (fields, carried) = match fields(viewer, signals) {
        Some(fields) => (Some(html! { (target) (fields) }), html! {}),
        None => (None, target),
    };

    let verb = viewer.text("verb");
    let is_destructive = !["signal", "retry"].contains(&verb.as_str());
    (Change { is_destructive, ..Change::new(viewer, label(&verb), fields) }, carried)
}

fn fields(viewer: &Viewer, signals: &[String]) -> Option<Html> {
    // A skipped compensation has no output.
    let is_paused = matches!(viewer.text("state").parse::<FlowState>(), Ok(FlowState::Paused));
    match viewer.text("verb").as_str() {
        "signal" => Some(html! {
            (signal_list(viewer.text("signal").trim(), signals))
            (area("Data", "data", &viewer.text("data"), "JSON", 4))
        }),
        "skip" if is_paused => {
            Some(area("Output of the step", "output", &viewer.text("output"), "JSON, optional", 4))
        }
        "cancel" | "terminate" => Some(input("Reason", "reason", &viewer.text("reason"), "none")),
        _ => None,
    }
}

/// The chosen signal stays selected even if it is not awaited, so that no other one is sent.
fn signal_list(chosen: &str, signals: &[String]) -> Html {
    let mut names: Vec<&str> = Vec::new();
    for name in signals.iter().map(String::as_str).chain([chosen]) {
        if !name.is_empty() && !names.contains(&name) {
            names.push(name);
        }
    }
    html! {
        label {
            "Signal"
            select name="signal" {
                @for name in names {
                    option value=(name) selected[name == chosen] { (name) }
                }
            }
        }
    }
}

/// The data of a verb, as entries of a description list.
fn details(verb: &Verb) -> Html {
    let (term, text) = match verb {
        Verb::Signal { name, data } => ("Signal", Some(format!("{name} {data}"))),
        Verb::Skip { output } => ("Output", output.as_ref().map(Value::to_string)),
        Verb::Cancel { reason } | Verb::Terminate { reason } => ("Reason", reason.clone()),
        Verb::Retry | Verb::Undo => return html! {},
    };
    html! {
        @if let Some(text) = text {
            dt { (term) }
            dd.mono { (text) }
        }
    }
}

fn parse_verb(viewer: &Viewer) -> Result<Verb> {
    Ok(match viewer.text("verb").as_str() {
        "signal" => {
            let data = parse_json(viewer, "data")?.unwrap_or_else(|| json!({}));
            Verb::Signal { name: viewer.text("signal").trim().to_owned(), data }
        }
        "cancel" => Verb::Cancel { reason: viewer.get("reason")? },
        "retry" => Verb::Retry,
        "skip" => Verb::Skip { output: parse_json(viewer, "output")? },
        "undo" => Verb::Undo,
        "terminate" => Verb::Terminate { reason: viewer.get("reason")? },
        _ => {
            let why = "use signal, cancel, retry, skip, undo or terminate";
            return Err(Problem::invalid("verb", why));
        }
    })
}

fn parse_json(viewer: &Viewer, field: &str) -> Result<Option<Value>> {
    let Some(text) = viewer.get::<String>(field)? else { return Ok(None) };
    let value = quipu_json::from_str(&text).map_err(|why| Problem::invalid(field, why))?;
    check_integers(text.as_bytes())?;
    Ok(Some(value))
}

//! Sends a signal or an operator's verb to an instance.

use axum::http::StatusCode;
use maud::html;
use quipu_gateway::{Problem, Result};
use quipu_insight::flows::effect;
use quipu_workflow::{Verb, check_integers};

use super::{Change, Outcome, area, hidden, input};
use crate::pages::flows::status;
use crate::pages::instance::label;
use crate::parts::Tone;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn send(viewer: &Viewer) -> Result<Reply> {
    let flow = viewer.session.flow(&viewer.name)?;
    let key = viewer.text("key");
    let verb_name = viewer.text("verb");
    let fields = match verb_name.as_str() {
        "signal" => Some(html! {
            (input("Signal", "signal", &viewer.text("signal"), "approved"))
            (area("Data", "data", &viewer.text("data"), "JSON", 4))
        }),
        "cancel" | "terminate" => Some(input("Reason", "reason", &viewer.text("reason"), "none")),
        _ => None,
    };
    let target = viewer.hidden(&["key", "verb"]);

    let act = async |is_confirmed: bool| {
        let verb = parse_verb(viewer)?;
        let instance = flow.get_even_if_undefined(&key).await?;

        // What a verb does depends on the instance's state and its failed step, so both must be as
        // in the preview. Other progress of the instance is harmless.
        let state_token =
            format!("{} {}", instance.state, instance.failed_step.as_deref().unwrap_or_default());
        if is_confirmed && viewer.text("seen") != state_token {
            let why =
                "the instance has changed since the preview, so nothing was sent: start again";
            return Err(Problem::invalid("seen", why).status(StatusCode::CONFLICT));
        }

        if is_confirmed {
            let state = flow.send(&key, verb, None).await?;
            let text = html! { "The state is now " (status(state)) };
            return Ok(Outcome::done(text, Some(Url::instance(flow.name(), &key))));
        }

        let is_allowed = instance.verbs.contains(&verb_name.as_str());
        let outcome = if is_allowed { effect(&verb) } else { "is not possible in that state" };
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
                @if let Verb::Signal { name, data } = &verb {
                    dt { "Signal" }
                    dd.mono { (name) " " (data) }
                }
                @if viewer.has("reason") {
                    dt { "Reason" }
                    dd { (viewer.text("reason")) }
                }
            }
            (Tone::Warning.notice(format!("This {outcome}.")))
            @if fields.is_none() { (target) }
            (hidden("seen", state_token))
        };
        Ok(Outcome::Preview(preview, is_allowed.then(|| label(&verb_name).to_owned())))
    };

    let change = Change::new(
        viewer,
        label(&verb_name),
        fields.as_ref().map(|fields| html! { (target) (fields) }),
    );
    let is_destructive = !["signal", "retry"].contains(&verb_name.as_str());
    Change { is_destructive, ..change }.run(act).await
}

fn parse_verb(viewer: &Viewer) -> Result<Verb> {
    Ok(match viewer.text("verb").as_str() {
        "signal" => {
            let data = viewer.get("data")?.unwrap_or_else(|| serde_json::json!({}));
            check_integers(viewer.text("data").as_bytes())?;
            Verb::Signal { name: viewer.text("signal").trim().to_owned(), data }
        }
        "cancel" => Verb::Cancel { reason: viewer.get("reason")? },
        "retry" => Verb::Retry,
        "skip" => Verb::Skip,
        "terminate" => Verb::Terminate { reason: viewer.get("reason")? },
        _ => return Err(Problem::invalid("verb", "use signal, cancel, retry, skip or terminate")),
    })
}

//! Starts an instance.

use axum::http::StatusCode;
use maud::html;
use quipu_client::ErrorCode;
use quipu_gateway::{Problem, Result};
use quipu_workflow::Flow;
use serde_json::{Value, json};

use super::{REQUEST_ID, parse_json};
use crate::changes::{Change, Outcome, area, hidden, input};
use crate::oidc::random_text;
use crate::parts::Tone;
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

pub(crate) async fn start(viewer: &Viewer) -> Result<Reply> {
    let flow = viewer.session.flow(&viewer.name)?;
    let fields = html! {
        (input("Key", "key", &viewer.text("key"), "random"))
        (area("Input", "input", &viewer.text("input"), "JSON", 6))
        (input("Tenant", "tenant", &viewer.text("tenant"), "none"))
    };
    let act = async |is_confirmed: bool| {
        if !may_read(viewer, &flow).await {
            viewer.require(&format!("request:{}/start", flow.store())).await?;
        }
        let data = parse_json(viewer, "input")?.unwrap_or_else(|| json!({}));
        if is_confirmed {
            return Box::pin(apply(viewer, &flow, &data)).await;
        }
        Box::pin(preview(viewer, &flow, &data)).await
    };
    Change::new(viewer, format!("Start {}", viewer.name), Some(fields)).run(act).await
}

/// The default follows from the preview's id, so a repeated submission starts no second instance.
fn key_of(viewer: &Viewer, request_id: &str) -> String {
    match viewer.text("key").trim() {
        "" => format!("console-{request_id:.12}"),
        key => key.to_owned(),
    }
}

/// A starter needs only the permission to request a start.
async fn may_read(viewer: &Viewer, flow: &Flow) -> bool {
    let events = format!("subscribe:{}", flow.store());
    let definition = format!("subscribe:flow.{}.definition", flow.name());
    viewer.session.may(&events).await && viewer.session.may(&definition).await
}

async fn exists(flow: &Flow, key: &str) -> Result<bool> {
    match flow.status(key).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Some(ErrorCode::UnknownInstance) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

async fn preview(viewer: &Viewer, flow: &Flow, data: &Value) -> Result<Outcome> {
    let request_id = random_text();
    let key = key_of(viewer, &request_id);
    let (version, warning) = if may_read(viewer, flow).await {
        let (version, definition) = flow.definition().await?;
        if exists(flow, &key).await? {
            let link = shown::link(&Url::instance(flow.name(), &key), &key);
            let text = html! { "The instance " (link) " exists. Use another key." };
            return Ok(Outcome::Preview(Tone::Warning.notice(text), None));
        }
        let steps = Vec::from_iter(definition.outline().into_iter().map(|it| it.id)).join(", ");
        (Some(version), format!("This runs the steps of version {version}: {steps}."))
    } else {
        let text = "This runs the latest version, unless the key is in use. You may read neither.";
        (None, text.to_owned())
    };

    let preview = html! {
        dl {
            dt { "Key" }
            dd.mono { (key) }
            dt { "Input" }
            dd.mono { (data) }
            @if viewer.has("tenant") {
                dt { "Tenant" }
                dd { (viewer.text("tenant")) }
            }
        }
        (Tone::Warning.notice(warning))
        @if let Some(version) = version { (hidden("version", version)) }
        (hidden(REQUEST_ID, &request_id))
    };
    Ok(Outcome::Preview(preview, Some("Start".to_owned())))
}

async fn apply(viewer: &Viewer, flow: &Flow, data: &Value) -> Result<Outcome> {
    let is_reader = may_read(viewer, flow).await;
    let version = if is_reader { Some(flow.definition().await?.0) } else { None };
    if viewer.get::<u64>("version")? != version || !viewer.has(REQUEST_ID) {
        let why = "the flow has changed since the preview, so nothing was started: preview again";
        return Err(Problem::invalid("version", why).status(StatusCode::CONFLICT));
    }

    let request_id = viewer.text(REQUEST_ID);
    let key = key_of(viewer, &request_id);
    let mut start = flow.start(data).key(&key).request_id(request_id);
    if let Some(tenant) = viewer.get::<String>("tenant")? {
        start = start.tenant(tenant);
    }
    let sent = Box::pin(start.send()).await?;

    let text = match sent.state {
        Some(_) => format!("Started {}.", sent.id),
        None => format!("The start of {} is stored. A worker will accept or reject it.", sent.id),
    };
    Ok(Outcome::done(text, is_reader.then(|| Url::instance(flow.name(), &key))))
}

//! The log filter: its syntax, and changes while the node runs.

use std::sync::OnceLock;
use std::time::Duration;

use quipu_broker::Broker;
use quipu_runtime::{LOG_ALWAYS, OnExit, TaskGroup};
use tokio::sync::watch;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::{EnvFilter, Registry, reload};

static HANDLE: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// A filter that replaces the configured one for some time.
#[derive(Clone)]
struct TemporaryFilter {
    filter: String,
    duration: Duration,
}

/// Parses a filter. A single word must be a level. `EnvFilter` would take a misspelled level for
/// the name of a module, and silence all others.
pub(crate) fn parse(text: &str) -> Result<EnvFilter, String> {
    EnvFilter::try_new(text).map_err(|error| error.to_string())?;
    for word in text.split(',').map(str::trim) {
        if !word.contains('=') && word.parse::<LevelFilter>().is_err() {
            return Err(format!(
                "{word:?} is not a level: write off, error, warn, info, debug, trace or \
                 MODULE=LEVEL"
            ));
        }
    }
    EnvFilter::try_new(format!("{text},{LOG_ALWAYS}=info")).map_err(|error| error.to_string())
}

/// The filter of the process's subscriber.
pub(crate) fn layer(text: &str) -> Result<reload::Layer<EnvFilter, Registry>, String> {
    let (layer, handle) = reload::Layer::new(parse(text)?);
    // If the handle is already set, an earlier subscriber is installed, and its handle must stay.
    let _ = HANDLE.set(handle);
    Ok(layer)
}

/// Lets operators change the filter for a limited time, until `tasks` is cancelled.
pub(crate) fn serve(broker: &Broker, configured: String, tasks: &TaskGroup) {
    let (sender, mut requests) = watch::channel(None::<TemporaryFilter>);
    let base = configured.clone();
    broker.add_log_control(move |directives, duration| {
        let filter = extend_filter(&base, directives)?;
        if directives.is_empty() {
            sender.send_replace(None);
        } else {
            sender.send_replace(Some(TemporaryFilter { filter: filter.clone(), duration }));
        }
        Ok(filter)
    });

    // Only this task applies filters, so the expiry of one filter cannot remove a later filter.
    tasks.spawn("log-filter", OnExit::Log, async move {
        while requests.changed().await.is_ok() {
            let mut current = requests.borrow_and_update().clone();
            while let Some(TemporaryFilter { filter, duration }) = current {
                apply(&filter);
                let seconds = duration.as_secs();
                tracing::info!(target: LOG_ALWAYS, filter, seconds, "the log filter is changed");
                current = match tokio::time::timeout(duration, requests.changed()).await {
                    Ok(Ok(())) => requests.borrow_and_update().clone(),
                    // The broker has stopped, or the filter has expired.
                    Ok(Err(_)) | Err(_) => None,
                };
            }

            apply(&configured);
            tracing::info!(target: LOG_ALWAYS, filter = configured, "the log filter is restored");
        }
    });
}

/// Turns off openraft's log before a normal stop, during which openraft would log an error for each
/// request in progress.
pub(crate) fn silence_openraft(configured: &str) {
    apply(&configured.replace("openraft=error", "openraft=off"));
}

/// Replaces the filter in use. Callers pass only texts that were validated before.
fn apply(text: &str) {
    if let (Some(handle), Ok(filter)) = (HANDLE.get(), parse(text)) {
        // This fails only if the process has another subscriber.
        let _ = handle.reload(filter);
    }
}

/// The configured filter with the directives of a request. These apply only to Quipu's modules and
/// to openraft, because the libraries for HTTP and TLS may log the credentials of clients.
fn extend_filter(configured: &str, requested: &str) -> Result<String, String> {
    let mut filter = configured.to_owned();
    for directive in requested.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        parse(directive)?;
        let (module, level) = directive.split_once('=').unwrap_or(("quipu", directive));
        let is_path = module.chars().all(|it| it.is_ascii_alphanumeric() || "_:".contains(it));
        if !is_path || !(module.starts_with("quipu") || module.starts_with("openraft")) {
            return Err(format!(
                "the name of a module must start with quipu or openraft, as in \
                 quipu_consensus=debug; for {module:?}, set log.filter and restart the node"
            ));
        }
        filter = format!("{filter},{module}={level}");
    }

    parse(&filter)?;
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_changes_the_level_of_quipu_and_openraft_only() {
        let extend = |requested| extend_filter("info,openraft=error", requested);
        assert_eq!(extend("").unwrap(), "info,openraft=error");
        assert_eq!(
            extend("debug, openraft=info").unwrap(),
            "info,openraft=error,quipu=debug,openraft=info"
        );
        for (requested, reason) in [
            ("degub", "\"degub\" is not a level"),
            ("quipu=degub", "level"),
            ("h2=trace", "must start with quipu"),
            ("quipu[{a=.*}]=trace", "must start with quipu"),
        ] {
            let refused = extend(requested).unwrap_err();
            assert!(refused.contains(reason), "{requested}: {refused}");
        }
    }
}

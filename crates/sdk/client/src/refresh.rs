//! Refreshes the cluster metadata from the servers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::ErrorCode;
use tokio::sync::{Notify, watch};

use crate::clock::FOREVER;
use crate::cluster_view::{ConnectionState, Topic};
use crate::shared::Shared;
use crate::{Error, backoff};

mod answers;
mod evidence;

pub(crate) use answers::HedgedMetadataRequest;
use evidence::LookupEvidence;

/// Minimum interval between refreshes, regardless of how many are requested.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// After one server reports a topic as unknown or itself as isolated, how long to wait for a better
/// response from another server.
const BETTER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum interval between refreshes of a client that uses an alias. A change of the alias is then
/// followed within 30 s, even if one refresh gets stale metadata.
const ALIAS_INTERVAL: Duration = Duration::from_secs(10);

/// Refreshes the client's view of the cluster on request and every `interval`. Ends when the client
/// is dropped.
pub(crate) async fn keep_fresh(client: Weak<Shared>, interval: Duration) {
    let mut failures = 0;
    let mut changes = client.upgrade().and_then(|client| client.channels.topic_changes());
    loop {
        // The task must not keep the client alive while it waits.
        let (refresh_requested, has_aliases) = match client.upgrade() {
            Some(client) => {
                (client.view.refresh_requested.clone(), !client.view.load().aliases.is_empty())
            }
            None => return,
        };

        let interval = if has_aliases { interval.min(ALIAS_INTERVAL) } else { interval };
        wait_until_due(&refresh_requested, interval, changes.as_mut()).await;

        let Some(client) = client.upgrade() else { return };
        match refresh(&client).await {
            Ok(()) => failures = 0,
            Err(error) => {
                failures += 1;
                tracing::debug!(%error, failures, "refresh metadata");
                client.view.refresh_requested.notify_one();
            }
        }

        client.view.changed.send_modify(|count| *count += 1);
        drop(client);
        tokio::time::sleep(backoff::pause(failures, INTERVAL_MIN)).await;
    }
}

/// Waits until a refresh is requested, or the periodic refresh is due after `interval`.
///
/// Only the in-memory broker of `quipu-test-broker` provides `topic_changes`. The periodic refresh
/// is then postponed until a topic has changed, so that a test can skip days of paused time without
/// a refresh for each interval.
async fn wait_until_due(
    refresh_requested: &Notify,
    interval: Duration,
    topic_changes: Option<&mut watch::Receiver<()>>,
) {
    let is_requested = tokio::time::timeout(interval, refresh_requested.notified()).await.is_ok();
    if is_requested {
        return;
    }

    let Some(topic_changes) = topic_changes else { return };
    tokio::select! {
        _ = topic_changes.changed() => {}
        () = refresh_requested.notified() => {}
    }
}

/// Requests the metadata of all known topics and aliases from a responsive server.
///
/// # Errors
/// If no server responds.
pub(crate) async fn refresh(client: &Shared) -> Result<(), Error> {
    let names: Vec<String> = {
        let view = client.view.load();
        view.topics.keys().chain(view.aliases.keys()).map(|name| name.to_string()).collect()
    };
    let (from, response) = from_any_node(client, names).await?;
    client.view.merge(&response, &from)
}

/// Requests the metadata of the topics `names`, and returns a node's address and its response. The
/// first node that responds is used, unless it is cut off from the majority and another node
/// responds soon after it.
///
/// # Errors
/// If the request fails at every address, the error that arrived last.
pub(crate) async fn from_any_node(
    client: &Shared,
    names: Vec<String>,
) -> Result<(String, v1::MetadataResponse), Error> {
    let result =
        HedgedMetadataRequest::new(client, names, client.view.addresses()).first_good().await;
    match result {
        Ok((address, response)) => {
            client.view.set_connection(ConnectionState::Connected);
            client.channels.clear_replacement();
            Ok((address, response))
        }
        Err(mut failures) => {
            client.view.set_connection(ConnectionState::Reconnecting);
            client.channels.detect_replacement(&failures);
            match failures.pop() {
                Some((_, error)) => Err(error),
                None => Err(Error::invalid("no address is known")),
            }
        }
    }
}

/// Looks up a topic that is not known yet. A newly created topic may be unknown to the first
/// server, so all responsive servers are queried before the topic is reported as unknown.
///
/// # Errors
/// `UNKNOWN_TOPIC`, or an error if no server responded. If the name is an alias, the error says so,
/// and the alias is in the view.
pub(crate) async fn lookup(client: &Shared, name: &str) -> Result<Arc<Topic>, Error> {
    let mut evidence = LookupEvidence::default();
    let mut wait = FOREVER;
    let mut responses =
        HedgedMetadataRequest::new(client, vec![name.to_owned()], client.view.addresses());

    while let Ok(Some((from, result))) = tokio::time::timeout(wait, responses.next()).await {
        let response = match result {
            Ok(response) => response,
            Err(error) => {
                evidence.record_failed_call(error);
                continue;
            }
        };

        client.view.merge(&response, &from)?;
        // The view drops a topic only after several responses have reported it as unknown, so
        // a cached topic counts as found only if the latest response did not.
        if let Some(topic) = client.view.topic(name).filter(|it| it.unknown_reports == 0) {
            return Ok(topic);
        }
        if let Some(topics) = client.view.alias(name) {
            // Wake the refresh task, so that it switches to `ALIAS_INTERVAL`.
            client.want_refresh();
            return Err(alias_error(name, &topics));
        }

        evidence.record_response(name, response, &from);
        wait = BETTER_RESPONSE_TIMEOUT;
    }
    Err(evidence.into_error(name))
}

/// The error for an alias in a place that requires a topic.
pub(crate) fn alias_error(name: &str, topics: &[Arc<str>]) -> Error {
    let topics = topics.join(", ");
    let text =
        format!("{name} is an alias of {topics}, and a topic is required here: name a topic");
    Error::local(ErrorCode::InvalidAlias, text)
}

/// Refreshes the aliases among `names` until one of them lists `topic`, or all responsive servers
/// have been queried. A consumer needs this because its coordinator may assign a topic that was
/// just added to an alias, before the periodic refresh has seen that change.
pub(crate) async fn refresh_aliases_until_listed(client: &Shared, names: &[String], topic: &str) {
    let lists_topic = |name: &String| {
        client.view.alias(name).is_some_and(|topics| topics.iter().any(|it| **it == *topic))
    };
    let aliases: Vec<String> =
        names.iter().filter(|name| client.view.alias(name).is_some()).cloned().collect();
    if aliases.is_empty() || names.iter().any(|name| name == topic || lists_topic(name)) {
        return;
    }

    let mut wait = FOREVER;
    let mut responses = HedgedMetadataRequest::new(client, aliases, client.view.addresses());
    while let Ok(Some((from, response))) = tokio::time::timeout(wait, responses.next()).await {
        // After an error, the next server is queried.
        let Ok(response) = response else { continue };
        let Ok(()) = client.view.merge(&response, &from) else { continue };
        if names.iter().any(lists_topic) {
            return;
        }
        wait = BETTER_RESPONSE_TIMEOUT;
    }
}

//! Refreshes the cluster metadata from the servers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::ErrorCode;

use crate::clock::FOREVER;
use crate::cluster_view::{ConnectionState, Topic};
use crate::shared::Shared;
use crate::{Error, ServerError, backoff};

mod answers;

pub(crate) use answers::HedgedMetadataRequest;

/// Minimum interval between refreshes, regardless of how many are requested.
const GAP: Duration = Duration::from_millis(50);
/// After one server reports a topic as unknown or itself as isolated, how long to wait for a better
/// response from another server.
const OTHERS_WAIT: Duration = Duration::from_secs(1);
/// Maximum interval between refreshes of a client that uses an alias. A change of the alias is then
/// followed within 30 s, even if one refresh gets stale metadata.
const ALIAS_INTERVAL: Duration = Duration::from_secs(10);

/// Refreshes the client's view of the cluster on request and every `interval`. Ends when the client
/// is dropped.
pub(crate) async fn keep_fresh(client: Weak<Shared>, interval: Duration) {
    let mut failures = 0;
    let mut changes = client.upgrade().and_then(|client| client.channels.topic_changes());
    loop {
        let Some((wanted, has_aliases)) = client
            .upgrade()
            .map(|client| (client.view.wanted.clone(), !client.view.load().aliases.is_empty()))
        else {
            return;
        };

        let interval = if has_aliases { interval.min(ALIAS_INTERVAL) } else { interval };
        if tokio::time::timeout(interval, wanted.notified()).await.is_err()
            && let Some(changes) = &mut changes
        {
            tokio::select! {
                _ = changes.changed() => {}
                () = wanted.notified() => {}
            }
        }

        let Some(client) = client.upgrade() else { return };
        match refresh(&client).await {
            Ok(()) => failures = 0,
            Err(error) => {
                failures += 1;
                tracing::debug!(%error, failures, "refresh metadata");
                client.view.wanted.notify_one();
            }
        }

        client.view.changed.send_modify(|count| *count += 1);
        drop(client);
        tokio::time::sleep(backoff::pause(failures, GAP)).await;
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
    let (from, answer) = from_any_node(client, names).await?;
    client.view.merge(&answer, &from)
}

/// Requests the metadata of these topics; returns the first node that responds, and its response.
///
/// # Errors
/// The last node's error, if no node responds.
pub(crate) async fn from_any_node(
    client: &Shared,
    names: Vec<String>,
) -> Result<(String, v1::MetadataResponse), Error> {
    let first =
        HedgedMetadataRequest::new(client, names, client.view.addresses()).first_good().await;
    client.view.set_connection(match first {
        Ok(_) => ConnectionState::Connected,
        Err(_) => ConnectionState::Reconnecting,
    });
    client.channels.note_failures(first.as_ref().err().map_or(&[], Vec::as_slice));
    first.map_err(|mut failed| {
        failed.pop().map_or_else(|| Error::invalid("no address is known"), |(_, error)| error)
    })
}

/// Looks up a topic that is not known yet. A newly created topic may be unknown to the first
/// server, so all responsive servers are queried before the topic is reported as unknown.
///
/// # Errors
/// `UNKNOWN_TOPIC`, or an error if no server responded. If the name is an alias, the error says so,
/// and the alias is in the view.
pub(crate) async fn lookup(client: &Shared, name: &str) -> Result<Arc<Topic>, Error> {
    let mut refused = None;
    let mut is_listed = false;
    let mut wait = FOREVER;
    let mut answers =
        HedgedMetadataRequest::new(client, vec![name.to_owned()], client.view.addresses());

    while let Ok(Some((from, answer))) = tokio::time::timeout(wait, answers.next()).await {
        match answer {
            Ok(answer) => {
                client.view.merge(&answer, &from)?;
                // The view keeps a topic through the first responses that report it as unknown.
                if let Some(topic) = client.view.topic(name).filter(|it| it.missed == 0) {
                    return Ok(topic);
                }
                if let Some(topics) = client.view.alias(name) {
                    // The next refresh is then scheduled with the interval for aliases.
                    client.want_refresh();
                    return Err(alias_error(name, &topics));
                }

                // The view ignores a response that is older than one it has seen.
                is_listed |= answer.topics.iter().any(|it| it.name == name && it.error.is_none());
                let error = answer.topics.into_iter().find_map(|topic| topic.error);
                refused = error.map(|error| Error::from_proto(error, &from)).or(refused);
                wait = OTHERS_WAIT;
            }
            Err(error) => refused = refused.or(Some(error)),
        }
    }

    Err(refused.unwrap_or_else(|| {
        if is_listed {
            let text = format!("only outdated metadata of topic {name:?} is available: retry");
            let error = ServerError::local(ErrorCode::ControllerUnavailable, text);
            return Error::Server(Arc::new(ServerError { retry: OTHERS_WAIT.into(), ..error }));
        }
        Error::local(ErrorCode::UnknownTopic, format!("topic {name:?} not found"))
    }))
}

/// The error for an alias in a place that requires a topic.
pub(crate) fn alias_error(name: &str, topics: &[Arc<str>]) -> Error {
    let topics = topics.join(", ");
    let text =
        format!("{name} is an alias of {topics}, and a topic is required here: name a topic");
    Error::local(ErrorCode::InvalidAlias, text)
}

/// Updates the aliases among `names` until one of them lists `topic`, or all responsive servers have
/// been queried. A group's coordinator may assign the topic before the next periodic refresh.
pub(crate) async fn aliases_until_listed(client: &Shared, names: &[String], topic: &str) {
    let lists = |name: &String| {
        client.view.alias(name).is_some_and(|topics| topics.iter().any(|it| **it == *topic))
    };
    let aliases: Vec<String> =
        names.iter().filter(|name| client.view.alias(name).is_some()).cloned().collect();
    if aliases.is_empty() || names.iter().any(|name| name == topic || lists(name)) {
        return;
    }

    let mut wait = FOREVER;
    let mut answers = HedgedMetadataRequest::new(client, aliases, client.view.addresses());
    while let Ok(Some((from, answer))) = tokio::time::timeout(wait, answers.next()).await {
        if answer.is_ok_and(|answer| client.view.merge(&answer, &from).is_ok()) {
            if names.iter().any(lists) {
                return;
            }
            wait = OTHERS_WAIT;
        }
    }
}

//! Indexes events with the bulk API of Elasticsearch and OpenSearch.

use std::time::Duration;

use aws_lc_rs::digest;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use parking_lot::Mutex;
use quipu_client::framework::Held;
use quipu_client::{Consumer, Error, Message, Record, RecordHeader, Result};
use quipu_insight::decode::{Form, Resolved};
use quipu_insight::document::{Envelope, time};
use quipu_types::dead_letters::origin;
use quipu_types::stream::DELETED_HEADER;
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use crate::attempts::{Attempts, EXHAUSTED, Fault};
use crate::config::{DocumentId, ElasticsearchConfig};
use crate::error::Cause;
use crate::http::{self, Endpoint};
use crate::source::{PAUSE_MIN, Source, event_id, next_batch};

/// Maximum size of a bulk response. It is large, because its errors may quote the documents of the
/// request.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// Maximum length of an `_id` in Elasticsearch. A longer one fails the whole bulk request.
const ID_BYTES_MAX: usize = 512;
/// No further batch is read while this many events, or [`DEFERRED_BYTES_MAX`], wait for a retry.
const DEFERRED_MAX: usize = 4_096;
const DEFERRED_BYTES_MAX: usize = 32 << 20;
/// Errors with status 400 that the index causes, and not the event. The last is the shard limit.
const INDEX_ERRORS: [&str; 3] =
    ["index_closed_exception", "invalid_index_name_exception", "validation_exception"];

pub(crate) struct Elasticsearch {
    endpoint: Endpoint,
    index: String,
    id: DocumentId,
    attempts: Mutex<Attempts>,
}

/// An event with its lines of a request.
struct Action {
    event: Message,
    /// Counts the events in the order in which they were read.
    sequence: u64,
    due_at: Instant,
    index: String,
    id: String,
    lines: String,
}

/// How the server has responded to a request.
enum BulkResult {
    /// One item for each action.
    Items(Vec<Item>),
    TooLarge,
    Failed {
        why: String,
        retry_after: Duration,
    },
}

/// Unlike in the record document, each field has one type, as the mapping of an index requires.
#[derive(Serialize)]
struct Indexed<'r> {
    #[serde(rename = "@timestamp")]
    timestamp: String,
    topic: &'r str,
    partition: u32,
    offset: u64,
    key: Option<String>,
    value: Option<&'r RawValue>,
    value_text: Option<&'r str>,
    schema_error: Option<&'r str>,
    headers: Vec<String>,
    envelope: Option<Envelope>,
}

#[derive(Deserialize)]
struct BulkResponse {
    items: Vec<Item>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Item {
    Index(Outcome),
    Delete(Outcome),
}

#[derive(Deserialize)]
struct Outcome {
    status: u16,
    #[serde(default)]
    error: ItemError,
}

#[derive(Default, Deserialize)]
struct ItemError {
    #[serde(rename = "type")]
    kind: String,
    reason: Option<String>,
}

impl Elasticsearch {
    pub(crate) fn new(config: &ElasticsearchConfig) -> Result<Self, Cause> {
        let ElasticsearchConfig { url, index, id, max_attempts, headers, tls_ca, timeout } = config;
        let mut endpoint = Endpoint::new(url, headers, tls_ca.as_deref(), *timeout)?;
        let path = format!("{}/_bulk", endpoint.url.path().trim_end_matches('/'));
        endpoint.url.set_path(&path);

        let index = index.as_deref().unwrap_or("{topic}").to_owned();
        let is_allowed = |it: char| matches!(it, 'a'..='z' | '0'..='9' | '.' | '-' | '_');
        if index.is_empty() || !index.replace("{topic}", "").chars().all(is_allowed) {
            return Err(Cause::setting("index", "use only a-z, 0-9, `.`, `-`, `_` and {topic}"));
        }
        Ok(Self { endpoint, index, id: *id, attempts: Mutex::new(Attempts::new(*max_attempts)) })
    }

    pub(crate) async fn run(&self, source: &Source, consumer: &mut Consumer) -> Result<()> {
        let mut deferred = Vec::new();
        let mut sequence = 0;
        while !source.stop.is_cancelled() {
            let batch = if is_full(&deferred) {
                source.stop.run_until_cancelled(sleep(PAUSE_MIN)).await.ok_or(Error::Closed)?;
                Vec::new()
            } else {
                next_batch(consumer).await?
            };

            let mut actions = take_due(&mut deferred);
            for event in batch {
                if event.handle.has_dead_letter() || !source.selects(&event) {
                    event.ack_later();
                    continue;
                }
                let Some(id) = self.id_of(&event) else {
                    let why = "the event has no key, which the setting `id: key` requires";
                    source.reject(&event, "no-key", why).await?;
                    event.ack_later();
                    continue;
                };
                let schemas = source.decoder.try_resolve(&event).await?;
                actions.push(self.action(event, sequence, id, &schemas));
                sequence += 1;
            }

            self.deliver(source, actions, &mut deferred).await?;
            if deferred.is_empty() {
                source.clear_failure();
            }
        }
        Ok(())
    }

    fn id_of(&self, event: &Record) -> Option<String> {
        if self.id == DocumentId::Key {
            return event.key.as_deref().map(key_id);
        }
        let mut id = event_id(event);
        id.truncate(id.floor_char_boundary(ID_BYTES_MAX));
        Some(id)
    }

    fn action(&self, event: Message, sequence: u64, id: String, schemas: &Resolved) -> Action {
        let index = self.index.replace("{topic}", &event.topic).to_lowercase();
        let address = json!({"_index": index, "_id": id});

        let deletes_stream = event.is_in_store && event.header(DELETED_HEADER).is_some();
        let lines = if self.id == DocumentId::Key && (event.value.is_none() || deletes_stream) {
            format!("{}\n", json!({"delete": address}))
        } else {
            format!("{}\n{}\n", json!({"index": address}), Self::document(&event, schemas))
        };
        Action { event, sequence, due_at: Instant::now(), index, id, lines }
    }

    fn document(event: &Record, schemas: &Resolved) -> String {
        let decoded = schemas.value(event);
        let object =
            decoded.as_ref().filter(|it| it.form != Form::Text && it.text.starts_with('{'));
        // A value that is not a valid JSON object is indexed as text.
        let value: Option<&RawValue> = object.and_then(|it| serde_json::from_str(&it.text).ok());
        let value_text = if value.is_none() { decoded.as_ref().map(|it| &*it.text) } else { None };

        let document = Indexed {
            timestamp: time(event.happened_at()),
            topic: &event.topic,
            partition: event.partition,
            offset: event.offset,
            key: schemas.key(event).map(|it| it.text),
            value,
            value_text,
            schema_error: decoded.as_ref().and_then(|it| it.schema_error.as_deref()),
            headers: event.headers.iter().map(format_header).collect(),
            envelope: Envelope::of(event),
        };
        serde_json::to_string(&document).expect("a document can be serialized")
    }

    /// Returns when each event is acknowledged, deferred, or left to the next owner of its partition.
    async fn deliver(
        &self,
        source: &Source,
        actions: Vec<Action>,
        deferred: &mut Vec<Action>,
    ) -> Result<()> {
        // A stack, so the first half of a divided request is sent first.
        let mut requests = vec![actions];
        let mut is_retry = false;
        while let Some(mut actions) = requests.pop() {
            if is_retry {
                // The next owner may have indexed later events of the same keys.
                actions.retain(|it| !it.event.handle.is_leaving());
            }
            drop_erased(source, &mut actions).await?;
            if actions.is_empty() {
                continue;
            }

            let (why, retry_after) = match self.post(&actions).await {
                Ok(BulkResult::Items(items)) => {
                    let Some(why) = self.settle(source, &mut actions, items, deferred).await?
                    else {
                        continue;
                    };
                    (why, Duration::ZERO)
                }
                Ok(BulkResult::TooLarge) if actions.len() > 1 => {
                    let second_half = actions.split_off(actions.len() / 2);
                    requests.extend([second_half, actions]);
                    continue;
                }
                Ok(BulkResult::TooLarge) => {
                    let why = "the server returned 413; increase its http.max_content_length";
                    source.reject(&actions[0].event, "too-large", why).await?;
                    actions[0].event.ack_later();
                    continue;
                }
                Ok(BulkResult::Failed { why, retry_after }) => (why, retry_after),
                Err(why) => (why, Duration::ZERO),
            };

            let pause = self.attempts.lock().pause(retry_after, Instant::now());
            source.record_failure(why, pause);
            source.stop.run_until_cancelled(sleep(pause)).await.ok_or(Error::Closed)?;
            requests.push(actions);
            is_retry = true;
        }
        Ok(())
    }

    /// Keeps only the actions for which the whole sink must pause, and returns the error of one of them.
    async fn settle(
        &self,
        source: &Source,
        actions: &mut Vec<Action>,
        items: Vec<Item>,
        deferred: &mut Vec<Action>,
    ) -> Result<Option<String>> {
        // All items have the same time, so one that is accepted shows that the index works.
        let now = Instant::now();
        let mut failure = None;
        for (action, item) in std::mem::take(actions).into_iter().zip(items) {
            let event = &action.event;
            let position = origin(&event.topic, event.partition, event.offset);
            let Some(Outcome { status, error: ItemError { kind, reason } }) = item.failure() else {
                self.attempts.lock().accept(&position, now);
                // The retry of an earlier event would undo this one.
                for waiting in [&mut *actions, &mut *deferred] {
                    for replaced in waiting.extract_if(.., |it| action.replaces(it)) {
                        source.record_delivery(1);
                        replaced.event.ack_later();
                    }
                }
                source.record_delivery(1);
                event.ack_later();
                continue;
            };

            let reason = reason.unwrap_or_default();
            let why = format!("cannot index {}: {status} {kind}: {reason:.300}", event.topic);
            // The other statuses concern a whole index or shard, even if others accept events.
            if Fault::of_status(status) == Fault::Failed && status != 400 {
                let pause = self.attempts.lock().fail(&position, Fault::Failed, now);
                if let Some(pause) = pause {
                    source.record_failure(why, pause);
                    deferred.push(Action { due_at: now + pause, ..action });
                    continue;
                }
                source.reject(event, EXHAUSTED, &why).await?;
            } else if status == 400 && !INDEX_ERRORS.contains(&&*kind) {
                source.reject(event, &kind, &reason).await?;
            } else {
                failure = Some(why);
                actions.push(action);
                continue;
            }
            event.ack_later();
        }
        Ok(failure.filter(|_| !actions.is_empty()))
    }

    async fn post(&self, actions: &[Action]) -> Result<BulkResult, String> {
        let body: String = actions.iter().map(|action| action.lines.as_str()).collect();
        let describe_error = |error| self.endpoint.describe_error(error);
        let request = self.endpoint.post("application/x-ndjson", body.into_bytes());
        let response = request.send().await.map_err(describe_error)?;

        if response.status() == StatusCode::PAYLOAD_TOO_LARGE {
            return Ok(BulkResult::TooLarge);
        }
        if !response.status().is_success() {
            let retry_after = http::requested_pause(&response);
            let why = self.endpoint.describe_response(response).await;
            return Ok(BulkResult::Failed { why, retry_after });
        }

        let body = http::read(response, RESPONSE_BYTES_MAX).await.map_err(describe_error)?;
        match serde_json::from_slice(&body) {
            Ok(BulkResponse { items }) if items.len() == actions.len() => {
                Ok(BulkResult::Items(items))
            }
            Ok(_) | Err(_) => Err(format!(
                "{} does not respond like the bulk API; check url",
                self.endpoint.origin
            )),
        }
    }
}

impl Action {
    fn replaces(&self, other: &Self) -> bool {
        other.sequence < self.sequence && other.id == self.id && other.index == self.index
    }
}

fn is_full(deferred: &[Action]) -> bool {
    let bytes: usize = deferred.iter().map(|it| it.lines.len()).sum();
    deferred.len() >= DEFERRED_MAX || bytes >= DEFERRED_BYTES_MAX
}

/// Removes the actions whose retry is due, and returns them in the order of their events.
fn take_due(deferred: &mut Vec<Action>) -> Vec<Action> {
    // The next owner may have indexed later events of the same keys.
    deferred.retain(|it| !it.event.handle.is_leaving());

    let now = Instant::now();
    let mut due: Vec<_> = deferred.extract_if(.., |it| it.due_at <= now).collect();
    due.sort_unstable_by_key(|it| it.sequence);
    due
}

fn format_header(header: &RecordHeader) -> String {
    let value = header.value().map(|value| String::from_utf8_lossy(value));
    format!("{}={}", header.key(), value.unwrap_or_default())
}

impl Item {
    fn failure(self) -> Option<Outcome> {
        match self {
            // The document, or its index, does not exist.
            Self::Delete(Outcome { status: 404, .. }) => None,
            Self::Index(outcome) | Self::Delete(outcome) => {
                if (200..300).contains(&outcome.status) { None } else { Some(outcome) }
            }
        }
    }
}

/// The key itself if it is a valid id that cannot be taken for a hash, and otherwise its hash.
fn key_id(key: &[u8]) -> String {
    const PREFIX: &str = "sha256:";
    if let Ok(text) = str::from_utf8(key)
        && (1..=ID_BYTES_MAX).contains(&text.len())
        && !text.starts_with(PREFIX)
    {
        return text.to_owned();
    }
    format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, key)))
}

async fn drop_erased(source: &Source, actions: &mut Vec<Action>) -> Result<()> {
    let held: Vec<_> = actions.iter().map(|action| Held::from(&action.event)).collect();
    let mut are_erased = source.skip_erased(&held).await?.into_iter();
    actions.retain(|_| are_erased.next() != Some(true));
    Ok(())
}

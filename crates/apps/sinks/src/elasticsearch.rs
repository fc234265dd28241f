//! Indexes events with the bulk API of Elasticsearch and OpenSearch.

use quipu_client::{Consumer, Record, RecordHeader, Result};
use quipu_insight::decode::{Form, Resolved};
use quipu_insight::document::{Envelope, time};
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use crate::config::ElasticsearchConfig;
use crate::error::Cause;
use crate::http::{self, Endpoint};
use crate::source::{PAUSE_MIN, Source, event_id, next_batch};

/// Maximum size of a bulk response. It is large, because its errors may quote the documents of the
/// request.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// Maximum length of an `_id` in Elasticsearch. A longer one fails the whole bulk request.
const ID_BYTES_MAX: usize = 512;
/// Errors with status 400 that the index causes, and not the event. The last is the shard limit.
const INDEX_ERRORS: [&str; 3] =
    ["index_closed_exception", "invalid_index_name_exception", "validation_exception"];

pub(crate) struct Elasticsearch {
    endpoint: Endpoint,
    index: String,
}

/// An event with its two lines of a request.
struct Action<'r> {
    event: &'r Record,
    lines: String,
}

/// How the server has responded to a request.
enum BulkResult {
    /// One item for each action.
    Items(Vec<Item>),
    TooLarge,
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
struct Item {
    index: Outcome,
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
        let ElasticsearchConfig { url, index, headers, tls_ca, timeout } = config;
        let mut endpoint = Endpoint::new(url, headers, tls_ca.as_deref(), *timeout)?;
        let path = format!("{}/_bulk", endpoint.url.path().trim_end_matches('/'));
        endpoint.url.set_path(&path);

        let index = index.as_deref().unwrap_or("{topic}").to_owned();
        let is_allowed = |it: char| matches!(it, 'a'..='z' | '0'..='9' | '.' | '-' | '_');
        if index.is_empty() || !index.replace("{topic}", "").chars().all(is_allowed) {
            return Err(Cause::setting("index", "use only a-z, 0-9, `.`, `-`, `_` and {topic}"));
        }
        Ok(Self { endpoint, index })
    }

    pub(crate) async fn run(&self, source: &Source, consumer: &mut Consumer) -> Result<()> {
        while !source.stop.is_cancelled() {
            let batch = next_batch(consumer).await?;
            let mut actions = Vec::new();
            for event in batch.iter().filter(|it| source.selects(it)) {
                let schemas = source.decoder.try_resolve(event).await?;
                actions.push(Action { event, lines: self.lines(event, &schemas) });
            }

            self.deliver(source, actions).await?;
            for message in &batch {
                message.ack_later();
            }
        }
        Ok(())
    }

    fn lines(&self, event: &Record, schemas: &Resolved) -> String {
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
        let document = serde_json::to_string(&document).expect("a document can be serialized");

        let index = self.index.replace("{topic}", &event.topic);
        let id = event_id(event);
        let id = &id[..id.floor_char_boundary(ID_BYTES_MAX)];
        format!("{}\n{document}\n", json!({"index": {"_index": index.to_lowercase(), "_id": id}}))
    }

    /// Returns when each event is indexed or has a dead letter.
    async fn deliver(&self, source: &Source, actions: Vec<Action<'_>>) -> Result<()> {
        if actions.is_empty() {
            return Ok(());
        }

        // A stack, so the first half of a divided request is sent first.
        let mut requests = vec![actions];
        let mut pause = PAUSE_MIN;
        while let Some(mut actions) = requests.pop() {
            let failure = match self.post(&actions).await {
                Ok(BulkResult::Items(items)) => settle(source, &mut actions, items).await?,
                Ok(BulkResult::TooLarge) if actions.len() > 1 => {
                    let second_half = actions.split_off(actions.len() / 2);
                    requests.extend([second_half, actions]);
                    continue;
                }
                Ok(BulkResult::TooLarge) => {
                    let why = "the server returned 413; increase its http.max_content_length";
                    source.reject(actions[0].event, "too-large", why).await?;
                    None
                }
                Err(why) => Some(why),
            };

            if let Some(why) = failure {
                source.back_off(&mut pause, why).await?;
                requests.push(actions);
            }
        }
        Ok(())
    }

    async fn post(&self, actions: &[Action<'_>]) -> Result<BulkResult, String> {
        let body: String = actions.iter().map(|action| action.lines.as_str()).collect();
        let describe_error = |error| self.endpoint.describe_error(error);
        let request = self.endpoint.post("application/x-ndjson", body.into_bytes());
        let response = request.send().await.map_err(describe_error)?;

        if response.status() == StatusCode::PAYLOAD_TOO_LARGE {
            return Ok(BulkResult::TooLarge);
        }
        if !response.status().is_success() {
            return Err(self.endpoint.describe_response(response).await);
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

fn format_header(header: &RecordHeader) -> String {
    let value = header.value().map(|value| String::from_utf8_lossy(value));
    format!("{}={}", header.key(), value.unwrap_or_default())
}

/// Keeps only the actions that must be retried, and returns the error of one of them.
async fn settle(
    source: &Source,
    actions: &mut Vec<Action<'_>>,
    items: Vec<Item>,
) -> Result<Option<String>> {
    let mut failure = None;
    for (Action { event, lines }, item) in std::mem::take(actions).into_iter().zip(items) {
        let Outcome { status, error: ItemError { kind, reason } } = item.index;
        let reason = reason.unwrap_or_default();
        match status {
            200..300 => source.record_delivery(1),
            400 if !INDEX_ERRORS.contains(&&*kind) => source.reject(event, &kind, &reason).await?,
            _ => {
                let topic = &event.topic;
                failure = Some(format!("cannot index {topic}: {status} {kind}: {reason:.300}"));
                actions.push(Action { event, lines });
            }
        }
    }
    Ok(failure)
}

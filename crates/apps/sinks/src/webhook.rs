//! Posts each event, signed as in Standard Webhooks 1.0.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use quipu_client::Record;
use quipu_client::framework::{wall, with_jitter};
use quipu_insight::document::Document;
use quipu_types::dead_letters::origin;
use quipu_worker::{Attempt, Nack, Worker};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::WebhookConfig;
use crate::error::Cause;
use crate::http::Endpoint;
use crate::source::{PAUSE_MIN, Source, event_id};

const CONCURRENCY: usize = 8;
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The shortest secret that the standard allows.
const SECRET_BYTES_MIN: usize = 24;
/// The standard forbids a dot in an id, because dots separate the signed parts.
const ESCAPED_IN_ID: &AsciiSet = &CONTROLS.add(b' ').add(b'.').add(b'%');

pub(crate) struct Webhook {
    endpoint: Endpoint,
    keys: Vec<hmac::Key>,
    concurrency: usize,
    /// The last failure of each deferred event, by the event's position. The worker limits the
    /// number of deferred events.
    deferrals: Mutex<HashMap<String, Deferral>>,
}

/// The last failure of an event, and the pause after it.
struct Deferral {
    failed_at: Instant,
    pause: Duration,
}

enum Outcome {
    Accepted,
    Rejected(String),
    Failed { why: String, retry_after: Duration },
}

impl Webhook {
    pub(crate) fn new(config: &WebhookConfig) -> Result<Self, Cause> {
        let WebhookConfig { url, secret, headers, tls_ca, timeout, concurrency } = config;
        Ok(Self {
            endpoint: Endpoint::new(url, headers, tls_ca.as_deref(), *timeout)?,
            keys: keys(&secret.expand("secret")?)?,
            concurrency: concurrency.unwrap_or(CONCURRENCY),
            deferrals: Mutex::default(),
        })
    }

    pub(crate) async fn run(self, source: &Arc<Source>) -> quipu_client::Result<()> {
        let worker = Worker::new(source.consumer().concurrency(self.concurrency))
            .dead_letters(source.subscription.dead_letters.as_str());
        let shared = Arc::new((self, Arc::clone(source)));
        let handler = move |event: Attempt| {
            let shared = Arc::clone(&shared);
            async move {
                let (webhook, source) = &*shared;
                webhook.handle(source, &event).await
            }
        };

        let stop = source.stop.cancelled();
        let stopping = watch::Sender::new(false);
        worker.run_observed(handler, stop, stopping, |state| source.record_join(state)).await
    }

    async fn handle(&self, source: &Source, event: &Record) -> Result<(), Nack> {
        let position = origin(&event.topic, event.partition, event.offset);
        let last = self.deferrals.lock().remove(&position);

        let outcome = match self.post(source, event).await {
            Ok(outcome) => outcome,
            Err(why) => Outcome::Failed { why, retry_after: Duration::ZERO },
        };
        match outcome {
            Outcome::Accepted => {
                source.record_delivery(1);
                Ok(())
            }
            Outcome::Rejected(why) => Err(Nack::dead_letter(why).with_error_type("rejected")),
            Outcome::Failed { why, retry_after } => {
                source.record_failure(format!("{position}: {why}"));
                let pause = last.map_or(PAUSE_MIN, |last| PAUSE_MAX.min(last.pause * 2));
                let mut deferrals = self.deferrals.lock();
                // Drop old entries. If an event's partition has moved to another process, the event
                // is not retried here, and nothing else would remove its entry.
                deferrals.retain(|_, deferral| deferral.failed_at.elapsed() < 4 * PAUSE_MAX);
                deferrals.insert(position, Deferral { failed_at: Instant::now(), pause });
                Err(Nack::defer(with_jitter(pause).max(retry_after).min(PAUSE_MAX), why))
            }
        }
    }

    async fn post(&self, source: &Source, event: &Record) -> Result<Outcome, String> {
        let schemas = source.decoder.try_resolve(event).await.map_err(|it| it.to_string())?;
        let body = serde_json::to_vec(&Document::decoded(event, &schemas))
            .expect("a document can be serialized");
        let id = utf8_percent_encode(&event_id(event), ESCAPED_IN_ID).to_string();
        let seconds = wall().get() / 1000;
        let signatures = sign(&self.keys, &id, seconds, &body);

        let request = self
            .endpoint
            .post("application/json", body)
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds)
            .header("webhook-signature", signatures);
        let response = request.send().await.map_err(|it| self.endpoint.describe_error(it))?;

        let status = response.status().as_u16();
        let retry_after = requested_pause(&response).unwrap_or_default();
        // Read the body even after a success, because the connection is reused only if its body was
        // read.
        let why = self.endpoint.describe_response(response).await;
        Ok(match status {
            200..300 => Outcome::Accepted,
            400 | 413 | 415 | 422 => Outcome::Rejected(why),
            _ => Outcome::Failed { why, retry_after },
        })
    }
}

/// The header `retry-after`, if it is a number of seconds.
fn requested_pause(response: &reqwest::Response) -> Option<Duration> {
    let seconds = response.headers().get("retry-after")?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}

fn parse_key(secret: &str) -> Option<hmac::Key> {
    let bytes = BASE64_STANDARD.decode(secret.strip_prefix("whsec_")?).ok()?;
    if bytes.len() < SECRET_BYTES_MIN {
        return None;
    }
    Some(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

/// Parses the signing keys. During a rotation, `secrets` has several, separated by spaces.
fn keys(secrets: &str) -> Result<Vec<hmac::Key>, Cause> {
    let keys: Option<Vec<_>> = secrets.split_whitespace().map(parse_key).collect();
    keys.filter(|it| !it.is_empty()).ok_or_else(|| {
        let why = format!(
            "it must be whsec_ and at least {SECRET_BYTES_MIN} bytes in Base64; create one with \
             `echo whsec_$(openssl rand -base64 32)`"
        );
        Cause::setting("secret", why)
    })
}

fn sign(keys: &[hmac::Key], id: &str, seconds: i64, body: &[u8]) -> String {
    let content = [format!("{id}.{seconds}.").as_bytes(), body].concat();
    let signatures: Vec<_> = keys
        .iter()
        .map(|key| format!("v1,{}", BASE64_STANDARD.encode(hmac::sign(key, &content))))
        .collect();
    signatures.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_equals_the_test_vector_of_standard_webhooks() {
        let keys = keys("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
        let id = "msg_p5jXN8AQM9LWM0D4loKWxJek";
        let body = br#"{"test": 2432232314}"#;
        let expected = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
        assert_eq!(sign(&keys, id, 1_614_265_330, body), expected);
    }

    #[test]
    fn a_missing_or_short_secret_is_rejected() {
        assert!([" ", "password", "whsec_c2hvcnQ="].iter().all(|it| keys(it).is_err()));
    }
}

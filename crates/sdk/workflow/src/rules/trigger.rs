//! The event for which rules fire: what expressions see of it, and the events that follow from it.

use std::borrow::Cow;

use quipu_client::{Error, NewRecord, Record};
use quipu_events::{AnyEvent, BusError, Meta, STREAM_DELETED, add_envelope};
use quipu_expression::{Expression, ExpressionError};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// What an expression may read.
pub(super) const VARIABLES: [&str; 6] =
    ["event.type", "event.data", "event.topic", "event.id", "event.key", "event.author"];
/// The header that counts the rules between the first trigger and an event.
const HOPS: &str = "quipu-hops";
const HOPS_MAX: u32 = 32;

pub(super) struct Trigger<'a> {
    pub(super) meta: &'a Meta,
    value: Cow<'a, [u8]>,
    tag: Option<Tag<'a>>,
    hops: u32,
}

/// The fields of a value that names its own type. They are slices of that value.
#[derive(Deserialize)]
struct Tag<'a> {
    #[serde(borrow)]
    r#type: &'a RawValue,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    id: Option<Value>,
    specversion: Option<IgnoredAny>,
}

impl<'a> Trigger<'a> {
    pub(super) fn new(event: &'a AnyEvent, record: &'a Record) -> Self {
        let meta = event.meta();
        let record_value = record.value.as_deref().unwrap_or_default();
        // A field `type` with another value is ordinary data.
        let tag = quipu_json::from_slice(record_value).ok().filter(|tag: &Tag<'_>| {
            let type_name = quipu_json::from_str::<String>(tag.r#type.get());
            tag.specversion.is_none() && type_name.is_ok_and(|it| it == meta.event_type)
        });
        let hops = record.header_text(HOPS).and_then(|it| it.parse().ok()).unwrap_or(0);

        let mut value = Cow::from(if tag.is_some() { record_value } else { event.data() });
        if meta.event_type == STREAM_DELETED && value.is_empty() {
            let stream = meta.key.as_deref().map(String::from_utf8_lossy);
            value = json!({"stream": stream}).to_string().into_bytes().into();
        }
        Self { meta, value, tag, hops }
    }

    /// Whether a rule with this condition fires.
    pub(super) fn fires(&self, condition: Option<&Expression>) -> Result<bool, String> {
        if let Some(condition) = condition
            && !self.evaluate(|event| condition.evaluate(&[("event", event)]))?
        {
            return Ok(false);
        }
        if self.hops >= HOPS_MAX {
            return Err(format!(
                "the event has passed {HOPS_MAX} rules in a row: remove their cycle"
            ));
        }
        Ok(true)
    }

    /// The key of an instance.
    pub(super) fn key(&self, expression: &Expression) -> Result<String, Error> {
        let key = self.value_of(expression)?;
        if key.is_i64() || key.is_u64() {
            return Ok(key.to_string());
        }
        key.as_str().map(str::to_owned).ok_or_else(|| {
            let found = key.to_string();
            Error::invalid(format!("the key is {found:.64}; it must be a text or an integer"))
        })
    }

    /// The input of a flow, or the data of a signal.
    pub(super) fn input(&self, expression: Option<&Expression>) -> Result<Value, Error> {
        let input = match expression {
            Some(expression) => self.value_of(expression)?,
            None => self.parse().map_err(Error::invalid)?,
        };
        crate::check_integers(self.data())?;
        Ok(input)
    }

    fn value_of(&self, expression: &Expression) -> Result<Value, Error> {
        self.evaluate(|event| expression.value(&[("event", event)])).map_err(Error::invalid)
    }

    /// Passes the variable `event` to an expression. Only one that reads the data needs JSON.
    fn evaluate<T>(
        &self,
        expression: impl FnOnce(&Value) -> Result<T, ExpressionError>,
    ) -> Result<T, String> {
        let mut event = self.attributes();
        match self.parse() {
            Ok(data) => {
                event["data"] = data;
                expression(&event).map_err(|error| error.to_string())
            }
            Err(reason) => expression(&event).map_err(|error| format!("{reason}; {error}")),
        }
    }

    fn attributes(&self) -> Value {
        let meta = self.meta;
        let mut event =
            json!({"type": meta.event_type, "topic": &*meta.topic, "id": meta.id.as_str()});
        // Only some publishers copy the id of a value into its envelope.
        if let Some(Tag { id: Some(id), .. }) = &self.tag {
            if id.is_string() {
                event["id"] = id.clone();
            } else if id.is_i64() || id.is_u64() {
                event["id"] = Value::from(id.to_string());
            }
        }
        if let Some(key) = meta.key.as_deref().and_then(|key| str::from_utf8(key).ok()) {
            event["key"] = Value::from(key);
        }
        if let Some(author) = meta.author() {
            event["author"] = Value::from(author);
        }
        event
    }

    fn parse(&self) -> Result<Value, String> {
        quipu_json::from_slice(self.data())
            .map_err(|error| format!("the event's data is not JSON: {error}"))
    }

    fn data(&self) -> &[u8] {
        let inner = self.tag.as_ref().and_then(|tag| tag.data);
        inner.map_or(&*self.value, |it| it.get().as_bytes())
    }

    /// The event to emit. Its correlation and causation ids are those of the handler's context.
    pub(super) fn follower(
        &self,
        event_type: &str,
        topic: &str,
        group: &str,
        source: &str,
    ) -> Result<NewRecord, BusError> {
        let mut value = self.value.to_vec();
        if let Some(old_type) = self.tag.as_ref().map(|tag| tag.r#type.get()) {
            // Encoding the whole value again would round its numbers. The old type is a slice of
            // the value, so their addresses give its position.
            let start = old_type.as_ptr().addr() - self.value.as_ptr().addr();
            value.splice(start..start + old_type.len(), json!(event_type).to_string().into_bytes());
        }

        let mut content_type = self.meta.content_type.as_deref();
        if content_type.is_none() && quipu_json::from_slice::<IgnoredAny>(&value).is_err() {
            content_type = Some("application/octet-stream");
        }

        let key = self.meta.key.clone().filter(|key| !key.is_empty());
        let id =
            self.meta.reply_id(group, 0, topic, key.as_deref().unwrap_or_default(), event_type);
        let mut record = NewRecord { key, ..NewRecord::new(topic, value) }
            .header("ce_id", id.to_string())
            .header(HOPS, (self.hops + 1).to_string());
        if let Some(tenant) = &self.meta.tenant {
            record = record.header("ce_tenant", tenant.clone());
        }
        if let Some(content_type) = content_type {
            record = record.header("content-type", content_type.to_owned());
        }
        Ok(add_envelope(record, source, event_type)?)
    }
}

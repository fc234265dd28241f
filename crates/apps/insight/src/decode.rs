//! Makes keys and values readable: by their schema, or else as JSON, text or hex.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::schemas::SchemaFormat;
use quipu_client::{Client, Record};
pub use quipu_schema::wire::SchemaKey;
use tokio::time::{Instant, timeout_at};

use crate::cache::Cache;
use crate::compiler::{Compiled, Compiler};
use crate::content::{hex, structured};
use crate::named::Named;
use crate::subjects::Subjects;

/// Maximum number of schemas that one [`Decoder::resolve`] looks up. Binary values can look as if
/// they started with a schema id, so every record could name a different one.
const SCHEMAS_MAX: usize = 100;
/// Estimated memory of schemas above which one [`Decoder::resolve`] loads no more of them.
const SCHEMA_BYTES_MAX: usize = 64 << 20;
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a failed lookup is not repeated.
const MISS_LIFETIME: Duration = Duration::from_secs(10);

/// The schemas that one credential has used. Clones share them.
#[derive(Clone)]
pub struct Decoder {
    pub(crate) compiler: Arc<Compiler>,
    pub(crate) subjects: Arc<Subjects>,
    misses: Arc<Cache<SchemaKey, String>>,
}

/// The schemas that some records name, or why they are not available. Its methods use only the CPU.
#[derive(Clone, Default)]
pub struct Resolved(HashMap<SchemaKey, Result<Arc<Compiled>, String>>);

/// A readable key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    pub form: Form,
    /// For [`Form::Schema`] and [`Form::Json`], JSON on one line.
    pub text: String,
    /// Why the schema that the record names was not used.
    pub schema_error: Option<String>,
}

/// How a key or a value was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Schema {
        id: u32,
        format: SchemaFormat,
    },
    /// A JSON object or array.
    Json,
    Text,
    Hex,
}

impl Decoder {
    #[must_use]
    pub fn new(client: &Client) -> Self {
        Self {
            compiler: Arc::new(Compiler::new(&client.schemas())),
            subjects: Arc::new(Subjects::new(client)),
            misses: Arc::new(Cache::new(MISS_LIFETIME, usize::MAX)),
        }
    }

    /// Fetches and compiles the schemas that the records name, those of values first. Cancel-safe.
    pub async fn resolve(&self, records: &[Record]) -> Resolved {
        let deadline = Instant::now() + RESOLVE_TIMEOUT;
        let mut schemas = HashMap::new();
        let mut total_bytes = 0;

        for key in named_by(records) {
            let schema = if let Some(compiled) = self.compiler.cached(key) {
                Ok(compiled)
            } else if let Some(why) = self.misses.get(&key) {
                Err(why)
            } else if total_bytes <= SCHEMA_BYTES_MAX && Instant::now() < deadline {
                self.load(key, deadline).await
            } else {
                continue;
            };

            if let Ok(compiled) = &schema {
                total_bytes += compiled.bytes;
            }
            schemas.insert(key, schema);
        }

        Resolved(schemas)
    }

    /// Fetches and compiles a schema, and remembers a failure.
    async fn load(&self, key: SchemaKey, deadline: Instant) -> Result<Arc<Compiled>, String> {
        let why = match timeout_at(deadline, self.compiler.get(key)).await {
            Ok(Ok(compiled)) => return Ok(compiled),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the schema was not loaded within {RESOLVE_TIMEOUT:?}"),
        };
        self.misses.insert_small(key, why.clone());
        Err(why)
    }

    /// As [`Self::resolve`], for a result that is stored: it fails while the cluster is unavailable,
    /// instead of leaving the record undecoded.
    pub async fn try_resolve(&self, record: &Record) -> quipu_client::Result<Resolved> {
        let mut schemas = HashMap::new();
        for key in named_by(std::slice::from_ref(record)) {
            let schema = match self.misses.get(&key) {
                Some(why) => Err(why),
                None => match self.compiler.get(key).await {
                    Ok(compiled) => Ok(compiled),
                    Err(error) if error.is_unavailable() => return Err(error),
                    Err(error) => {
                        self.misses.insert_small(key, error.to_string());
                        Err(error.to_string())
                    }
                },
            };
            schemas.insert(key, schema);
        }
        Ok(Resolved(schemas))
    }
}

/// The schemas that a record's key and value name, even if it can be read without them.
pub fn schemas_of(record: &Record) -> impl Iterator<Item = SchemaKey> {
    let value = record.value.as_deref().and_then(|it| Named::value(&record.headers, it));
    Named::key_of(record).into_iter().chain(value).map(|named| named.schema)
}

fn named_by(records: &[Record]) -> Vec<SchemaKey> {
    let values = records.iter().filter_map(Named::value_of);
    let mut keys = Vec::new();
    for Named { schema, .. } in values.chain(records.iter().filter_map(Named::key_of)) {
        if keys.len() < SCHEMAS_MAX && !keys.contains(&schema) {
            keys.push(schema);
        }
    }
    keys
}

impl Resolved {
    /// Whether none of the records names a schema.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `None` for a tombstone.
    #[must_use]
    pub fn value(&self, record: &Record) -> Option<Decoded> {
        let stored = record.value.as_deref()?;
        Some(match Named::value_of(record) {
            Some(named) => self.decode(&named),
            None => without_schema(stored, stored),
        })
    }

    /// Returns `None` for a record without a key.
    #[must_use]
    pub fn key(&self, record: &Record) -> Option<Decoded> {
        let stored = record.key.as_deref()?;
        Some(match Named::key_of(record) {
            Some(named) => self.decode(&named),
            None => without_schema(stored, stored),
        })
    }

    pub(crate) fn decode(&self, named: &Named<'_>) -> Decoded {
        self.decode_with_schema(named).unwrap_or_else(|why| Decoded {
            schema_error: Some(why),
            ..without_schema(named.stored, named.body)
        })
    }

    fn decode_with_schema(&self, named: &Named<'_>) -> Result<Decoded, String> {
        let Some(compiled) = self.0.get(&named.schema) else {
            return Err("the records name too many schemas to load: read fewer at a time".into());
        };
        let Compiled { id, format, schema, .. } = compiled.as_deref().map_err(String::clone)?;

        let text = schema
            .to_json(&named.bytes_for(schema))
            .map_err(|invalid| format!("schema {id}: {invalid}"))?;
        Ok(Decoded { form: Form::Schema { id: *id, format: *format }, text, schema_error: None })
    }
}

/// `body` is `stored` without the prefix that names a schema.
fn without_schema(stored: &[u8], body: &[u8]) -> Decoded {
    let (form, text) = match (structured(body), str::from_utf8(stored)) {
        (Some(json), _) => (Form::Json, json),
        (None, Ok(text)) if !text.contains('\0') => (Form::Text, text.to_owned()),
        (None, _) => (Form::Hex, hex(stored)),
    };
    Decoded { form, text, schema_error: None }
}

#[cfg(test)]
mod tests {
    use quipu_client::{RecordHeader, TimestampMs};
    use quipu_schema::{Format, Schema, wire};

    use super::*;

    fn record(header: (&str, &'static str), value: &[u8]) -> Record {
        let headers = vec![RecordHeader::new(header.0, Some(header.1.into()))];
        let value = Some(value.to_vec().into());
        let timestamp = TimestampMs::new(0);
        Record {
            topic: "fees".into(),
            partition: 0,
            offset: 0,
            timestamp,
            key: None,
            value,
            headers,
            is_in_store: false,
        }
    }

    #[test]
    fn the_order_is_schema_json_text_hex() {
        let schema = Schema::parse(Format::Protobuf, "message A { optional int32 a = 1; }", &[]);
        let id = 7;
        let format = SchemaFormat::Protobuf;
        let compiled = Arc::new(Compiled { id, format, schema: schema.unwrap(), bytes: 0 });
        let schemas = Resolved([(SchemaKey::Id(id), Ok(compiled))].into());
        let none = ("a", "");
        let uri = ("ce_dataschema", "/schemas/ids/7");
        let decoded = (Form::Schema { id, format }, r#"{"a":1}"#, false);
        for (header, value, expected) in [
            (none, "\0\0\0\0\x07\0\x08\x01", decoded),
            (uri, "\0\0\0\0\x07\0\x08\x01", decoded),
            (uri, "\x08\x01", decoded),
            ((wire::VALUE_HEADER, "\0\0\0\0\x07\0"), "\x08\x01", decoded),
            (uri, "{}", (Form::Json, "{}", false)),
            (none, "\0\0\0\0\x08{}", (Form::Json, "{}", true)),
            (none, "{", (Form::Text, "{", false)),
            (none, "\0\0\0\0\x07\0\x08", (Form::Hex, "00000000070008", true)),
            (none, "\0\0\0\0\0\x01", (Form::Hex, "000000000001", false)),
        ] {
            let it = schemas.value(&record(header, value.as_bytes())).unwrap();
            assert_eq!((it.form, &*it.text, it.schema_error.is_some()), expected, "{value:?}");
        }
    }

    #[test]
    fn each_schema_is_looked_up_once_and_their_number_is_limited() {
        let records = Vec::from_iter((2..999).map(|it| record(("a", ""), &wire::prefix(it / 2))));
        assert_eq!(named_by(&records), Vec::from_iter((1..=100).map(SchemaKey::Id)));
    }
}

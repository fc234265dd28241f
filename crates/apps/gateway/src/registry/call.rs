//! What every handler receives, and the JSON forms of schemas.

use std::collections::BTreeMap;
use std::str::FromStr;

use axum::Json;
use bytes::Bytes;
use quipu_client::Client;
use quipu_client::schemas::{
    InvalidValue, RegisteredSchema, SchemaReference, SchemaSource, Schemas, VersionedSchema,
};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use crate::error_map::{ApiError, codes};
use crate::memory::Memory;
use crate::query::Query;

/// The prefix that selects the subjects of all contexts. Java clients send it by default.
const ALL_CONTEXTS: &str = ":*:";
/// The prefix of the only context that Quipu has.
const DEFAULT_CONTEXT: &str = ":.:";

/// The result of a handler.
pub(super) type Reply = Result<Json<Value>, ApiError>;

/// An authenticated request.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// A client of the cluster with the rights of the caller.
    pub(crate) client: Client,
    pub(crate) query: Query,
    pub(crate) body: Bytes,
    pub(crate) memory: Memory,
}

/// A schema in the body of a request.
pub(super) struct SubmittedSchema {
    pub(super) source: SchemaSource,
    pub(super) id: Option<u32>,
    pub(super) version: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaBody {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<ReferenceBody>>,
    id: Option<i32>,
    version: Option<i32>,
    metadata: Option<Unsupported>,
    rule_set: Option<Unsupported>,
}

#[derive(Deserialize)]
struct ReferenceBody {
    name: String,
    subject: String,
    version: i32,
}

/// An object of Confluent's data contracts, which is accepted only if all its fields are null.
type Unsupported = BTreeMap<String, Option<IgnoredAny>>;

impl Call {
    /// The registry, with the options `deleted`, `deletedOnly` and `format` of the query.
    pub(super) fn schemas(&self) -> Schemas {
        let deleted = self.query.flag("deleted") || self.query.flag("deletedOnly");
        let serialized = self.query.has("format", "serialized");
        self.client.schemas().include_deleted(deleted).serialized(serialized)
    }

    /// The parameter `subjectPrefix`.
    pub(super) fn prefix(&self) -> String {
        let prefix = self.query.values("subjectPrefix").next().unwrap_or_default();
        prefix.trim_start_matches(ALL_CONTEXTS).trim_start_matches(DEFAULT_CONTEXT).to_owned()
    }

    /// Parses the body. `code` is the error for valid JSON that has the wrong fields.
    pub(super) fn body<T: DeserializeOwned>(&self, code: u32) -> Result<T, ApiError> {
        quipu_json::from_slice(&self.body).map_err(|error| {
            let code = if error.is_data() { code } else { codes::BAD_REQUEST };
            ApiError::new(code, format!("the body is invalid: {:.200}", error.to_string()))
        })
    }

    pub(super) fn submitted_schema(&self) -> Result<SubmittedSchema, ApiError> {
        let body: SchemaBody = self.body(codes::INVALID_SCHEMA)?;
        // Reject data contracts instead of ignoring them. The client would not notice that a rule,
        // such as one that encrypts a field, was dropped.
        if body.metadata.iter().chain(&body.rule_set).flatten().any(|(_, value)| value.is_some()) {
            let message = "metadata and ruleSet are not supported: remove them from the request";
            return Err(ApiError::new(codes::INVALID_SCHEMA, message));
        }

        let format =
            body.schema_type.map(|text| parse_value(&text, codes::INVALID_SCHEMA)).transpose()?;
        let mut source = SchemaSource::new(format.unwrap_or_default(), body.schema);
        for ReferenceBody { name, subject, version } in body.references.unwrap_or_default() {
            // Confluent's API has -1 for the latest version, and the client has 0.
            let version = if version == -1 {
                0
            } else {
                positive(version).ok_or_else(invalid_reference_version)?
            };
            source.references.push(SchemaReference { name, subject, version });
        }

        let id = body.id.and_then(positive);
        let version = body.version.and_then(positive);
        Ok(SubmittedSchema { source, id, version })
    }
}

/// Clients send 0 or -1 for an id or a version that is not set.
fn positive(number: i32) -> Option<u32> {
    u32::try_from(number).ok().filter(|number| *number > 0)
}

fn invalid_reference_version() -> ApiError {
    ApiError::new(
        codes::INVALID_SCHEMA,
        "the version of a reference must be at least 1, or -1 for the latest",
    )
}

/// Parses a value of the request, or fails with `code`.
pub(super) fn parse_value<T: FromStr<Err = InvalidValue>>(
    text: &str,
    code: u32,
) -> Result<T, ApiError> {
    text.parse().map_err(|invalid: InvalidValue| ApiError::new(code, invalid.to_string()))
}

pub(super) fn schema_json(RegisteredSchema { id, guid, source, .. }: RegisteredSchema) -> Value {
    let SchemaSource { format, text, references } = source;
    let mut json = json!({ "id": id, "guid": guid, "schemaType": format, "schema": text });
    if !references.is_empty() {
        json["references"] = json!(references);
    }
    json
}

pub(super) fn version_json(VersionedSchema { version, schema }: VersionedSchema) -> Value {
    let mut json = schema_json(schema);
    json["subject"] = version.subject.into();
    json["version"] = version.version.into();
    if version.is_deleted {
        json["deleted"] = true.into();
    }
    json
}

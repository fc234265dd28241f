//! `/schemas/…`: all schemas, and schemas by id and by GUID.

use std::collections::BTreeSet;

use axum::extract::Path;
use axum::{Extension, Json};
use quipu_client::schemas::VersionedSchema;
use serde_json::json;

use super::call::{Call, Reply, parse_value, schema_json, version_json};
use crate::error_map::{ApiError, codes};
use crate::limits::LIST_BYTES_MAX;
use crate::memory::Reserved;

fn parse_id(id: &str) -> Result<u32, ApiError> {
    id.parse().map_err(|_| {
        ApiError::new(codes::SCHEMA_NOT_FOUND, format!("\"{id:.64}\" is not a schema id"))
    })
}

pub(super) async fn list(Extension(call): Extension<Call>) -> Result<Vec<u8>, ApiError> {
    let schemas = call.schemas();
    let mut versions = schemas.all_versions(&call.prefix()).await?;
    if call.query.flag("latestOnly") {
        let subjects = versions.chunk_by(|a, b| a.subject == b.subject);
        versions = subjects.filter_map(|it| it.last().cloned()).collect();
    }

    let mut body = call.memory.append(Reserved::default(), b"[", None)?;
    let mut comma = "";
    for (count, version) in call.query.page(versions)?.into_iter().enumerate() {
        let schema = match schemas.by_id(version.id).await {
            // The schema was permanently deleted after it was listed.
            Err(error) if error.is_not_found() => continue,
            found => found?,
        };

        let item = format!("{comma}{}", version_json(VersionedSchema { version, schema }));
        if body.bytes.len() + item.len() >= LIST_BYTES_MAX {
            let message = format!(
                "the list has more than {LIST_BYTES_MAX} bytes: request it in pages, with offset \
                 and limit={count}"
            );
            return Err(ApiError::new(codes::BAD_REQUEST, message));
        }
        body = call.memory.append(body, item.as_bytes(), None)?;
        comma = ",";
    }
    Ok(call.memory.append(body, b"]", None)?.bytes)
}

pub(super) async fn by_id(Extension(call): Extension<Call>, Path(id): Path<String>) -> Reply {
    let (schema, max_id) = call.schemas().by_id_with_max_id(parse_id(&id)?).await?;
    let mut json = schema_json(schema);
    if call.query.flag("fetchMaxId") {
        json["maxId"] = max_id.into();
    }
    Ok(Json(json))
}

pub(super) async fn by_guid(Extension(call): Extension<Call>, Path(guid): Path<String>) -> Reply {
    Ok(Json(schema_json(
        call.schemas().by_guid(parse_value(&guid, codes::SCHEMA_NOT_FOUND)?).await?,
    )))
}

pub(super) async fn text(
    Extension(call): Extension<Call>,
    Path(id): Path<String>,
) -> Result<String, ApiError> {
    Ok(call.schemas().by_id(parse_id(&id)?).await?.source.text)
}

pub(super) async fn subjects(Extension(call): Extension<Call>, Path(id): Path<String>) -> Reply {
    let versions = call.schemas().versions_of_id(parse_id(&id)?).await?;
    let subjects: BTreeSet<String> = versions.into_iter().map(|it| it.subject).collect();
    Ok(Json(call.query.page(subjects)?.into()))
}

pub(super) async fn versions(Extension(call): Extension<Call>, Path(id): Path<String>) -> Reply {
    let versions = call.query.page(call.schemas().versions_of_id(parse_id(&id)?).await?)?;
    Ok(Json(
        versions.iter().map(|it| json!({ "subject": it.subject, "version": it.version })).collect(),
    ))
}

//! `/subjects/…` and `/compatibility/…`.

use std::collections::BTreeSet;

use axum::extract::Path;
use axum::{Extension, Json};
use quipu_client::schemas::{NewSchema, Registered, SchemaCheck, VersionAt};
use serde_json::json;

use super::call::{Call, Reply, Submitted, parsed, version_json};
use crate::error_map::ApiError;

/// A subject and a version.
type VersionPath = Path<(String, String)>;

fn at(version: &str) -> Result<VersionAt, ApiError> {
    parsed(version, 42_202)
}

pub(super) async fn list(Extension(call): Extension<Call>) -> Reply {
    let mut found = call.schemas().subjects(&call.prefix()).await?;
    if call.query.flag("deletedOnly") {
        found.retain(|subject| subject.versions == 0);
    }
    Ok(Json(call.query.page(found.into_iter().map(|it| it.latest.subject))?.into()))
}

pub(super) async fn register(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    let Submitted { source, id, version } = call.submitted()?;
    let new = NewSchema { id, version, ..NewSchema::new(name, source) };
    let Registered { version, schema, .. } = call.schemas().register(new).await?;
    Ok(Json(json!({ "id": schema.id, "guid": schema.guid, "version": version.version })))
}

pub(super) async fn look_up(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    Ok(Json(version_json(call.schemas().look_up(&name, call.submitted()?.source).await?)))
}

pub(super) async fn versions(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    let mut found = call.schemas().versions(&name).await?;
    if call.query.flag("deletedOnly") {
        found.retain(|version| version.is_deleted);
    }
    Ok(Json(call.query.page(found.iter().map(|it| it.version))?.into()))
}

pub(super) async fn version(Extension(call): Extension<Call>, Path(path): VersionPath) -> Reply {
    let (subject, version) = path;
    Ok(Json(version_json(call.schemas().version(&subject, at(&version)?).await?)))
}

pub(super) async fn text(
    Extension(call): Extension<Call>,
    Path((subject, version)): VersionPath,
) -> Result<String, ApiError> {
    Ok(call.schemas().version(&subject, at(&version)?).await?.schema.source.text)
}

pub(super) async fn referenced_by(
    Extension(call): Extension<Call>,
    Path((subject, version)): VersionPath,
) -> Reply {
    let found = call.schemas().referenced_by(&subject, at(&version)?).await?;
    let ids: BTreeSet<u32> = found.iter().map(|it| it.id).collect();
    Ok(Json(call.query.page(ids)?.into()))
}

pub(super) async fn delete(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    Ok(Json(remove(&call, &name, None).await?.into()))
}

pub(super) async fn delete_version(
    Extension(call): Extension<Call>,
    Path((subject, version)): VersionPath,
) -> Reply {
    let deleted = remove(&call, &subject, Some(at(&version)?)).await?;
    Ok(Json(json!(deleted.first())))
}

async fn remove(call: &Call, subject: &str, at: Option<VersionAt>) -> Result<Vec<u32>, ApiError> {
    let schemas = call.schemas();
    Ok(if call.query.flag("permanent") {
        schemas.delete_permanently(subject, at).await?
    } else {
        schemas.delete(subject, at).await?
    })
}

pub(super) async fn check(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    compare(&call, name, None).await
}

pub(super) async fn check_one(
    Extension(call): Extension<Call>,
    Path((subject, version)): VersionPath,
) -> Reply {
    compare(&call, subject, Some(at(&version)?)).await
}

async fn compare(call: &Call, subject: String, against: Option<VersionAt>) -> Reply {
    let check = SchemaCheck { against, ..SchemaCheck::new(subject, call.submitted()?.source) };
    let findings = call.schemas().check(check).await?.findings;
    let messages: Vec<String> = findings.into_iter().map(|finding| finding.message).collect();
    Ok(Json(json!({ "is_compatible": messages.is_empty(), "messages": messages })))
}

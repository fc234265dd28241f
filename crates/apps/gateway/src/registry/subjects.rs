//! `/subjects/…` and `/compatibility/…`.

use std::collections::BTreeSet;

use axum::extract::Path;
use axum::{Extension, Json};
use quipu_client::schemas::{NewSchema, Registered, SchemaCheck, VersionAt};
use serde_json::json;

use super::call::{Call, Reply, SubmittedSchema, parse_value, version_json};
use crate::error_map::{ApiError, codes};

/// A subject and a version.
type VersionPath = Path<(String, String)>;

fn parse_version(version: &str) -> Result<VersionAt, ApiError> {
    parse_value(version, codes::INVALID_VERSION)
}

pub(super) async fn list(Extension(call): Extension<Call>) -> Reply {
    let mut subjects = call.schemas().subjects(&call.prefix()).await?;
    if call.query.flag("deletedOnly") {
        subjects.retain(|subject| subject.versions == 0);
    }
    Ok(Json(call.query.page(subjects.into_iter().map(|it| it.latest.subject))?.into()))
}

pub(super) async fn register(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    let SubmittedSchema { source, id, version } = call.submitted_schema()?;
    let new = NewSchema { id, version, ..NewSchema::new(name, source) };
    let Registered { version, schema, .. } = call.schemas().register(new).await?;
    Ok(Json(json!({ "id": schema.id, "guid": schema.guid, "version": version.version })))
}

pub(super) async fn look_up(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    Ok(Json(version_json(call.schemas().look_up(&name, call.submitted_schema()?.source).await?)))
}

pub(super) async fn versions(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    let mut versions = call.schemas().versions(&name).await?;
    if call.query.flag("deletedOnly") {
        versions.retain(|version| version.is_deleted);
    }
    Ok(Json(call.query.page(versions.iter().map(|it| it.version))?.into()))
}

pub(super) async fn version(Extension(call): Extension<Call>, Path(path): VersionPath) -> Reply {
    let (subject, version) = path;
    Ok(Json(version_json(call.schemas().version(&subject, parse_version(&version)?).await?)))
}

pub(super) async fn text(
    Extension(call): Extension<Call>,
    Path((subject, version)): VersionPath,
) -> Result<String, ApiError> {
    Ok(call.schemas().version(&subject, parse_version(&version)?).await?.schema.source.text)
}

pub(super) async fn referenced_by(
    Extension(call): Extension<Call>,
    Path((subject, version)): VersionPath,
) -> Reply {
    let versions = call.schemas().referenced_by(&subject, parse_version(&version)?).await?;
    let ids: BTreeSet<u32> = versions.iter().map(|it| it.id).collect();
    Ok(Json(call.query.page(ids)?.into()))
}

pub(super) async fn delete(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    Ok(Json(remove(&call, &name, None).await?.into()))
}

pub(super) async fn delete_version(
    Extension(call): Extension<Call>,
    Path((subject, version)): VersionPath,
) -> Reply {
    let deleted = remove(&call, &subject, Some(parse_version(&version)?)).await?;
    Ok(Json(json!(deleted.first())))
}

async fn remove(
    call: &Call,
    subject: &str,
    version: Option<VersionAt>,
) -> Result<Vec<u32>, ApiError> {
    let schemas = call.schemas();
    Ok(if call.query.flag("permanent") {
        schemas.delete_permanently(subject, version).await?
    } else {
        schemas.delete(subject, version).await?
    })
}

pub(super) async fn check(Extension(call): Extension<Call>, Path(name): Path<String>) -> Reply {
    check_compatibility(&call, name, None).await
}

pub(super) async fn check_one(
    Extension(call): Extension<Call>,
    Path((subject, version)): VersionPath,
) -> Reply {
    check_compatibility(&call, subject, Some(parse_version(&version)?)).await
}

async fn check_compatibility(call: &Call, subject: String, against: Option<VersionAt>) -> Reply {
    let check =
        SchemaCheck { against, ..SchemaCheck::new(subject, call.submitted_schema()?.source) };
    let findings = call.schemas().check(check).await?.findings;
    let messages: Vec<String> = findings.into_iter().map(|finding| finding.message).collect();
    Ok(Json(json!({ "is_compatible": messages.is_empty(), "messages": messages })))
}

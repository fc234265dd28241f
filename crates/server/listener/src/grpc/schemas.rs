//! `quipu.v1.Schemas`.

use std::str::FromStr;

use quipu_broker::caller::{ChangeSchemaSettings, SubjectSummary, VersionsOf};
use quipu_broker::schemas::{
    CheckSchema, ReadOptions, RegisterSchema, SchemaError, SchemaKey, SchemaRecord,
    SchemaReference, SchemaRefusal, Source, Version, VersionFinding,
};
use quipu_proto::v1;
use quipu_proto::v1::get_schema_request::Key;
use quipu_proto::v1::list_schema_versions_request::Of;
use quipu_types::schema::{
    EffectiveSettings, InvalidValue, NUMBER_MAX, SchemaId, SchemaSettings, Subject, VersionAt,
};

use super::call::service;
use super::context::{Context, Shared};
use super::error_map;
use super::refusal::Refusal;

/// The timeout of a call. It is shorter than the 10 s after which the client suspects the node.
const TIMEOUT_MS: u32 = 8_000;

/// The service.
#[derive(Debug)]
pub(super) struct SchemasService(pub(super) Shared);

/// Implements each method with the function of the same name.
macro_rules! methods {
    ($($name:ident($request:ident) -> $response:ident;)+) => {
        service! {
            impl v1::schemas_server::Schemas for SchemasService {
                $($name($request) -> $response = |context, request| async move {
                    match $name(context, request).await {
                        Ok(response) => Ok(response),
                        Err(Failure::Refused(refusal)) => Err(refusal),
                        Err(Failure::Failed(error)) => Ok(v1::$response {
                            error: Some(error_map::error(&error)),
                            ..<_>::default()
                        }),
                    }
                };)+
                announce(AnnounceRequest) -> AnnounceResponse = super::announcements::announce;
                list_announcements(ListAnnouncementsRequest) -> ListAnnouncementsResponse
                    = super::announcements::list;
            }
        }
    };
}

methods! {
    register_schema(RegisterSchemaRequest) -> RegisterSchemaResponse;
    look_up_schema(LookUpSchemaRequest) -> LookUpSchemaResponse;
    check_schema(CheckSchemaRequest) -> CheckSchemaResponse;
    get_schema(GetSchemaRequest) -> GetSchemaResponse;
    get_schema_version(GetSchemaVersionRequest) -> GetSchemaVersionResponse;
    list_schema_versions(ListSchemaVersionsRequest) -> ListSchemaVersionsResponse;
    list_subjects(ListSubjectsRequest) -> ListSubjectsResponse;
    delete_schema_versions(DeleteSchemaVersionsRequest) -> DeleteSchemaVersionsResponse;
    get_schema_settings(GetSchemaSettingsRequest) -> GetSchemaSettingsResponse;
    change_schema_settings(ChangeSchemaSettingsRequest) -> ChangeSchemaSettingsResponse;
}

/// A malformed request ends with a gRPC status. Any other error is part of the response.
enum Failure {
    Refused(Refusal),
    Failed(SchemaError),
}

impl<E: Into<SchemaError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

type Handled<T> = Result<T, Failure>;

fn missing(field: &str) -> Failure {
    Failure::Refused(Refusal::malformed(field, "it must be set"))
}

async fn register_schema(
    context: Context,
    request: v1::RegisterSchemaRequest,
) -> Handled<v1::RegisterSchemaResponse> {
    let request = RegisterSchema {
        subject: Subject::new(&request.subject)?,
        source: source(request.source)?,
        id: request.id.map(SchemaId::new),
        version: request.version,
        initial_compatibility: parsed(request.initial_compatibility)?,
        initial_policy: parsed(request.initial_policy)?,
        is_automatic: request.is_automatic,
    };
    let ((found, record), is_new) =
        context.caller.register_schema(&request, context.deadline(TIMEOUT_MS)).await?;
    let (version, schema) =
        (Some(version(&request.subject, found)), Some(schema(found.id, &record)));
    Ok(v1::RegisterSchemaResponse { version, schema, is_new, error: None })
}

async fn look_up_schema(
    context: Context,
    request: v1::LookUpSchemaRequest,
) -> Handled<v1::LookUpSchemaResponse> {
    let (subject, source) = (Subject::new(&request.subject)?, source(request.source)?);
    let options =
        ReadOptions { include_deleted: request.include_deleted, is_serialized: request.serialized };
    let deadline = context.deadline(TIMEOUT_MS);
    let (found, record) =
        context.caller.look_up_schema(&subject, &source, options, deadline).await?;
    let (version, schema) = (Some(version(&subject, found)), Some(schema(found.id, &record)));
    Ok(v1::LookUpSchemaResponse { version, schema, error: None })
}

async fn check_schema(
    context: Context,
    request: v1::CheckSchemaRequest,
) -> Handled<v1::CheckSchemaResponse> {
    let request = CheckSchema {
        subject: Subject::new(&request.subject)?,
        source: source(request.source)?,
        against: request.version.map(version_at).transpose()?,
        compatibility: parsed(request.compatibility)?,
        policy: parsed(request.policy)?,
    };
    let checked = context.caller.check_schema(&request, context.deadline(TIMEOUT_MS)).await?;
    Ok(v1::CheckSchemaResponse {
        findings: checked.findings.into_iter().map(finding).collect(),
        compatibility: checked.compatibility.to_string(),
        policy: checked.policy.to_string(),
        error: None,
    })
}

async fn get_schema(
    context: Context,
    request: v1::GetSchemaRequest,
) -> Handled<v1::GetSchemaResponse> {
    let malformed = |it: InvalidValue| Failure::Refused(Refusal::malformed("guid", it.to_string()));
    let key = match request.key.ok_or_else(|| missing("key"))? {
        Key::Id(id) => SchemaKey::Id(SchemaId::new(id)),
        Key::Guid(guid) => SchemaKey::Guid(guid.parse().map_err(malformed)?),
    };
    let options = ReadOptions { include_deleted: true, is_serialized: request.serialized };
    let (id, record, max_id) =
        context.caller.schema(key, options, context.deadline(TIMEOUT_MS)).await?;
    Ok(v1::GetSchemaResponse { schema: Some(schema(id, &record)), max_id, error: None })
}

async fn get_schema_version(
    context: Context,
    request: v1::GetSchemaVersionRequest,
) -> Handled<v1::GetSchemaVersionResponse> {
    let (subject, at) = (Subject::new(&request.subject)?, version_at(request.version)?);
    let options =
        ReadOptions { include_deleted: request.include_deleted, is_serialized: request.serialized };
    let deadline = context.deadline(TIMEOUT_MS);
    let (found, record) = context.caller.schema_version(&subject, at, options, deadline).await?;
    let (version, schema) = (Some(version(&subject, found)), Some(schema(found.id, &record)));
    Ok(v1::GetSchemaVersionResponse { version, schema, error: None })
}

async fn list_schema_versions(
    context: Context,
    request: v1::ListSchemaVersionsRequest,
) -> Handled<v1::ListSchemaVersionsResponse> {
    let of = match request.of.ok_or_else(|| missing("of"))? {
        Of::Subject(subject) => VersionsOf::Subject(Subject::new(&subject)?),
        Of::Id(id) => VersionsOf::Id(SchemaId::new(id)),
        Of::ReferringTo(target) => {
            VersionsOf::ReferringTo(Subject::new(&target.subject)?, version_at(target.version)?)
        }
    };
    let deadline = context.deadline(TIMEOUT_MS);
    let found = context.caller.schema_versions(&of, request.include_deleted, deadline).await?;
    let versions = found.iter().map(|(subject, found)| version(subject, *found)).collect();
    Ok(v1::ListSchemaVersionsResponse { versions, error: None })
}

async fn list_subjects(
    context: Context,
    request: v1::ListSubjectsRequest,
) -> Handled<v1::ListSubjectsResponse> {
    let deadline = context.deadline(TIMEOUT_MS);
    let found = context.caller.subjects(&request.prefix, request.include_deleted, deadline).await?;
    let summary = |it: SubjectSummary| v1::SubjectSummary {
        latest: Some(version(&it.subject, it.latest)),
        format: it.format.to_string(),
        versions: u32::try_from(it.versions).unwrap_or(u32::MAX),
        effective: Some(effective(it.settings)),
    };
    Ok(v1::ListSubjectsResponse { subjects: found.into_iter().map(summary).collect(), error: None })
}

async fn delete_schema_versions(
    context: Context,
    request: v1::DeleteSchemaVersionsRequest,
) -> Handled<v1::DeleteSchemaVersionsResponse> {
    let (subject, at) = (Subject::new(&request.subject)?, request.version.map(version_at));
    let (at, deadline) = (at.transpose()?, context.deadline(TIMEOUT_MS));
    let deleting = context.caller.delete_schema_versions(subject, at, request.permanent, deadline);
    Ok(v1::DeleteSchemaVersionsResponse { versions: deleting.await?, error: None })
}

async fn get_schema_settings(
    context: Context,
    request: v1::GetSchemaSettingsRequest,
) -> Handled<v1::GetSchemaSettingsResponse> {
    let subject = request.subject.map(Subject::try_from).transpose()?;
    let (own, all) =
        context.caller.schema_settings(subject.as_ref(), context.deadline(TIMEOUT_MS)).await?;
    let (own, effective) = (Some(settings(own)), Some(effective(all)));
    Ok(v1::GetSchemaSettingsResponse { own, effective, error: None })
}

async fn change_schema_settings(
    context: Context,
    request: v1::ChangeSchemaSettingsRequest,
) -> Handled<v1::ChangeSchemaSettingsResponse> {
    let set = request.set.unwrap_or_default();
    let change = ChangeSchemaSettings {
        subject: request.subject.map(Subject::try_from).transpose()?,
        set: SchemaSettings {
            compatibility: parsed(set.compatibility)?,
            policy: parsed(set.policy)?,
            mode: parsed(set.mode)?,
            auto_register: set.auto_register,
        },
        reset: request.reset.iter().map(|key| key.parse()).collect::<Result<_, InvalidValue>>()?,
        force: request.force,
    };
    let (own, all) =
        context.caller.change_schema_settings(change, context.deadline(TIMEOUT_MS)).await?;
    let (own, effective) = (Some(settings(own)), Some(effective(all)));
    Ok(v1::ChangeSchemaSettingsResponse { own, effective, error: None })
}

fn parsed<T: FromStr<Err = InvalidValue>>(text: Option<String>) -> Result<Option<T>, InvalidValue> {
    text.map(|text| text.parse()).transpose()
}

fn version_at(version: u32) -> Result<VersionAt, SchemaRefusal> {
    match version {
        0 => Ok(VersionAt::Latest),
        1..=NUMBER_MAX => Ok(VersionAt::Number(version)),
        _ => Err(SchemaRefusal::InvalidVersion { version }),
    }
}

fn source(source: Option<v1::SchemaSource>) -> Handled<Source> {
    let v1::SchemaSource { format, text, references } = source.ok_or_else(|| missing("source"))?;
    let format = format.parse().map_err(|it: InvalidValue| SchemaError::malformed(it))?;
    let reference = |v1::SchemaReference { name, subject, version }| {
        Subject::try_from(subject).map(|subject| SchemaReference { name, subject, version })
    };
    let references = references.into_iter().map(reference).collect::<Result<_, _>>()?;
    Ok(Source::new(format, &text, references)?)
}

fn schema(id: SchemaId, record: &SchemaRecord) -> v1::RegisteredSchema {
    let reference = |it: &SchemaReference| v1::SchemaReference {
        name: it.name.clone(),
        subject: it.subject.to_string(),
        version: it.version,
    };
    let source = v1::SchemaSource {
        format: record.format.to_string(),
        text: record.text.clone(),
        references: record.references.iter().map(reference).collect(),
    };
    let (guid, name) = (record.guid.to_string(), record.name.clone());
    v1::RegisteredSchema { id: id.get(), guid, source: Some(source), name }
}

fn version(subject: &Subject, Version { number, id, is_deleted }: Version) -> v1::SchemaVersion {
    v1::SchemaVersion { subject: subject.to_string(), version: number, id: id.get(), is_deleted }
}

fn finding(found: VersionFinding) -> v1::SchemaFinding {
    v1::SchemaFinding {
        message: found.to_string(),
        version: found.version,
        is_backward: found.is_backward,
        kind: found.finding.kind.to_owned(),
        path: found.finding.path,
        old: found.finding.old,
        new: found.finding.new,
        cure: found.finding.cure,
    }
}

fn settings(settings: SchemaSettings) -> v1::SchemaSettings {
    v1::SchemaSettings {
        compatibility: settings.compatibility.map(|it| it.to_string()),
        policy: settings.policy.map(|it| it.to_string()),
        mode: settings.mode.map(|it| it.to_string()),
        auto_register: settings.auto_register,
    }
}

fn effective(all: EffectiveSettings) -> v1::SchemaSettings {
    settings(SchemaSettings {
        compatibility: Some(all.compatibility),
        policy: Some(all.policy),
        mode: Some(all.mode),
        auto_register: Some(all.auto_register),
    })
}

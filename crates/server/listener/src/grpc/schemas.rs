//! `quipu.v1.Schemas`.

use std::str::FromStr;

use quipu_proto::v1;
use quipu_proto::v1::get_schema_request::Key;
use quipu_proto::v1::list_schema_versions_request::Of;
use quipu_registry::{
    ChangeSchemaSettings, CheckSchema, FoundSchema, ReadOptions, RegisterSchema, RegisteredVersion,
    SchemaError, SchemaKey, SchemaRecord, SchemaReference, SchemaRefusal, Source, SubjectSummary,
    Version, VersionFinding, VersionsOf,
};
use quipu_types::schema::{
    EffectiveSettings, InvalidValue, NUMBER_MAX, SchemaId, SchemaSettings, Subject, VersionAt,
};

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;

/// Adds the handlers of the service.
pub(super) fn register(methods: &mut Methods) {
    methods.unary(register_schema).unary(look_up_schema).unary(check_schema).unary(get_schema);
    methods.unary(get_schema_version).unary(list_schema_versions).unary(list_subjects);
    methods.unary(delete_schema_versions).unary(get_schema_settings).unary(change_schema_settings);
    methods.unary(super::announcements::announce).unary(super::announcements::list);
}

fn missing(field: &str) -> Refusal {
    Refusal::malformed(field, "it must be set")
}

async fn register_schema(
    call: Call,
    request: v1::RegisterSchemaRequest,
) -> Handled<v1::RegisterSchemaResponse> {
    let request = RegisterSchema {
        subject: subject(&request.subject)?,
        source: source(request.source)?,
        id: request.id.map(SchemaId::new),
        version: request.version,
        initial_compatibility: parsed(request.initial_compatibility)?,
        initial_policy: parsed(request.initial_policy)?,
        is_automatic: request.is_automatic,
    };

    let RegisteredVersion { version: found, record, is_new } =
        call.caller.register_schema(&request, call.deadline).await?;
    let version = Some(version(&request.subject, found));
    let schema = Some(schema(found.id, &record));
    Ok(v1::RegisterSchemaResponse { version, schema, is_new, error: None })
}

async fn look_up_schema(
    call: Call,
    request: v1::LookUpSchemaRequest,
) -> Handled<v1::LookUpSchemaResponse> {
    let subject = subject(&request.subject)?;
    let source = source(request.source)?;
    let options =
        ReadOptions { include_deleted: request.include_deleted, is_serialized: request.serialized };
    let (found, record) =
        call.caller.look_up_schema(&subject, &source, options, call.deadline).await?;
    let version = Some(version(&subject, found));
    let schema = Some(schema(found.id, &record));
    Ok(v1::LookUpSchemaResponse { version, schema, error: None })
}

async fn check_schema(
    call: Call,
    request: v1::CheckSchemaRequest,
) -> Handled<v1::CheckSchemaResponse> {
    let request = CheckSchema {
        subject: subject(&request.subject)?,
        source: source(request.source)?,
        against: request.version.map(version_at).transpose()?,
        compatibility: parsed(request.compatibility)?,
        policy: parsed(request.policy)?,
    };
    let checked = call.caller.check_schema(&request, call.deadline).await?;
    Ok(v1::CheckSchemaResponse {
        findings: checked.findings.into_iter().map(finding).collect(),
        compatibility: checked.compatibility.to_string(),
        policy: checked.policy.to_string(),
        error: None,
    })
}

async fn get_schema(call: Call, request: v1::GetSchemaRequest) -> Handled<v1::GetSchemaResponse> {
    let malformed = |it: InvalidValue| Refusal::malformed("guid", it.to_string());
    let key = match request.key.ok_or_else(|| missing("key"))? {
        Key::Id(id) => SchemaKey::Id(SchemaId::new(id)),
        Key::Guid(guid) => SchemaKey::Guid(guid.parse().map_err(malformed)?),
    };

    let options = ReadOptions { include_deleted: true, is_serialized: request.serialized };
    let FoundSchema { id, record, max_id } =
        call.caller.schema(key, options, call.deadline).await?;
    Ok(v1::GetSchemaResponse { schema: Some(schema(id, &record)), max_id, error: None })
}

async fn get_schema_version(
    call: Call,
    request: v1::GetSchemaVersionRequest,
) -> Handled<v1::GetSchemaVersionResponse> {
    let subject = subject(&request.subject)?;
    let at = version_at(request.version)?;
    let options =
        ReadOptions { include_deleted: request.include_deleted, is_serialized: request.serialized };
    let (found, record) = call.caller.schema_version(&subject, at, options, call.deadline).await?;
    let version = Some(version(&subject, found));
    let schema = Some(schema(found.id, &record));
    Ok(v1::GetSchemaVersionResponse { version, schema, error: None })
}

async fn list_schema_versions(
    call: Call,
    request: v1::ListSchemaVersionsRequest,
) -> Handled<v1::ListSchemaVersionsResponse> {
    let of = match request.of.ok_or_else(|| missing("of"))? {
        Of::Subject(name) => VersionsOf::Subject(subject(&name)?),
        Of::SubjectPrefix(prefix) => VersionsOf::Prefix(prefix),
        Of::Id(id) => VersionsOf::Id(SchemaId::new(id)),
        Of::ReferringTo(target) => {
            VersionsOf::ReferringTo(subject(&target.subject)?, version_at(target.version)?)
        }
    };

    let found = call.caller.schema_versions(&of, request.include_deleted, call.deadline).await?;
    let versions = found.iter().map(|(subject, found)| version(subject, *found)).collect();
    Ok(v1::ListSchemaVersionsResponse { versions, error: None })
}

async fn list_subjects(
    call: Call,
    request: v1::ListSubjectsRequest,
) -> Handled<v1::ListSubjectsResponse> {
    let found =
        call.caller.subjects(&request.prefix, request.include_deleted, call.deadline).await?;
    let summary = |it: SubjectSummary| v1::SubjectSummary {
        latest: Some(version(&it.subject, it.latest)),
        format: it.format.to_string(),
        versions: u32::try_from(it.versions).unwrap_or(u32::MAX),
        effective: Some(effective(it.settings)),
    };
    Ok(v1::ListSubjectsResponse { subjects: found.into_iter().map(summary).collect(), error: None })
}

async fn delete_schema_versions(
    call: Call,
    request: v1::DeleteSchemaVersionsRequest,
) -> Handled<v1::DeleteSchemaVersionsResponse> {
    let subject = subject(&request.subject)?;
    let at = request.version.map(version_at).transpose()?;
    let deleting =
        call.caller.delete_schema_versions(subject, at, request.permanent, call.deadline);
    Ok(v1::DeleteSchemaVersionsResponse { versions: deleting.await?, error: None })
}

async fn get_schema_settings(
    call: Call,
    request: v1::GetSchemaSettingsRequest,
) -> Handled<v1::GetSchemaSettingsResponse> {
    let subject = request.subject.as_deref().map(subject).transpose()?;
    let (own, all) = call.caller.schema_settings(subject.as_ref(), call.deadline).await?;
    let own = Some(settings(own));
    let effective = Some(effective(all));
    Ok(v1::GetSchemaSettingsResponse { own, effective, error: None })
}

async fn change_schema_settings(
    call: Call,
    request: v1::ChangeSchemaSettingsRequest,
) -> Handled<v1::ChangeSchemaSettingsResponse> {
    let set = request.set.unwrap_or_default();
    let reset = request.reset.iter().map(|key| key.parse()).collect::<Result<_, InvalidValue>>();
    let change = ChangeSchemaSettings {
        subject: request.subject.as_deref().map(subject).transpose()?,
        set: SchemaSettings {
            compatibility: parsed(set.compatibility)?,
            policy: parsed(set.policy)?,
            mode: parsed(set.mode)?,
            auto_register: set.auto_register,
        },
        reset: reset.map_err(SchemaError::from)?,
        force: request.force,
    };

    let (own, all) = call.caller.change_schema_settings(change, call.deadline).await?;
    let own = Some(settings(own));
    let effective = Some(effective(all));
    Ok(v1::ChangeSchemaSettingsResponse { own, effective, error: None })
}

fn subject(name: &str) -> Result<Subject, SchemaError> {
    Ok(Subject::new(name)?)
}

fn parsed<T: FromStr<Err = InvalidValue>>(text: Option<String>) -> Result<Option<T>, SchemaError> {
    Ok(text.map(|text| text.parse::<T>()).transpose()?)
}

fn version_at(version: u32) -> Result<VersionAt, SchemaError> {
    match version {
        0 => Ok(VersionAt::Latest),
        1..=NUMBER_MAX => Ok(VersionAt::Number(version)),
        _ => Err(SchemaRefusal::InvalidVersion { version }.into()),
    }
}

fn source(source: Option<v1::SchemaSource>) -> Handled<Source> {
    let v1::SchemaSource { format, text, references } = source.ok_or_else(|| missing("source"))?;
    let format = format.parse().map_err(|it: InvalidValue| SchemaError::malformed(it))?;
    let reference = |v1::SchemaReference { name, subject, version }| {
        Subject::try_from(subject).map(|subject| SchemaReference { name, subject, version })
    };
    let references = references.into_iter().map(reference).collect::<Result<_, _>>();
    Ok(Source::new(format, &text, references.map_err(SchemaError::from)?)?)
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
    let guid = record.guid.to_string();
    let name = record.name.clone();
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

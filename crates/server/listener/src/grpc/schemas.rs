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

fn missing_field(field: &str) -> Refusal {
    Refusal::malformed(field, "it must be set")
}

async fn register_schema(
    call: Call,
    request: v1::RegisterSchemaRequest,
) -> Handled<v1::RegisterSchemaResponse> {
    let request = RegisterSchema {
        subject: parse_subject(&request.subject)?,
        source: parse_source(request.source)?,
        id: request.id.map(SchemaId::new),
        version: request.version,
        initial_compatibility: parse_optional(request.initial_compatibility)?,
        initial_policy: parse_optional(request.initial_policy)?,
        is_automatic: request.is_automatic,
    };

    let RegisteredVersion { version: stored_version, record, is_new } =
        call.caller.register_schema(&request, call.deadline).await?;
    let version = Some(encode_version(&request.subject, stored_version));
    let schema = Some(encode_schema(stored_version.id, &record));
    Ok(v1::RegisterSchemaResponse { version, schema, is_new, error: None })
}

async fn look_up_schema(
    call: Call,
    request: v1::LookUpSchemaRequest,
) -> Handled<v1::LookUpSchemaResponse> {
    let subject = parse_subject(&request.subject)?;
    let source = parse_source(request.source)?;
    let options =
        ReadOptions { include_deleted: request.include_deleted, is_serialized: request.serialized };
    let (stored_version, record) =
        call.caller.look_up_schema(&subject, &source, options, call.deadline).await?;
    let version = Some(encode_version(&subject, stored_version));
    let schema = Some(encode_schema(stored_version.id, &record));
    Ok(v1::LookUpSchemaResponse { version, schema, error: None })
}

async fn check_schema(
    call: Call,
    request: v1::CheckSchemaRequest,
) -> Handled<v1::CheckSchemaResponse> {
    let request = CheckSchema {
        subject: parse_subject(&request.subject)?,
        source: parse_source(request.source)?,
        against: request.version.map(parse_version).transpose()?,
        compatibility: parse_optional(request.compatibility)?,
        policy: parse_optional(request.policy)?,
    };
    let report = call.caller.check_schema(&request, call.deadline).await?;
    Ok(v1::CheckSchemaResponse {
        findings: report.findings.into_iter().map(encode_finding).collect(),
        compatibility: report.compatibility.to_string(),
        policy: report.policy.to_string(),
        error: None,
    })
}

async fn get_schema(call: Call, request: v1::GetSchemaRequest) -> Handled<v1::GetSchemaResponse> {
    let key = match request.key.ok_or_else(|| missing_field("key"))? {
        Key::Id(id) => SchemaKey::Id(SchemaId::new(id)),
        Key::Guid(text) => {
            let guid = text
                .parse()
                .map_err(|error: InvalidValue| Refusal::malformed("guid", error.to_string()))?;
            SchemaKey::Guid(guid)
        }
    };

    let options = ReadOptions { include_deleted: true, is_serialized: request.serialized };
    let FoundSchema { id, record, max_id } =
        call.caller.schema(key, options, call.deadline).await?;
    Ok(v1::GetSchemaResponse { schema: Some(encode_schema(id, &record)), max_id, error: None })
}

async fn get_schema_version(
    call: Call,
    request: v1::GetSchemaVersionRequest,
) -> Handled<v1::GetSchemaVersionResponse> {
    let subject = parse_subject(&request.subject)?;
    let at = parse_version(request.version)?;
    let options =
        ReadOptions { include_deleted: request.include_deleted, is_serialized: request.serialized };
    let (stored_version, record) =
        call.caller.schema_version(&subject, at, options, call.deadline).await?;
    let version = Some(encode_version(&subject, stored_version));
    let schema = Some(encode_schema(stored_version.id, &record));
    Ok(v1::GetSchemaVersionResponse { version, schema, error: None })
}

async fn list_schema_versions(
    call: Call,
    request: v1::ListSchemaVersionsRequest,
) -> Handled<v1::ListSchemaVersionsResponse> {
    let selection = match request.of.ok_or_else(|| missing_field("of"))? {
        Of::Subject(name) => VersionsOf::Subject(parse_subject(&name)?),
        Of::SubjectPrefix(prefix) => VersionsOf::Prefix(prefix),
        Of::Id(id) => VersionsOf::Id(SchemaId::new(id)),
        Of::ReferringTo(target) => {
            VersionsOf::ReferringTo(parse_subject(&target.subject)?, parse_version(target.version)?)
        }
    };

    let entries =
        call.caller.schema_versions(&selection, request.include_deleted, call.deadline).await?;
    let versions =
        entries.iter().map(|(subject, version)| encode_version(subject, *version)).collect();
    Ok(v1::ListSchemaVersionsResponse { versions, error: None })
}

async fn list_subjects(
    call: Call,
    request: v1::ListSubjectsRequest,
) -> Handled<v1::ListSubjectsResponse> {
    let summaries =
        call.caller.subjects(&request.prefix, request.include_deleted, call.deadline).await?;
    let subjects = summaries.into_iter().map(encode_subject).collect();
    Ok(v1::ListSubjectsResponse { subjects, error: None })
}

fn encode_subject(summary: SubjectSummary) -> v1::SubjectSummary {
    v1::SubjectSummary {
        latest: Some(encode_version(&summary.subject, summary.latest)),
        format: summary.format.to_string(),
        versions: u32::try_from(summary.versions).unwrap_or(u32::MAX),
        effective: Some(encode_effective(summary.settings)),
    }
}

async fn delete_schema_versions(
    call: Call,
    request: v1::DeleteSchemaVersionsRequest,
) -> Handled<v1::DeleteSchemaVersionsResponse> {
    let subject = parse_subject(&request.subject)?;
    let at = request.version.map(parse_version).transpose()?;
    let versions =
        call.caller.delete_schema_versions(subject, at, request.permanent, call.deadline).await?;
    Ok(v1::DeleteSchemaVersionsResponse { versions, error: None })
}

async fn get_schema_settings(
    call: Call,
    request: v1::GetSchemaSettingsRequest,
) -> Handled<v1::GetSchemaSettingsResponse> {
    let subject = request.subject.as_deref().map(parse_subject).transpose()?;
    let (own, effective_settings) =
        call.caller.schema_settings(subject.as_ref(), call.deadline).await?;
    let own = Some(encode_settings(own));
    let effective = Some(encode_effective(effective_settings));
    Ok(v1::GetSchemaSettingsResponse { own, effective, error: None })
}

async fn change_schema_settings(
    call: Call,
    request: v1::ChangeSchemaSettingsRequest,
) -> Handled<v1::ChangeSchemaSettingsResponse> {
    let set = request.set.unwrap_or_default();
    let reset = request.reset.iter().map(|key| key.parse()).collect::<Result<_, InvalidValue>>();
    let change = ChangeSchemaSettings {
        subject: request.subject.as_deref().map(parse_subject).transpose()?,
        set: SchemaSettings {
            compatibility: parse_optional(set.compatibility)?,
            policy: parse_optional(set.policy)?,
            mode: parse_optional(set.mode)?,
            auto_register: set.auto_register,
        },
        reset: reset.map_err(SchemaError::from)?,
        force: request.force,
    };

    let (own, effective_settings) =
        call.caller.change_schema_settings(change, call.deadline).await?;
    let own = Some(encode_settings(own));
    let effective = Some(encode_effective(effective_settings));
    Ok(v1::ChangeSchemaSettingsResponse { own, effective, error: None })
}

fn parse_subject(name: &str) -> Result<Subject, SchemaError> {
    Ok(Subject::new(name)?)
}

fn parse_optional<T: FromStr<Err = InvalidValue>>(
    text: Option<String>,
) -> Result<Option<T>, SchemaError> {
    Ok(text.map(|text| text.parse::<T>()).transpose()?)
}

fn parse_version(version: u32) -> Result<VersionAt, SchemaError> {
    match version {
        0 => Ok(VersionAt::Latest),
        1..=NUMBER_MAX => Ok(VersionAt::Number(version)),
        _ => Err(SchemaRefusal::InvalidVersion { version }.into()),
    }
}

fn parse_source(source: Option<v1::SchemaSource>) -> Handled<Source> {
    let v1::SchemaSource { format, text, references } =
        source.ok_or_else(|| missing_field("source"))?;
    let format = format.parse().map_err(|error: InvalidValue| SchemaError::malformed(error))?;

    let mut parsed_references = Vec::with_capacity(references.len());
    for v1::SchemaReference { name, subject, version } in references {
        let subject = Subject::try_from(subject).map_err(SchemaError::from)?;
        parsed_references.push(SchemaReference { name, subject, version });
    }
    Ok(Source::new(format, &text, parsed_references)?)
}

fn encode_schema(id: SchemaId, record: &SchemaRecord) -> v1::RegisteredSchema {
    let references = record.references.iter().map(|reference| v1::SchemaReference {
        name: reference.name.clone(),
        subject: reference.subject.to_string(),
        version: reference.version,
    });
    let source = v1::SchemaSource {
        format: record.format.to_string(),
        text: record.text.clone(),
        references: references.collect(),
    };
    let guid = record.guid.to_string();
    let name = record.name.clone();
    v1::RegisteredSchema { id: id.get(), guid, source: Some(source), name }
}

fn encode_version(
    subject: &Subject,
    Version { number, id, is_deleted }: Version,
) -> v1::SchemaVersion {
    v1::SchemaVersion { subject: subject.to_string(), version: number, id: id.get(), is_deleted }
}

fn encode_finding(entry: VersionFinding) -> v1::SchemaFinding {
    v1::SchemaFinding {
        message: entry.to_string(),
        version: entry.version,
        is_backward: entry.is_backward,
        kind: entry.finding.kind.to_owned(),
        path: entry.finding.path,
        old: entry.finding.old,
        new: entry.finding.new,
        cure: entry.finding.cure,
    }
}

fn encode_settings(settings: SchemaSettings) -> v1::SchemaSettings {
    v1::SchemaSettings {
        compatibility: settings.compatibility.map(|it| it.to_string()),
        policy: settings.policy.map(|it| it.to_string()),
        mode: settings.mode.map(|it| it.to_string()),
        auto_register: settings.auto_register,
    }
}

fn encode_effective(settings: EffectiveSettings) -> v1::SchemaSettings {
    encode_settings(SchemaSettings {
        compatibility: Some(settings.compatibility),
        policy: Some(settings.policy),
        mode: Some(settings.mode),
        auto_register: Some(settings.auto_register),
    })
}

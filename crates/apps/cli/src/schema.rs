//! `quipu schema`: the schema registry.

mod diff;
mod file;

use std::io::Write;

use quipu_client::schemas::{
    NewSchema, RegisteredSchema, SchemaCheck, SchemaSettingKey, SchemaSettings, SchemaVersion,
    Schemas, SettingsChange, VersionAt,
};
use serde_json::json;

use crate::args::{Format, Global, SchemaScope, SchemaVerb};
use crate::confirm::confirm;
use crate::escape::escaped;
use crate::exit::{CONFLICT, Failure};
use crate::{connect, output};

/// Runs the subcommand.
pub fn run(global: &Global, verb: SchemaVerb) -> anyhow::Result<()> {
    connect::block_on(Box::pin(dispatch(global, verb)))
}

async fn dispatch(global: &Global, verb: SchemaVerb) -> anyhow::Result<()> {
    match verb {
        SchemaVerb::List { prefix, deleted } => {
            list(global, &prefix.unwrap_or_default(), deleted).await
        }
        SchemaVerb::Show { id: Some(id), .. } => show_id(global, id).await,
        SchemaVerb::Show { subject, at, id: None } => {
            show_version(global, &subject.unwrap_or_default(), at).await
        }
        SchemaVerb::Register(file) => {
            let (subject, source) = file::read(file)?;
            register(global, NewSchema::new(subject, source)).await
        }
        SchemaVerb::Check { file, against, compatibility } => {
            let (subject, source) = file::read(file)?;
            let new = SchemaCheck { against, compatibility, ..SchemaCheck::new(subject, source) };
            check(global, new).await
        }
        SchemaVerb::Diff { subject, old, new } => {
            diff::run(global, &registry(global).await?, &subject, old, new).await
        }
        SchemaVerb::SetCompatibility { level, policy, reset, scope } => {
            let set = SchemaSettings { compatibility: level, policy, ..SchemaSettings::default() };
            let keys = [SchemaSettingKey::Compatibility, SchemaSettingKey::Policy];
            let reset = if reset { keys.to_vec() } else { Vec::new() };
            configure(global, scope, SettingsChange { set, reset, force: false }).await
        }
        SchemaVerb::SetAutoRegister { enabled, scope } => {
            let set = SchemaSettings { auto_register: Some(enabled), ..SchemaSettings::default() };
            configure(global, scope, SettingsChange { set, ..SettingsChange::default() }).await
        }
        SchemaVerb::Delete { subject, at, permanent, yes } => {
            let versions = at.map_or_else(|| "all versions".into(), |at| format!("version {at}"));
            let verb_text = if permanent { "permanently deletes" } else { "deletes" };
            confirm(&subject, yes, &format!("{verb_text} {versions} of {subject}"))?;
            delete(global, &subject, at, permanent).await
        }
    }
}

async fn registry(global: &Global) -> anyhow::Result<Schemas> {
    Ok(connect::client(global).await?.schemas())
}

async fn list(global: &Global, prefix: &str, deleted: bool) -> anyhow::Result<()> {
    let subjects = registry(global).await?.include_deleted(deleted).subjects(prefix).await?;
    let header = ["subject", "format", "versions", "latest", "id", "compatibility", "policy"];
    output::list(global, &subjects, &header, |subject| {
        let SchemaVersion { subject: name, version, id, is_deleted } = &subject.latest;
        vec![
            name.clone(),
            subject.format.to_string(),
            subject.versions.to_string(),
            if *is_deleted { format!("{version} (deleted)") } else { version.to_string() },
            id.to_string(),
            subject.effective.compatibility.to_string(),
            subject.effective.policy.to_string(),
        ]
    })
}

async fn show_id(global: &Global, id: u32) -> anyhow::Result<()> {
    let schemas = registry(global).await?;
    let schema = schemas.by_id(id).await?;
    let versions = schemas.versions_of_id(id).await?;
    if global.output == Format::Json {
        return output::json(&json!({ "schema": schema, "versions": versions }));
    }

    let usages = versions.iter().map(|it| format!("\nversion {} of {}", it.version, it.subject));
    let heading = format!("{} schema {id}{}", schema.source.format, usages.collect::<String>());
    print_schema(global, &heading, &schema)
}

async fn show_version(global: &Global, subject: &str, at: VersionAt) -> anyhow::Result<()> {
    let schemas = registry(global).await?;
    let found = schemas.version(subject, at).await?;
    let versions = schemas.versions(subject).await?;
    let version = found.version;
    let schema = found.schema;

    if global.output == Format::Json {
        return output::json(
            &json!({ "version": version, "schema": schema, "versions": versions }),
        );
    }

    let heading = format!(
        "{} schema {}, version {} of {subject} (versions: {})",
        schema.source.format,
        schema.id,
        version.version,
        format_versions(versions.iter().map(|it| it.version))
    );
    print_schema(global, &heading, &schema)
}

/// Only the text goes to standard output, so that it can be saved and registered again.
fn print_schema(global: &Global, heading: &str, schema: &RegisteredSchema) -> anyhow::Result<()> {
    if global.output == Format::Table {
        output::note(heading);
        for reference in &schema.source.references {
            let flag = format!(
                "--reference {}={}:{}",
                reference.name, reference.subject, reference.version
            );
            output::note(&escaped(&flag));
        }
    }

    let text = schema.source.text.trim_end();
    if global.output == Format::Raw {
        return output::check_write(writeln!(std::io::stdout().lock(), "{text}"));
    }
    output::lines(&text.replace("\r\n", "\n"))
}

fn format_versions(versions: impl IntoIterator<Item = u32>) -> String {
    versions.into_iter().map(|version| version.to_string()).collect::<Vec<_>>().join(", ")
}

async fn register(global: &Global, new: NewSchema) -> anyhow::Result<()> {
    let schemas = registry(global).await?;
    let registered = schemas.register(new).await?;
    let SchemaVersion { subject, version, id, .. } = &registered.version;
    // The registration has succeeded even if the caller may not list the versions.
    if !registered.is_new
        && let Ok(versions) = schemas.versions(subject).await
        && let Some(latest) = versions.last().map(|it| it.version)
        && latest > *version
    {
        output::note(&format!(
            "version {latest} is still the latest; to return to version {version}, delete the later \
             versions with `quipu schema delete`"
        ));
    }

    let state = if registered.is_new { "registered" } else { "already registered" };
    match global.output {
        Format::Json => output::json(&registered),
        Format::Raw => output::line(&id.to_string()),
        Format::Table => {
            output::line(&format!("{state} as version {version} of {subject}, schema {id}"))
        }
    }
}

async fn check(global: &Global, check: SchemaCheck) -> anyhow::Result<()> {
    let schemas = registry(global).await?;
    let subject = check.subject.clone();
    let verdict = schemas.check(check).await?;
    let count = verdict.findings.len();
    let level = verdict.compatibility;

    if global.output == Format::Json {
        output::json(&json!({
            "subject": subject,
            "is_compatible": count == 0,
            "compatibility": level,
            "policy": verdict.policy,
            "findings": verdict.findings,
        }))?;
    } else {
        verdict.findings.iter().try_for_each(|finding| output::line(&finding.message))?;
    }

    if count > 0 {
        let changes = if count == 1 { "change" } else { "changes" };
        let message = format!("{count} incompatible {changes} for {subject} under {level}");
        return Err(Failure::with_code(CONFLICT, message));
    }

    // A mistyped subject accepts every schema, so that case gets its own message.
    let is_new = schemas.versions(&subject).await.is_err_and(|error| error.is_not_found());
    output::note(&if is_new {
        format!("the schema is valid; {subject} has no version to compare it with")
    } else {
        format!("compatible with {subject} under {level}")
    });
    Ok(())
}

async fn configure(
    global: &Global,
    SchemaScope { subject, .. }: SchemaScope,
    change: SettingsChange,
) -> anyhow::Result<()> {
    let settings = registry(global).await?.change_settings(subject.as_deref(), change).await?;
    if global.output == Format::Json {
        return output::json(&settings);
    }
    let effective = settings.effective;
    if global.output == Format::Raw {
        return output::line(&effective.compatibility.to_string());
    }
    output::line(&format!(
        "{}: compatibility {}, policy {}, auto-register {}",
        subject.as_deref().unwrap_or("default"),
        effective.compatibility,
        effective.policy,
        effective.auto_register
    ))
}

async fn delete(
    global: &Global,
    subject: &str,
    at: Option<VersionAt>,
    permanent: bool,
) -> anyhow::Result<()> {
    let schemas = registry(global).await?;
    let (versions, verb_text) = if permanent {
        (schemas.delete_permanently(subject, at).await?, "permanently deleted")
    } else {
        (schemas.delete(subject, at).await?, "deleted")
    };

    if global.output == Format::Json {
        return output::json(&json!({ "subject": subject, "versions": versions }));
    }
    if global.output == Format::Raw {
        return versions.iter().try_for_each(|version| output::line(&version.to_string()));
    }
    output::line(&format!("{verb_text} versions of {subject}: {}", format_versions(versions)))
}

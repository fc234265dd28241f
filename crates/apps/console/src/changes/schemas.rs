//! Checks a schema against the versions of its subject, and registers it.

use maud::html;
use quipu_client::schemas::{NewSchema, SchemaCheck, SchemaFormat, SchemaSource, VersionAt};
use quipu_gateway::{Problem, Result};
use quipu_insight::diff;

use super::{Change, Outcome, area, input, pairs};
use crate::pages::schemas::{format_name, lines};
use crate::parts::{self, Tone};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// The values in the form.
struct SchemaFields {
    format: SchemaFormat,
    text: String,
    references: String,
}

impl SchemaFields {
    fn from_source(source: &SchemaSource) -> Self {
        let references = source
            .references
            .iter()
            .map(|it| format!("{}={}:{}\n", it.name, it.subject, it.version))
            .collect();
        Self { format: source.format, text: source.text.clone(), references }
    }

    fn from_request(viewer: &Viewer) -> Result<Self> {
        Ok(Self {
            format: viewer.get("format")?.unwrap_or(SchemaFormat::Avro),
            text: viewer.text("schema"),
            references: viewer.text("references"),
        })
    }
}

pub(crate) async fn register(viewer: &Viewer) -> Result<Reply> {
    let schemas = viewer.client().schemas();
    let subject = viewer.text("subject").trim().to_owned();
    // An error can be ignored here, because `check` reports why a subject cannot be read.
    let latest = if subject.is_empty() {
        None
    } else {
        schemas.version(&subject, VersionAt::Latest).await.ok().map(|latest| latest.schema.source)
    };

    let SchemaFields { format, text, references } = match &latest {
        Some(source) if !viewer.is_post => SchemaFields::from_source(source),
        _ => SchemaFields::from_request(viewer)?,
    };

    let fields = html! {
        div.columns {
            (input("Subject", "subject", &subject, "fees-value"))
            label {
                "Format"
                select name="format" {
                    @for it in SchemaFormat::ALL {
                        option value=(it.name()) selected[*it == format] { (format_name(*it)) }
                    }
                }
            }
        }
        (area("Schema", "schema", &text, "", 14))
        (area("References, one per line", "references", &references, "NAME=SUBJECT:VERSION", 1))
    };

    let act = async |is_confirmed: bool| {
        let mut source = SchemaSource::new(format, &text);
        for (name, target) in pairs(viewer, "references")? {
            let (subject, version) = target
                .rsplit_once(':')
                .and_then(|(subject, version)| Some((subject, version.parse().ok()?)))
                .ok_or_else(|| {
                    Problem::invalid("references", "write each as NAME=SUBJECT:VERSION")
                })?;
            source = source.reference(&name, subject, version);
        }

        if !is_confirmed {
            return check(viewer, &subject, source, latest.as_ref()).await;
        }
        let version = schemas.register(NewSchema::new(&subject, source)).await?.version.version;
        Ok(Outcome::done(
            format!("The schema is version {version} of {subject}."),
            Some(Url::subject(&subject).with("version", version)),
        ))
    };
    Change::new(viewer, "Register a schema", Some(fields)).run(act).await
}

async fn check(
    viewer: &Viewer,
    subject: &str,
    source: SchemaSource,
    latest: Option<&SchemaSource>,
) -> Result<Outcome> {
    let schemas = viewer.client().schemas();
    let verdict = schemas.check(SchemaCheck::new(subject, source.clone())).await?;
    let changes =
        diff::changes(&latest.map(diff::readable).unwrap_or_default(), &diff::readable(&source));
    // If the lookup fails, the schema counts as new. Registering a known one changes nothing.
    if let Ok(existing) = schemas.look_up(subject, source).await {
        let text = format!("This is already version {} of {subject}.", existing.version.version);
        return Ok(Outcome::Preview(Tone::Note.notice(text), None));
    }

    let level = verdict.compatibility.name().to_lowercase();
    let permission = format!("create:schema.{subject}");
    let may_register = viewer.session.may(&permission).await;
    let preview = html! {
        @if !verdict.findings.is_empty() {
            (Tone::Broken.notice(html! {
                strong { "Not compatible (" (level) ")" }
                @for finding in verdict.findings.iter().take(10) {
                    (parts::sentence(&finding.message))
                }
            }))
        } @else if latest.is_some() {
            (Tone::Good.notice(format!("Compatible ({level}).")))
        } @else {
            (Tone::Good.notice("Valid. It would be the first version."))
        }
        div.scroll tabindex="0" { (lines(changes)) }
        @if !may_register {
            p.muted { "Registering it needs the permission " (permission) "." }
        }
    };
    let is_offered = may_register && verdict.findings.is_empty();
    Ok(Outcome::Preview(preview, is_offered.then(|| format!("Register under {subject}"))))
}

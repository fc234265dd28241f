//! The subjects of the schema registry, and their versions.

use maud::{Markup, html};
use quipu_client::schemas::{SchemaFormat, VersionAt};
use quipu_gateway::Result;
use quipu_insight::diff;

use crate::parts::{self, figure, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// How many of the versions around the current one get a tab, on each side.
const NEIGHBOURS: usize = 10;
const LINES_MAX: usize = 5_000;

pub(crate) const fn format_name(format: SchemaFormat) -> &'static str {
    match format {
        SchemaFormat::Avro => "Avro",
        SchemaFormat::Json => "JSON Schema",
        SchemaFormat::Protobuf => "Protobuf",
    }
}

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let mut subjects = viewer.client().schemas().subjects("").await?;
    let is_empty = subjects.is_empty();
    let is_wanted = parts::is_wanted(viewer);
    subjects.retain(|it| is_wanted(&it.latest.subject));
    let count = subjects.len();
    let pager = parts::paged(viewer, &mut subjects)?;

    let rows = subjects.iter().map(|it| {
        let name = &it.latest.subject;
        let format = html! { span.count { (format_name(it.format)) } };
        row![
            shown::link(&Url::subject(name), name),
            format,
            it.effective.compatibility.name().to_lowercase(),
            format!("v{}", it.latest.version),
            it.latest.id
        ]
    });

    let register = viewer
        .button("Register schema", "primary", &Url::new("/register-schema"), &["create".to_owned()])
        .await;
    let body = html! {
        (parts::header(None, "Schemas", "quipu schema list", register))
        @if is_empty {
            (parts::empty(
                "schemas",
                "No schemas yet",
                "A schema describes the events of a topic or of a type, \
                 in Avro, Protobuf or JSON Schema.",
                "quipu schema register fees-value fee.avsc",
            ))
        } @else {
            div #tools .tools {
                (parts::name_filter(viewer, "Filter by subject"))
                span.muted { (shown::counted(count, "subject")) }
            }
            (parts::table(
                "Subjects",
                &["Subject", "Format|l", "Compatibility|l", "Latest|num s", "Schema id|num s"],
                rows,
            ))
            (pager)
        }
    };
    Reply::page("Schemas", Some(15), body)
}

pub(crate) async fn subject(viewer: &Viewer) -> Result<Reply> {
    let schemas = viewer.client().schemas();
    let name = &viewer.name;
    let shown = schemas.version(name, viewer.get("version")?.unwrap_or(VersionAt::Latest)).await?;
    let versions = schemas.versions(name).await?;
    let settings = schemas.settings(Some(name)).await?.effective;

    let number = shown.version.version;
    let source = &shown.schema.source;
    let text = diff::readable(source);
    let at = versions.partition_point(|it| it.version < number);
    let previous = match at.checked_sub(1) {
        Some(before) => {
            Some(schemas.version(name, VersionAt::Number(versions[before].version)).await?)
        }
        None => None,
    };

    let tabs = versions.iter().take(at + NEIGHBOURS).skip(at.saturating_sub(NEIGHBOURS)).rev();
    let tabs = tabs.map(|it| {
        (
            html! { "v" (it.version) },
            Url::subject(name).with("version", it.version),
            it.version == number,
        )
    });

    let url = Url::new("/register-schema").with("subject", name);
    let register = viewer.button("Check or register a version", "primary", &url, &[]).await;
    let line = format!("quipu schema show {}", shown::quoted(name));
    let references = shown::list(source.references.iter().map(|it| {
        shown::link(&Url::subject(&it.subject).with("version", it.version), &it.subject)
    }));

    let body = html! {
        (parts::header(Some(("Schemas", "/schemas")), name, &line, register))
        div.figures.compact {
            (figure("Format", format_name(source.format), ""))
            (figure("Compatibility", settings.compatibility.name().to_lowercase(), ""))
            (figure("Schema id", shown.schema.id, ""))
            @if !source.references.is_empty() {
                (figure("References", "", references))
            }
        }
        (parts::tabs("Versions", tabs))
        div.columns {
            section {
                h2 {
                    "Schema"
                    button.button.quiet type="button" data-copy=(source.text) { "Copy" }
                }
                (lines(text.lines().map(|it| format!(" {it}")).collect()))
            }
            @if let Some(previous) = previous {
                section {
                    h2 { "Changes since v" (previous.version.version) }
                    (lines(diff::changes(&diff::readable(&previous.schema.source), &text)))
                }
            }
        }
    };
    Reply::page(name, None, body)
}

/// Lines that start with `+`, `-` or a space.
pub(crate) fn lines(lines: Vec<String>) -> Markup {
    html! {
        pre.code {
            @for line in lines.iter().take(LINES_MAX) {
                span.good[line.starts_with('+')].broken[line.starts_with('-')] { (line) }
            }
            @if lines.len() > LINES_MAX {
                span.muted { "… and " (shown::counted(lines.len() - LINES_MAX, "more line")) }
            }
        }
    }
}

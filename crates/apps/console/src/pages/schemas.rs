//! The subjects of the schema registry, and their versions.

use maud::{Html, html};
use quipu_client::schemas::{SchemaFormat, VersionAt};
use quipu_gateway::Result;
use quipu_insight::diff;

use crate::parts::{self, Tab, figure, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};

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
    let is_wanted = parts::name_predicate(viewer);
    subjects.retain(|it| is_wanted(&it.latest.subject));
    let count = subjects.len();
    let pager = parts::keep_page(viewer, &mut subjects)?;

    let rows = subjects.iter().map(|subject| {
        let name = &subject.latest.subject;
        let format = html! { span.count { (format_name(subject.format)) } };
        row![
            shown::link(&Url::subject(name), name),
            format,
            subject.effective.compatibility.name().to_lowercase(),
            format!("v{}", subject.latest.version),
            subject.latest.id
        ]
    });

    let register = viewer
        .button(
            "Register schema",
            Style::Primary,
            &Url::new("/register-schema"),
            &["create".to_owned()],
        )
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
    Reply::page("Schemas", Refresh::SLOW, body)
}

pub(crate) async fn subject(viewer: &Viewer) -> Result<Reply> {
    let schemas = viewer.client().schemas();
    let name = &viewer.name;
    let selected =
        schemas.version(name, viewer.get("version")?.unwrap_or(VersionAt::Latest)).await?;
    let versions = schemas.versions(name).await?;
    let settings = schemas.settings(Some(name)).await?.effective;

    let number = selected.version.version;
    let source = &selected.schema.source;
    let text = diff::readable(source);
    let index = versions.partition_point(|it| it.version < number);
    let previous = match index.checked_sub(1) {
        Some(before) => {
            Some(schemas.version(name, VersionAt::Number(versions[before].version)).await?)
        }
        None => None,
    };

    let neighbours =
        versions.iter().take(index + NEIGHBOURS).skip(index.saturating_sub(NEIGHBOURS));
    let tabs = neighbours.rev().map(|neighbour| Tab {
        label: html! { "v" (neighbour.version) },
        url: Url::subject(name).with("version", neighbour.version),
        is_current: neighbour.version == number,
    });

    let url = Url::new("/register-schema").with("subject", name);
    let register = viewer.button("Check or register a version", Style::Primary, &url, &[]).await;
    let level = settings.compatibility.name().to_lowercase();
    let url = Url::subject(name).join("compatibility").with("level", &level);
    let needs = [format!("alter:schema.{name}")];
    let change = viewer.button("Change compatibility", Style::Plain, &url, &needs).await;
    let buttons = html! { (change) (register) };
    let command = format!("quipu schema show {}", shown::operand(name));
    let references = shown::list(source.references.iter().map(|it| {
        shown::link(&Url::subject(&it.subject).with("version", it.version), &it.subject)
    }));

    let body = html! {
        (parts::header(Some(("Schemas", "/schemas")), name, &command, buttons))
        div.figures.compact {
            (figure("Format", format_name(source.format), ""))
            (figure("Compatibility", &level, ""))
            (figure("Schema id", selected.schema.id, ""))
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
    Reply::page(name, Refresh::Never, body)
}

/// Lines that start with `+`, `-` or a space.
pub(crate) fn lines(lines: Vec<String>) -> Html {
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

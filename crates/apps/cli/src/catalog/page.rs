//! The catalogue as a page, in Markdown or HTML. Names and schemas come from clients, so the two
//! renderers escape every text.

use std::collections::BTreeMap;

use quipu_client::schemas::SchemaFormat;

use super::model::{Catalog, EventType, description_of, owner_of};

/// The page loads nothing and runs no script, and its policy forbids both.
const HTML_HEAD: &str = r#"<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<style>
:root { color-scheme: light dark; font: 16px/1.5 system-ui, sans-serif; }
body { display: flex; flex-wrap: wrap; gap: 0 2rem; max-width: 75rem; margin: auto; padding: 1rem; }
nav { flex: 1 14rem; overflow-wrap: anywhere; }
nav a { display: block; }
main { flex: 4 30rem; min-width: 0; overflow-wrap: anywhere; }
table { border-collapse: collapse; }
th, td { border-bottom: 1px solid #8886; padding: .25rem 1rem .25rem 0; text-align: left; }
pre { background: #8882; padding: 1rem; overflow: auto; }
</style>
"#;

/// A part of the page. Its texts are not escaped yet.
#[derive(Debug)]
pub(super) enum Block {
    /// The levels start at 2, below the title.
    Heading {
        level: usize,
        text: String,
    },
    Text(String),
    Table {
        header: &'static [&'static str],
        rows: Vec<Vec<String>>,
    },
    Code(String),
}

pub(super) fn blocks(catalog: &Catalog) -> Vec<Block> {
    let mut blocks = vec![Block::Heading { level: 2, text: "Event types".to_owned() }];
    if catalog.types.is_empty() {
        let why = "No service has announced a type, and the registry has no schema.";
        blocks.push(Block::Text(why.to_owned()));
    }

    let mut types_by_topic = BTreeMap::<&str, Vec<&str>>::new();
    for (subject, event_type) in &catalog.types {
        blocks.push(Block::Heading { level: 3, text: subject.clone() });
        add_type_blocks(event_type, &mut blocks);
        for topic in event_type.topics.keys() {
            types_by_topic.entry(topic).or_default().push(subject);
        }
    }

    let rows = catalog.topics.iter().map(|(name, topic)| {
        let types =
            types_by_topic.get(name.as_str()).map(|types| types.join(", ")).unwrap_or_default();
        vec![
            name.clone(),
            types,
            topic.partitions.to_string(),
            topic.setting("retention-time").to_owned(),
            topic.setting("schema-validation").to_owned(),
        ]
    });
    blocks.push(Block::Heading { level: 2, text: "Topics".to_owned() });
    let header = &["Topic", "Types", "Partitions", "Retention", "Validation"];
    blocks.push(Block::Table { header, rows: rows.collect() });
    blocks
}

fn add_type_blocks(event_type: &EventType, blocks: &mut Vec<Block>) {
    let parsed = event_type.parsed_schema();
    if let Some(description) = parsed.as_ref().and_then(description_of) {
        blocks.push(Block::Text(description.to_owned()));
    }
    blocks.push(Block::Text(match &event_type.announced {
        Some(announced) => {
            format!("Version {} of the {} {}.", announced.version, announced.kind, announced.name)
        }
        None => "No service has announced this type.".to_owned(),
    }));
    if let Some(owner) = parsed.as_ref().and_then(owner_of) {
        blocks.push(Block::Text(format!("Its owner is {owner}.")));
    }

    let mut rows = Vec::new();
    for (topic, services) in &event_type.topics {
        if services.is_empty() {
            rows.push(vec![topic.clone(), String::new(), String::new(), String::new()]);
        }
        for service in services {
            let role = if service.is_handler { "handler" } else { "publisher" };
            rows.push(vec![
                topic.clone(),
                role.to_owned(),
                service.name.clone(),
                service.last_seen.clone(),
            ]);
        }
    }
    if !rows.is_empty() {
        blocks.push(Block::Table { header: &["Topic", "Role", "Service", "Last announced"], rows });
    }

    let Some(latest) = &event_type.schema else {
        blocks.push(Block::Text("It has no schema.".to_owned()));
        return;
    };
    let version = &latest.version;
    let source = &latest.schema.source;
    let format = match source.format {
        SchemaFormat::Avro => "Avro",
        SchemaFormat::Json => "JSON",
        SchemaFormat::Protobuf => "Protobuf",
    };

    let mut text =
        format!("{format} schema {}, version {} of its subject.", version.id, version.version);
    for reference in &source.references {
        text += &format!(" It refers to version {} of {}.", reference.version, reference.subject);
    }
    blocks.push(Block::Text(text));
    blocks.push(Block::Code(parsed.map_or_else(|| source.text.clone(), |it| format!("{it:#}"))));
}

pub(super) fn markdown(title: &str, blocks: &[Block]) -> String {
    fn row(cells: &[impl AsRef<str>]) -> String {
        let cells: Vec<_> = cells.iter().map(|cell| escape_markdown(cell.as_ref())).collect();
        format!("| {} |\n", cells.join(" | "))
    }

    let mut page = format!("# {}\n", escape_markdown(title));
    for block in blocks {
        page.push('\n');
        page += &match block {
            Block::Heading { level, text } => {
                format!("{} {}\n", "#".repeat(*level), escape_markdown(text))
            }
            Block::Text(text) => format!("{}\n", escape_markdown(text)),
            Block::Table { header, rows } => {
                let rows: String = rows.iter().map(|cells| row(cells)).collect();
                format!("{}|{}\n{rows}", row(header), "---|".repeat(header.len()))
            }
            Block::Code(text) => {
                // The fence must be longer than any run of backticks in the text.
                let longest = text.split(|it| it != '`').map(str::len).max().unwrap_or(0);
                let fence = "`".repeat(longest.max(2) + 1);
                format!("{fence}\n{}\n{fence}\n", text.trim_end())
            }
        };
    }
    page
}

pub(super) fn html(title: &str, blocks: &[Block]) -> String {
    fn row(tag: &str, cells: &[impl AsRef<str>]) -> String {
        let cells = cells.iter().map(|it| format!("<{tag}>{}</{tag}>", escape_html(it.as_ref())));
        format!("<tr>{}</tr>\n", cells.collect::<Vec<_>>().concat())
    }

    let title = escape_html(title);
    let mut links = String::new();
    let mut main = String::new();
    for (number, block) in blocks.iter().enumerate() {
        main += &match block {
            Block::Heading { level, text } => {
                let text = escape_html(text);
                let label = if *level == 2 { format!("<b>{text}</b>") } else { text.clone() };
                links += &format!("<a href=\"#s{number}\">{label}</a>\n");
                format!("<h{level} id=\"s{number}\">{text}</h{level}>\n")
            }
            Block::Text(text) => format!("<p>{}</p>\n", escape_html(text)),
            Block::Table { header, rows } => {
                let rows: String = rows.iter().map(|cells| row("td", cells)).collect();
                format!("<table>\n{}{rows}</table>\n", row("th", header))
            }
            Block::Code(text) => format!("<pre>{}</pre>\n", escape_html(text)),
        };
    }

    format!(
        "{HTML_HEAD}<title>{title}</title>\n<nav>\n{links}</nav>\n<main>\n<h1>{title}</h1>\n{main}\
         </main>\n</html>\n"
    )
}

/// The text on one line, with no character that starts a link, a tag, a cell or emphasis.
fn escape_markdown(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.trim().chars() {
        if character.is_ascii_punctuation() && !".,-/'\"".contains(character) {
            escaped.push('\\');
        }
        escaped.push(if character.is_control() { ' ' } else { character });
    }
    escaped
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

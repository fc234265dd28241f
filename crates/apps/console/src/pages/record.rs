//! One record, for the side panel.

use futures::future::join_all;
use maud::{Html, html};
use quipu_client::{Record, TopicPartition};
use quipu_gateway::Result;
use quipu_insight::decode::{Decoded, Form};
use quipu_insight::filter::{Content, TextKind};
use quipu_insight::json::{DEPTH_MAX, Json};
use quipu_insight::summary::Summary;
use quipu_insight::{document, flows, queues, text};
use quipu_types::dead_letters::TOPIC_SUFFIX;
use quipu_types::queue::TYPE_HEADER;
use quipu_worker::DeadLetter;

use crate::actions::{Action, Kind};
use crate::assets::icon;
use crate::letters::Letters;
use crate::parts::{self, Tone};
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};
use crate::{selection, shown};

/// How much of a value is shown. A field counts as at least [`FIELD_BYTES`], for its markup.
const SHOWN_BYTES: usize = 64 << 10;
const FIELD_BYTES: usize = 100;
/// The longest text that is shown of a key or a header, or offered as a filter.
const SHORT_CHARS: usize = 400;
const GROUPS_MAX: usize = 20;
const HEADERS_MAX: usize = 100;
/// The search for a record's dead letters stops after this many reads, of a few MiB at most.
const LETTER_READS_MAX: usize = 32;
const LETTERS_PER_READ: usize = 10_000;
/// The levels of a tree that are expanded at first.
const OPEN_LEVELS: usize = 3;

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let record = selection::record(viewer).await?;
    let schemas = viewer.session.decoder.resolve(std::slice::from_ref(&record)).await;
    let content = Content::new(&record, &schemas);
    let position = viewer.text("at");
    let topic = Url::topic(&record.topic);
    let envelope = content.envelope();
    let letter = DeadLetter::read(record.clone());
    let mut tree = Tree { topic: Some(topic.clone()), remaining_bytes: SHOWN_BYTES };

    let (buttons, queues, groups, form) = futures::join!(
        Box::pin(buttons(viewer, &letter, &content)),
        Box::pin(queues(viewer, &record)),
        Box::pin(group_states(viewer, &record)),
        Box::pin(form(viewer, content.value.as_ref()))
    );

    let command = format!(
        "quipu replay -p {} --from {} -n 1 -o json {}",
        record.partition,
        record.offset,
        shown::operand(&record.topic)
    );
    let body = html! {
        article #record {
            h1.mono { (shown::topic(&record.topic)) "/" (record.partition) "@" (record.offset) }
            div.buttons {
                @if let Some(envelope) = &envelope {
                    a.button href=(Url::trace(&envelope.correlation_id)) { (icon("trace")) "Trace" }
                }
                (buttons.unwrap_or_else(|problem| parts::problem(&problem)))
                @if record.value.is_some() {
                    a.button href=(Url::new("/record/value").with("at", &position)) download {
                        (icon("download")) "Download"
                    }
                }
            }
            @if let Some(error) = &letter.error {
                (Tone::Broken.notice(html! {
                    strong { "Dead letter" }
                    p { (shown::cut(error, 10 * SHORT_CHARS)) }
                }))
            }
            dl {
                dt { "Time" }
                dd.mono { (shown::time(record.timestamp)) }
                @if let Some(key) = &content.key {
                    dt { "Key" }
                    dd.leaf.mono {
                        (shown::cut(&key.text, SHORT_CHARS))
                        (tree.filter_link("key", &Json::new(&key.text).text()))
                    }
                }
                @if let Some(envelope) = &envelope {
                    dt { "Type" }
                    dd.leaf {
                        (envelope.event_type)
                        (tree.filter_link("type", &envelope.event_type))
                    }
                    @if let Some(source) = &envelope.source {
                        dt { "Source" }
                        dd { (shown::link(&Url::service(source), source)) }
                    }
                }
                @if let Some(author) = record.author() {
                    dt { "By" }
                    dd { (author) }
                }
                @if let Some(user) = envelope.as_ref().and_then(|it| it.user.as_deref()) {
                    dt { "Sender" }
                    dd { "claims to be " (shown::cut(user, SHORT_CHARS)) }
                }
                @if let Some(stream) = super::stores::stream_of(&record) {
                    @let store = letter.topic.as_deref().unwrap_or(&record.topic);
                    @match flows::of_topic(store) {
                        Some(flow) if store.ends_with(".events") => {
                            @let url = Url::instance(flow, stream);
                            dt { "Instance" }
                            dd { (shown::link(&url, &format!("{flow}/{stream}"))) }
                        }
                        _ => {
                            dt { "Stream" }
                            dd { (shown::link(&Url::stream(store, stream), stream)) }
                        }
                    }
                }
                @if let (Some(topic), Some(partition), Some(offset)) =
                    (&letter.topic, letter.partition, letter.offset)
                {
                    @let position = format!("{topic}/{partition}@{offset}");
                    dt { "Original" }
                    dd { (shown::record(topic, partition, offset, position)) }
                }
            }
            h2 {
                "Value"
                span.muted {
                    (form)
                    @if let Some(value) = &record.value {
                        ", " (text::bytes(value.len() as u64))
                    }
                }
            }
            @if let Some(value) = &content.value {
                (tree.render(value, content.json()))
            }
            @for readers in [groups, queues] {
                (readers.unwrap_or_else(|problem| parts::problem(&problem)))
            }
            @if !record.headers.is_empty() {
                h2 {
                    "Headers"
                    @if record.headers.len() > HEADERS_MAX {
                        span.muted { "the first " (HEADERS_MAX) }
                    }
                }
                div.tree {
                    @for header in record.headers.iter().take(HEADERS_MAX) {
                        @let name = shown::cut(header.key(), SHORT_CHARS);
                        @let value =
                            header.value().map_or_else(|| "null".to_owned(), |it| readable(it));
                        @let text = shown::cut(&value, SHORT_CHARS);
                        (tree.leaf(&name, &format!("header.{name}"), &text, TextKind::String))
                    }
                }
            }
            (parts::command(&command))
        }
    };
    Reply::page(&position, Refresh::Never, body)
}

/// The changes that make sense for a record, which need not be a dead letter.
async fn buttons(viewer: &Viewer, letter: &DeadLetter, content: &Content<'_>) -> Result<Html> {
    let topic = &letter.record.topic;
    let kind = Kind::of_topic(viewer, topic).await;
    if kind == Kind::DeadLetters {
        return super::dead_letters::panel_buttons(viewer, letter, content).await;
    }

    let publish = Url::topic(topic).join("publish").with("at", viewer.text("at"));
    let needs = [format!("publish:{topic}")];
    let is_binary = content.key.iter().chain(&content.value).any(|it| matches!(it.form, Form::Hex));
    Ok(html! {
        @if kind.allows(Action::Publish) && !is_binary {
            (viewer.button("Publish similar", Style::Plain, &publish, &needs).await)
        }
    })
}

pub(crate) async fn download(viewer: &Viewer) -> Result<Reply> {
    let Record { topic, partition, offset, value, .. } = selection::record(viewer).await?;
    Ok(Reply::Download(
        format!("{topic}-{partition}-{offset}.bin"),
        value.unwrap_or_default().into(),
    ))
}

fn readable(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => text.to_owned(),
        _ => format!("(hex {})", document::hex(&bytes[..bytes.len().min(SHORT_CHARS)])),
    }
}

/// How the value was decoded.
async fn form(viewer: &Viewer, value: Option<&Decoded>) -> Html {
    html! {
        @match value.map(|it| &it.form) {
            None => "none: the record deletes its key",
            Some(Form::Json) => "JSON",
            Some(Form::Text) => "text",
            Some(Form::Hex) => "binary, as hex",
            Some(Form::Schema { id, format }) => {
                (super::schemas::format_name(*format)) ", "
                // After an error, the schema is named by its id.
                @let versions = viewer.client().schemas().versions_of_id(*id).await;
                @match versions.unwrap_or_default().first() {
                    Some(found) => {
                        a href=(Url::subject(&found.subject).with("version", found.version)) {
                            (found.subject) " v" (found.version)
                        }
                    }
                    None => { "schema " (id) }
                }
            }
        }
    }
}

/// Which groups have committed a position beyond the record.
async fn group_states(viewer: &Viewer, record: &Record) -> Result<Html> {
    let groups = Summary::named(viewer.client(), &[record.topic.to_string()], &[]).await?.groups;
    let positions =
        join_all(groups.keys().take(GROUPS_MAX).map(|name| viewer.admin.fetch_offsets(name))).await;
    let failed = failed_groups(viewer, record).await?;
    let partition = TopicPartition::new(&*record.topic, record.partition);

    let dead_letters = Url::dead_letters(&format!("{}{TOPIC_SUFFIX}", record.topic));
    let committed = if failed.is_complete {
        Tone::Good.status("committed")
    } else {
        Tone::Note.status("handled or dead letter")
    };

    Ok(html! {
        @if !groups.is_empty() {
            h2 {
                "Groups"
                @if groups.len() > GROUPS_MAX {
                    a href=(Url::topic(&record.topic).join("groups")) { "All " (groups.len()) }
                }
            }
            ul.pairs {
                @for (name, response) in groups.keys().zip(positions) {
                    li {
                        (shown::group(name))
                        @if failed.groups.contains(name) {
                            a href=(dead_letters) { (Tone::Broken.status("dead letter")) }
                        } @else if let Ok(stored) = response {
                            @if stored.get(&partition).is_some_and(|it| it.offset > record.offset) {
                                (committed)
                            } @else {
                                (Tone::Note.status("waiting"))
                            }
                        } @else {
                            (shown::unknown())
                        }
                    }
                }
            }
        }
    })
}

/// What the queues have done with the record.
async fn queues(viewer: &Viewer, record: &Record) -> Result<Html> {
    let client = viewer.client().queues();
    let event_type = record.header(TYPE_HEADER).flatten().and_then(|it| str::from_utf8(it).ok());
    let mut delivering = queues::declared(&client, Some(&record.topic)).await?;
    delivering.retain(|it| queues::delivers(it, record, event_type));

    let first = delivering.iter().take(GROUPS_MAX);
    let states =
        join_all(first.map(|it| client.handling(it, record.partition, record.offset))).await;

    Ok(html! {
        @if !delivering.is_empty() {
            h2 {
                "Queues"
                @if delivering.len() > GROUPS_MAX {
                    a href=(Url::topic(&record.topic).join("queues")) {
                        "All " (delivering.len())
                    }
                }
            }
            ul.pairs {
                @for (queue, state) in delivering.iter().zip(states) {
                    li {
                        (shown::queue(&queue.topic, &queue.name))
                        @match state {
                            Ok(handling) => (parts::handling(handling.into())),
                            Err(_) => (shown::unknown()),
                        }
                    }
                }
            }
        }
    })
}

/// The groups that have an open dead letter of a record.
struct Failed {
    groups: Vec<String>,
    /// Whether all open dead letters were checked.
    is_complete: bool,
}

async fn failed_groups(viewer: &Viewer, record: &Record) -> Result<Failed> {
    let topic = format!("{}{TOPIC_SUFFIX}", record.topic);
    let mut groups = Vec::new();
    if !viewer.session.may(&format!("subscribe:{topic}")).await {
        return Ok(Failed { groups, is_complete: false });
    }
    let summary = Summary::named(viewer.client(), std::slice::from_ref(&topic), &[]).await?;
    let open_count = summary.topics.get(&topic).map_or(Some(0), |figures| figures.dead_letters);
    if open_count.is_none_or(|count| count == 0) {
        return Ok(Failed { groups, is_complete: open_count.is_some() });
    }

    let mut letters = Letters::open(viewer, &topic).await?;
    for _ in 0..LETTER_READS_MAX {
        let mut records = letters.extent.take(LETTERS_PER_READ).await?;
        records.retain(|it| letters.is_open(it));
        for letter in records.into_iter().map(DeadLetter::read) {
            if letter.partition == Some(record.partition) && letter.offset == Some(record.offset) {
                groups.extend(letter.group);
            }
        }
    }
    let is_complete = letters.extent.is_empty() && letters.extent.undecodable.is_empty();
    Ok(Failed { groups, is_complete })
}

/// The filter path of the top-level field `name` of a value. It gets the prefix `value.` if a
/// filter would otherwise read it as another part of the record, such as `key`.
pub(super) fn field_path(name: &str) -> String {
    let is_reserved = ["key", "type", "value", "header", ""]
        .contains(&name.split('.').next().unwrap_or_default());
    if is_reserved { format!("value.{name}") } else { name.to_owned() }
}

/// Renders JSON as a tree without links to filters and columns, for JSON that is not the value of a
/// record.
pub(super) fn value_tree(json: &str) -> Html {
    let value = Decoded { form: Form::Json, text: json.to_owned(), schema_error: None };
    Tree { topic: None, remaining_bytes: SHOWN_BYTES }.render(&value, Some(Json::new(json)))
}

/// Renders a value as a tree, whose fields can become filters and columns.
struct Tree {
    /// The topic page on which a field can be added as a filter or a column. With `None`, fields
    /// have no links.
    topic: Option<Url>,
    /// The bytes that may still be shown.
    remaining_bytes: usize,
}

impl Tree {
    fn render(&mut self, value: &Decoded, json: Option<Json<'_>>) -> Html {
        html! {
            @if let Some(why) = &value.schema_error {
                (Tone::Warning.notice(html! { "The schema was not applied: " (why) }))
            }
            div.tree {
                @if value.text.len() <= SHOWN_BYTES {
                    button.close
                        type="button"
                        aria-label="Copy the value"
                        data-tip="Copy the value"
                        data-copy=(value.text)
                    {
                        (icon("copy"))
                    }
                }
                @match json.filter(|it| !it.is_scalar()) {
                    Some(json) => (self.members(json, None, 0)),
                    None => pre { (self.take_text(&value.text)) },
                }
            }
            @if self.remaining_bytes == 0 {
                p.muted {
                    "The value is longer."
                    @if self.topic.is_some() { " Download it to see the rest." }
                }
            }
        }
    }

    /// Cuts a text to what may still be shown, and counts it as shown.
    fn take_text(&mut self, text: &str) -> String {
        let shown = shown::cut(text, self.remaining_bytes);
        self.remaining_bytes = self.remaining_bytes.saturating_sub(shown.len().max(FIELD_BYTES));
        shown
    }

    fn members(&mut self, json: Json<'_>, path: Option<&str>, depth: usize) -> Html {
        let mut members = Vec::new();
        json.members(&mut |name, member| {
            if self.remaining_bytes == 0 {
                return;
            }

            let name = shown::cut(name, SHORT_CHARS);
            let path = path.map_or_else(|| field_path(&name), |path| format!("{path}.{name}"));
            self.remaining_bytes = self.remaining_bytes.saturating_sub(path.len());
            members.push(if member.is_scalar() || depth + 1 == DEPTH_MAX {
                let text = self.take_text(&member.text());
                self.leaf(&name, &path, &text, TextKind::of(member))
            } else {
                html! {
                    details open[depth < OPEN_LEVELS] {
                        summary { (self.take_text(&name)) }
                        (self.members(member, Some(&path), depth + 1))
                    }
                }
            });
        });

        html! {
            @if members.is_empty() && self.remaining_bytes > 0 {
                div.leaf { (self.take_text(&json.text())) }
            }
            @for member in members { (member) }
        }
    }

    fn leaf(&self, name: &str, path: &str, text: &str, kind: TextKind) -> Html {
        html! {
            div.leaf {
                span.muted { (name) }
                span.literal[kind == TextKind::Literal] { (text) }
                (self.filter_link(path, text))
                @if let Some(topic) = &self.topic {
                    a.add
                        href=(topic.with("col", path))
                        aria-label={ "Show " (path) " as a column" }
                        data-tip="Show as a column"
                    {
                        (icon("column"))
                    }
                }
            }
        }
    }

    fn filter_link(&self, path: &str, text: &str) -> Html {
        let Some(topic) = &self.topic else { return html! {} };
        if text.len() > SHORT_CHARS {
            return html! {};
        }

        let is_plain =
            !text.is_empty() && !text.contains(|it: char| it.is_whitespace() || it == '"');
        let term =
            if is_plain { format!("{path} = {text}") } else { format!("{path} = \"{text}\"") };

        html! {
            a.add
                href=(topic.with("q", term))
                aria-label={ "Filter by " (path) }
                data-tip="Show only records with this value"
            {
                (icon("filter"))
            }
        }
    }
}

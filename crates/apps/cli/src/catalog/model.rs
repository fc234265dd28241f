//! Combines topics, announcements and schemas into a list of event types.

use std::collections::BTreeMap;

use quipu_client::schemas::{SchemaFormat, StoredAnnouncement, VersionedSchema};
use quipu_types::announcement::subject_of;
use quipu_types::schema::OWNER_KEYWORD;
use serde_json::Value;

/// Everything that the files show.
#[derive(Debug)]
pub(super) struct Catalog {
    /// The existing topics, by name.
    pub(super) topics: BTreeMap<String, Topic>,
    /// The types by subject, so each version of a type is an entry. A subject that is not known as
    /// a type is an entry too.
    pub(super) types: BTreeMap<String, EventType>,
}

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) partitions: usize,
    pub(super) settings: BTreeMap<String, String>,
}

#[derive(Debug, Default)]
pub(super) struct EventType {
    /// `None` if no service has announced the type.
    pub(super) announced: Option<Announced>,
    /// The latest version of the subject.
    pub(super) schema: Option<VersionedSchema>,
    /// The topics of the type, each with the services that use the type there.
    pub(super) topics: BTreeMap<String, Vec<Service>>,
}

/// A type according to its latest announcement.
#[derive(Debug)]
pub(super) struct Announced {
    pub(super) name: String,
    pub(super) version: u32,
    /// `event` or `command`.
    pub(super) kind: &'static str,
}

#[derive(Debug)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) is_handler: bool,
    /// The date of its last announcement.
    pub(super) last_seen: String,
}

impl Catalog {
    pub(super) fn new(
        topics: BTreeMap<String, Topic>,
        mut announcements: Vec<StoredAnnouncement>,
        schemas: BTreeMap<String, VersionedSchema>,
    ) -> Self {
        let mut types = BTreeMap::<String, EventType>::new();
        for (subject, schema) in schemas {
            types.entry(subject).or_default().schema = Some(schema);
        }

        announcements.sort_by_key(|it| it.last_day);
        for StoredAnnouncement { announcement, last_day } in announcements {
            let entry = types
                .entry(subject_of(&announcement.event_type, announcement.version))
                .or_default();
            let kind = if announcement.is_command { "command" } else { "event" };
            entry.announced = Some(Announced {
                name: announcement.event_type,
                version: announcement.version,
                kind,
            });

            let day = jiff::Timestamp::from_millisecond(last_day.get()).unwrap_or_default();
            let name = announcement.service;
            let is_handler = announcement.is_handler;
            let last_seen = day.strftime("%Y-%m-%d").to_string();
            let services = entry.topics.entry(announcement.topic.to_string()).or_default();
            // If a type has changed between event and command, a service has an announcement for
            // each kind. List the service only once.
            services.retain(|service| service.is_handler != is_handler || service.name != name);
            services.push(Service { name, is_handler, last_seen });
        }
        for services in types.values_mut().flat_map(|it| it.topics.values_mut()) {
            services.sort_by(|a, b| (a.is_handler, &a.name).cmp(&(b.is_handler, &b.name)));
        }

        for (name, topic) in &topics {
            let configured_subject = topic.setting("schema-subject");
            let default_subject = format!("{name}-value");
            let topic_subject = if configured_subject.is_empty() {
                default_subject.as_str()
            } else {
                configured_subject
            };
            let topic_types = topic.setting("event-types");
            for (subject, entry) in &mut types {
                if subject == topic_subject
                    || topic_types.split(',').any(|it| is_subject_of(subject, it))
                {
                    entry.topics.entry(name.clone()).or_default();
                }
            }
        }
        Self { topics, types }
    }
}

impl Topic {
    /// The value of a setting. It is empty if the topic has none.
    pub(super) fn setting(&self, key: &str) -> &str {
        self.settings.get(key).map_or("", String::as_str)
    }
}

impl EventType {
    /// The schema as JSON. `None` without a schema, and for Protobuf.
    pub(super) fn parsed_schema(&self) -> Option<Value> {
        let source = &self.schema.as_ref()?.schema.source;
        if source.format == SchemaFormat::Protobuf {
            return None;
        }
        // The registry has validated the text, but the catalogue may have omitted it.
        quipu_json::from_str(&source.text).ok()
    }
}

/// Whether a subject belongs to some version of this type.
fn is_subject_of(subject: &str, event_type: &str) -> bool {
    let version = subject.rsplit_once(".v").and_then(|(_, version)| version.parse().ok());
    subject == event_type || version.is_some_and(|it| subject == subject_of(event_type, it))
}

/// The description in a JSON Schema or an Avro schema.
pub(super) fn description_of(schema: &Value) -> Option<&str> {
    schema.get("description").or_else(|| schema.get("doc"))?.as_str()
}

/// The owner in a JSON Schema or an Avro schema.
pub(super) fn owner_of(schema: &Value) -> Option<&str> {
    schema.get(OWNER_KEYWORD)?.as_str()
}

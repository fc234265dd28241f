//! Finds the schemas with which events are published to a topic.

use std::time::Duration;

use quipu_client::schemas::VersionAt;
use quipu_client::{Client, Error, ErrorCode, RecordHeader, framework};
use quipu_schema::{InvalidValue, shorten};
use quipu_types::announcement::subject_of;
use quipu_types::limits::SUBJECT_BYTES_MAX;

use crate::cache::Cache;
use crate::named::text;

/// How long a new version or a changed setting may go unnoticed.
const CHOICE_LIFETIME: Duration = Duration::from_secs(5);
/// How long a publisher waits for the registry before it keeps its earlier choice. The wait is
/// short, because a topic without validation accepts events while the metadata group has no leader.
const OPTIONAL_SCHEMA_TIMEOUT: Duration = Duration::from_secs(3);

/// Why an event cannot be encoded. Nothing was published.
#[derive(Clone, Debug, thiserror::Error)]
pub enum EncodeError {
    /// The topic or its schema cannot be read.
    #[error(transparent)]
    Cluster(#[from] Error),
    #[error(
        "topic {topic} validates schemas, but no schema is registered under the subject {subjects}: \
         use `quipu schema register`, or name a type that has one in the header ce_type"
    )]
    NoSchema { topic: String, subjects: String },
    #[error(
        "topic {topic} accepts the event types {listed}: name one of them in the header ce_type, and \
         a version above 1 in ce_eventversion"
    )]
    EventType { topic: String, listed: String },
    /// `part` is `key` or `value`, and `invalid.path` is the field.
    #[error("the {part} does not match schema {id}: {invalid}")]
    Mismatch { part: &'static str, id: u32, invalid: InvalidValue },
}

/// The ids of the latest schemas for a kind of events.
#[derive(Clone, Default)]
pub(crate) struct Choice {
    pub(crate) key: Option<u32>,
    /// The id of the schema for values, if there is one. An error is kept until a value is encoded,
    /// because it does not apply to a value that names its own schema.
    pub(crate) value: Option<Result<u32, EncodeError>>,
    pub(crate) is_validated: bool,
    /// The registry did not respond, so the topic may have a schema after all.
    pub(crate) is_unconfirmed: bool,
}

/// Events that get the same schemas.
#[derive(PartialEq)]
struct Kind {
    topic: String,
    event_type: Option<String>,
    version: u32,
    names_schema: bool,
}

/// The subjects in which a topic's settings allow the schema of a value to be.
struct AllowedSubjects {
    of_type: Option<String>,
    of_topic: Option<String>,
}

pub(crate) struct Subjects {
    client: Client,
    choices: Cache<Kind, Choice>,
}

impl Subjects {
    pub(crate) fn new(client: &Client) -> Self {
        Self { client: client.clone(), choices: Cache::new(CHOICE_LIFETIME, usize::MAX) }
    }

    /// `names_schema` means that the headers name the schema of the value.
    pub(crate) async fn choose(
        &self,
        topic: &str,
        headers: &[RecordHeader],
        names_schema: bool,
        wait: Duration,
    ) -> Result<Choice, Error> {
        let (topic, is_validated) = match framework::topic(&self.client, topic).await {
            Ok(topic) => (topic.name().to_owned(), topic.requires_schemas),
            // The first event may create the topic, whose subject can already exist.
            Err(error) if error.is_not_found() => (shorten(topic, SUBJECT_BYTES_MAX), false),
            Err(error) if error.is_unavailable() => return Err(error),
            // The producer repeats the lookup and reports the error.
            Err(_) => return Ok(Choice::default()),
        };

        let event_type = text(headers, "ce_type").map(|it| shorten(it, SUBJECT_BYTES_MAX));
        let version = text(headers, "ce_eventversion").and_then(|it| it.parse().ok()).unwrap_or(1);
        let kind = Kind { topic, event_type, version, names_schema };
        if let Some(choice) = self.choices.get(&kind) {
            return Ok(choice);
        }

        let earlier_choice = self.choices.last_known(&kind).filter(|it| !it.is_unconfirmed);
        let wait = if earlier_choice.is_some() { OPTIONAL_SCHEMA_TIMEOUT } else { wait };
        let lookup = Box::pin(self.look_up(&kind, is_validated));
        let choice = if is_validated && !names_schema {
            lookup.await?
        } else if let Ok(Ok(choice)) = tokio::time::timeout(wait, lookup).await {
            choice
        } else {
            let unconfirmed = Choice { is_unconfirmed: true, ..Choice::default() };
            earlier_choice.unwrap_or(unconfirmed)
        };

        self.choices.insert_small(kind, choice.clone());
        Ok(choice)
    }

    /// Fails only if the cluster is unavailable.
    async fn look_up(&self, kind: &Kind, is_validated: bool) -> Result<Choice, Error> {
        let key = self.visible_schema(&format!("{}-key", kind.topic)).await?;
        let value = match self.value_schema(kind, is_validated).await {
            Err(EncodeError::Cluster(error)) if error.is_unavailable() => return Err(error),
            Err(_) if !is_validated => None,
            value => value.transpose(),
        };
        Ok(Choice { key, value, is_validated, is_unconfirmed: false })
    }

    async fn value_schema(
        &self,
        kind: &Kind,
        is_validated: bool,
    ) -> Result<Option<u32>, EncodeError> {
        if kind.names_schema {
            return Ok(None);
        }
        let AllowedSubjects { of_type, of_topic } = self.allowed_subjects(kind).await?;
        if !is_validated {
            // Without validation, encode only if the topic has a subject of its own. A subject for
            // the event type alone does not show that this topic's readers expect encoded values.
            let Some(of_topic) = of_topic else { return Ok(None) };
            let Some(topic_schema) = self.visible_schema(&of_topic).await? else { return Ok(None) };
            let Some(of_type) = of_type else { return Ok(Some(topic_schema)) };
            let type_schema = self.visible_schema(&of_type).await?;
            return Ok(Some(type_schema.unwrap_or(topic_schema)));
        }

        let subjects = Vec::from_iter(of_type.into_iter().chain(of_topic));
        for subject in &subjects {
            if let Some(id) = self.visible_schema(subject).await? {
                return Ok(Some(id));
            }
            // The subject either does not exist or is hidden from the caller. Read it to find out:
            // a missing subject is skipped, and a denial is reported.
            match self.client.schemas().version(subject, VersionAt::Latest).await {
                Err(error) if error.code() == Some(ErrorCode::UnknownSubject) => {}
                latest => return Ok(Some(latest?.schema.id)),
            }
        }
        Err(EncodeError::NoSchema { topic: kind.topic.clone(), subjects: subjects.join(" or ") })
    }

    async fn allowed_subjects(&self, kind: &Kind) -> Result<AllowedSubjects, EncodeError> {
        let topic = &kind.topic;
        let event_type = kind.event_type.as_deref();
        let config = match self.client.admin().describe_topic(topic).await {
            Err(error) if error.is_not_found() => Vec::new(),
            described => described?.config,
        };

        let setting = |key: &str| {
            let entry = config.iter().find(|entry| entry.key == key && !entry.value.is_empty());
            entry.map(|entry| entry.value.clone())
        };
        let configured_subject = setting("schema-subject");
        let type_subject = event_type.map(|name| subject_of(name, kind.version));

        if let Some(listed) = setting("event-types") {
            let is_accepted = match event_type {
                Some(name) => listed.split(',').any(|listed_name| listed_name == name),
                None => configured_subject.is_some(),
            };
            if !is_accepted {
                return Err(EncodeError::EventType { topic: topic.clone(), listed });
            }
            Ok(AllowedSubjects { of_type: type_subject, of_topic: configured_subject })
        } else if configured_subject.is_some() {
            Ok(AllowedSubjects { of_type: None, of_topic: configured_subject })
        } else {
            Ok(AllowedSubjects { of_type: type_subject, of_topic: Some(format!("{topic}-value")) })
        }
    }

    /// The latest schema of a subject, if the caller may see it. Unlike a read of the subject, a list
    /// leaves no denial in the audit log.
    async fn visible_schema(&self, subject: &str) -> Result<Option<u32>, Error> {
        let subjects = match self.client.schemas().subjects(subject).await {
            Ok(subjects) => subjects,
            Err(error) if error.is_unavailable() => return Err(error),
            // The request was rejected, so the caller cannot see the subject.
            Err(_) => return Ok(None),
        };
        Ok(subjects.iter().find(|it| it.latest.subject == subject).map(|it| it.latest.id))
    }
}

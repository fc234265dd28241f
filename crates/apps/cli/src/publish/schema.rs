//! Names the schema of the events that `quipu pub` sends to a topic with schema validation.

use anyhow::Context;
use quipu_client::schemas::{SchemaFormat, VersionAt, schema_uri};
use quipu_client::{Client, framework};
use quipu_types::ErrorCode;
use quipu_types::announcement::subject_of;

use super::Template;
use crate::exit::{Failure, NOT_FOUND};

const DATA_SCHEMA: &str = "ce_dataschema";

impl Template {
    /// If the topic validates schemas and the user has named none, names the latest schema of the
    /// event type or of the topic. Binary values name their schema in their first bytes, so this
    /// applies only to a JSON Schema.
    pub(super) async fn name_schema(
        &mut self,
        client: &Client,
        topic: &framework::Topic,
    ) -> anyhow::Result<()> {
        let named = self.header(DATA_SCHEMA).or_else(|| self.header("__value_schema_id"));
        if named.is_some() || !topic.requires_schemas {
            return Ok(());
        }
        let subjects = self.subjects(client, &topic.name).await?;
        for subject in &subjects {
            let latest = match client.schemas().version(subject, VersionAt::Latest).await {
                Err(error) if error.code() == Some(ErrorCode::UnknownSubject) => continue,
                latest => latest.with_context(|| {
                    format!(
                        "cannot look up the schema of subject {subject}; to name one, pass -H \
                         {DATA_SCHEMA}=/schemas/ids/ID"
                    )
                })?,
            };
            if latest.schema.source.format == SchemaFormat::Json {
                let uri = schema_uri(latest.schema.id);
                self.headers.push((DATA_SCHEMA.to_owned(), uri.into()));
            }
            return Ok(());
        }
        let (topic, subjects) = (&topic.name, subjects.join(" or "));
        let or_type = if self.event_type().is_some() {
            ""
        } else {
            ", or pass the type of the events with --type"
        };
        let text = format!(
            "topic {topic} validates schemas, but no schema is registered under the subject \
             {subjects}: use `quipu schema register`{or_type}"
        );
        Err(Failure::with_code(NOT_FOUND, text))
    }

    /// The subjects that may have the schema of the events, the most specific first.
    ///
    /// # Errors
    /// If the topic's setting `event-types` does not allow them.
    async fn subjects(&self, client: &Client, topic: &str) -> anyhow::Result<Vec<String>> {
        let config = client.admin().describe_topic(topic).await?.config;
        let setting = |key: &str| {
            let entry = config.iter().find(|entry| entry.key == key && !entry.value.is_empty());
            entry.map(|entry| entry.value.clone())
        };
        let (own, listed) = (setting("schema-subject"), setting("event-types"));
        let has_types = own.is_none() || listed.is_some();
        let version = self.header("ce_eventversion").and_then(|text| text.parse().ok());
        let event_type = self.event_type();
        if let Some(listed) = &listed
            && event_type
                .map_or_else(|| own.is_none(), |name| listed.split(',').all(|it| it != name))
        {
            let text = format!(
                "topic {topic} accepts the event types {listed}: pass one of them with --type, and a \
                 version above 1 with -H ce_eventversion=VERSION"
            );
            return Err(Failure::with_code(NOT_FOUND, text));
        }
        let of_type =
            event_type.filter(|_| has_types).map(|it| subject_of(it, version.unwrap_or(1)));
        let own = own.or_else(|| listed.is_none().then(|| format!("{topic}-value")));
        Ok(of_type.into_iter().chain(own).collect())
    }

    fn event_type(&self) -> Option<&str> {
        self.header("ce_type").or(self.event_type.as_deref())
    }

    /// The value of a header that the user gave.
    fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|(key, _)| key == name)?;
        std::str::from_utf8(value).ok()
    }
}

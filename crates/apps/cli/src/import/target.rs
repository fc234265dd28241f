//! What the topic of an import accepts, so that a file is rejected before any of it is published.

use anyhow::{bail, ensure};
use quipu_client::queue::TICKET_HEADER;
use quipu_client::{Client, NewRecord, TimestampMs, framework};
use quipu_insight::decode::SchemaKey;
use quipu_insight::document::{Draft, time};
use quipu_types::TopicId;
use quipu_types::dead_letters::limit_for_event;
use quipu_types::limits::BATCH_BYTES_MAX;
use quipu_types::queue::Lifetime;
use quipu_types::record::{BatchBuilder, Record};

use crate::args::{ImportArgs, quoted};
use crate::exit::{CONFLICT, Failure, NOT_FOUND};
use crate::export::file::Schema;
use crate::{export, output, start_point};

pub(super) struct Target {
    pub(super) name: String,
    pub(super) id: TopicId,
    pub(super) partitions: u32,
    /// Whether the exported topic had as many partitions.
    pub(super) keeps_partitions: bool,
    pub(super) keeps_times: bool,
    requires_keys: bool,
    /// `--delayed`.
    allows_delayed: bool,
    lifetime: Lifetime,
    batch_bytes_max: usize,
    /// Retention deletes records from before this time.
    oldest: Option<TimestampMs>,
    /// The leader rejects records from after this time.
    newest: Option<TimestampMs>,
}

impl Target {
    /// `partitions` is the number that the exported topic had.
    pub(super) async fn find(
        client: &Client,
        args: &ImportArgs,
        partitions: u32,
    ) -> anyhow::Result<Self> {
        let topic = match framework::topic(client, &args.topic).await {
            Err(error) if error.is_not_found() => {
                let name = quoted(&args.topic);
                let why = format!(
                    "topic {name} does not exist: run `quipu topic create {name} --partitions \
                     {partitions}`"
                );
                return Err(Failure::with_code(NOT_FOUND, why));
            }
            found => found?,
        };
        let name = topic.name().to_owned();
        ensure!(
            !topic.is_store,
            "topic {name} is a store, which accepts only appends to streams: import into a plain \
             topic, or use `quipu backup restore --topic`"
        );

        let config = client.admin().describe_topic(&name).await?.config;
        let setting = |key| config.iter().find(|it| it.key == key).map_or("", |it| &it.value);
        let keeps_times = setting("timestamp-type") != "log-append";
        if !keeps_times {
            output::note(&format!("note: {name} replaces timestamps (timestamp-type=log-append)"));
        }
        if topic.partitions() != partitions {
            output::note(&format!(
                "note: the file has {}, and {name} has {}, so records are merged by time and \
                 placed by their keys",
                output::counted(partitions, "partition"),
                topic.partitions()
            ));
        }

        let lifetime = Lifetime::from_texts(|key| {
            config.iter().find(|it| it.key == key).map(|it| it.value.as_str())
        });
        let now_ms = framework::wall().get();
        let mut oldest = None;
        let mut newest = None;
        if keeps_times {
            if setting("cleanup-policy").contains("delete") && !args.ignore_retention {
                oldest = duration_ms(setting("retention-time"))
                    .map(|ms| TimestampMs::new(now_ms.saturating_sub(ms)));
            }
            newest = duration_ms(setting("timestamp-ahead-max"))
                .map(|ms| TimestampMs::new(now_ms.saturating_add(ms)));
        }

        Ok(Self {
            name,
            id: topic.id,
            partitions: topic.partitions(),
            keeps_partitions: topic.partitions() == partitions,
            keeps_times,
            requires_keys: topic.requires_keys,
            allows_delayed: args.delayed,
            lifetime,
            batch_bytes_max: start_point::bytes(setting("max-batch-bytes"))
                .unwrap_or(BATCH_BYTES_MAX),
            oldest,
            newest,
        })
    }

    /// Chooses the record's partition.
    pub(super) fn place(&self, mut draft: Draft) -> NewRecord {
        if !self.keeps_partitions {
            draft.partition = match draft.key {
                // The producer chooses the partition by the key.
                Some(_) => None,
                // A delayed record must be where its ticket cancels it.
                None if draft.headers.iter().any(|it| it.key() == TICKET_HEADER) => None,
                // To keep their order, the keyless records of a partition go to one partition.
                None => draft.partition.map(|index| index % self.partitions),
            };
        }
        draft.into_record(&self.name)
    }

    pub(super) fn check(&self, draft: Draft) -> anyhow::Result<()> {
        let name = &self.name;
        let Draft { timestamp, key, value, headers, .. } = draft;
        let timestamp = timestamp.unwrap_or_else(framework::wall);
        ensure!(
            key.is_some() || !self.requires_keys,
            "the record has no key, but topic {name} is compacted: choose another topic"
        );

        if let Some(oldest) = self.oldest
            && timestamp < oldest
        {
            bail!(
                "the record is from {}, but topic {name} deletes those before {}: raise its \
                 retention-time, or add --ignore-retention",
                time(timestamp),
                time(oldest)
            );
        }
        if let Some(newest) = self.newest
            && timestamp > newest
        {
            bail!(
                "the record is from {}, but topic {name} rejects those after {}: raise its \
                 timestamp-ahead-max",
                time(timestamp),
                time(newest)
            );
        }

        let bytes_max = limit_for_event(self.batch_bytes_max, &headers);
        let record = Record { timestamp, key, value, headers };
        if !self.allows_delayed
            && let Some(due) = quipu_delivery::due(&record)
        {
            bail!(
                "the record has the due time {}, and the file does not show whether it was \
                 cancelled: add --delayed to let the queues of {name} deliver it",
                time(due)
            );
        }

        self.lifetime.check_delay(&record, framework::wall())?;

        let bytes = BatchBuilder::new(timestamp).size_bytes_with(&record);
        ensure!(
            bytes <= bytes_max,
            "the record needs {bytes} bytes, but topic {name} accepts {bytes_max}: raise its \
             max-batch-bytes"
        );
        Ok(())
    }
}

/// The value of a setting in milliseconds. `None` if it is not a duration, and so sets no limit.
fn duration_ms(value: &str) -> Option<i64> {
    let duration = quipu_types::parse_duration(value)?;
    i64::try_from(duration.as_millis()).ok()
}

/// Checks that consumers will decode the records with the schema that they were written with.
pub(super) async fn check_schema(client: &Client, schema: &Schema) -> anyhow::Result<()> {
    let (key, name) = match schema.id {
        Some(id) => (SchemaKey::Id(id), id.to_string()),
        None => (SchemaKey::Guid(schema.guid.to_bytes()), schema.guid.to_string()),
    };
    let why = match export::find_schema(client, key).await? {
        Some(found) if found.guid == schema.guid => return Ok(()),
        Some(_) => format!(
            "the id {name} belongs to another schema in this cluster, so consumers would misread the \
             records: import into another cluster, or add --ignore-schemas"
        ),
        None => format!(
            "this cluster has no schema {name}: register the text in this line under that id, or \
             add --ignore-schemas"
        ),
    };
    Err(Failure::with_code(CONFLICT, why))
}

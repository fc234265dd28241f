//! `quipu topic`: creates, shows, changes and deletes topics.

mod alias;
pub(crate) mod approval;

use std::collections::BTreeMap;

use indicatif::HumanBytes;
use quipu_client::framework::leaders;
use quipu_client::{
    Admin, Alias, Client, GrownTopic, NewTopic, PartitionDescription, TopicChange, TopicDescription,
};
use quipu_insight::{flows, queues, retention};
use quipu_types::{ErrorCode, named, stream};
use serde::Serialize;

use crate::args::{Format, Global, TopicVerb};
use crate::cluster::join;
use crate::confirm::{confirm, confirm_or_warn, warn_of};
use crate::exit::Failure;
use crate::output::optional;
use crate::racks::Placement;
use crate::{connect, output, queue, racks, waiting};

/// Runs the subcommand.
pub fn run(global: &Global, verb: TopicVerb) -> anyhow::Result<()> {
    connect::block_on(async {
        let client = connect::client(global).await?;
        let admin = client.admin();
        match verb {
            TopicVerb::Create { name, partitions, replication, config, dry_run, if_not_exists } => {
                // 0 leaves the number of partitions to the policies and the default.
                let mut topic = NewTopic::new(name)
                    .partitions(partitions.unwrap_or(0))
                    .replication(replication);
                topic.config = parse_config(&config)?;
                topic.validate_only = dry_run;
                create(global, &admin, topic, if_not_exists).await
            }
            TopicVerb::List => list(global, &admin).await,
            TopicVerb::Describe { name } => {
                describe_by_name(global, &admin, &name).await?;
                if global.output != Format::Table {
                    return Ok(());
                }
                let queues = queues_of(&admin, &name).await;
                if queues.is_empty() {
                    return Ok(());
                }
                output::table(&queue::header(), queues.iter().map(queue::row))
            }
            TopicVerb::Delete { name, yes } => {
                warn_of(flows::topic_warning(&name));
                if !yes {
                    warn_of(open_streams(&client, &name).await);
                }
                let queues = if yes { Vec::new() } else { queues_of(&admin, &name).await };
                let queue_list = format_queues(", and its ", queues.iter());
                confirm(&name, yes, &format!("deletes the topic and all its events{queue_list}"))?;
                admin.delete_topic(&name).await?;
                output::note(&format!("topic {name} is deleted"));
                Ok(())
            }
            TopicVerb::Alter { name, config, reset, dry_run, yes } => {
                let mut change = TopicChange::new(name);
                change.set = parse_config(&config)?;
                change.reset = reset;
                change.validate_only = dry_run;
                alter(global, &admin, change, yes).await
            }
            TopicVerb::Approve { name, ticket } => {
                describe(global, &admin, admin.approve_topic(&name, &ticket).await?).await
            }
            TopicVerb::AddPartitions { name, to, dry_run } => {
                let placement = Placement::AddPartitions { topic: &name, total: to };
                racks::warn_of_placements(&admin, &[placement]).await;

                let grown = if dry_run {
                    admin.preview_add_partitions(&name, to).await?
                } else {
                    admin.add_partitions(&name, to).await?
                };
                show_growth(global, &Growth::new(&grown, dry_run))
            }
            TopicVerb::SetReplication { name, replicas, dry_run, no_wait } => {
                let placement = Placement::SetReplication { topic: &name, replicas };
                racks::warn_of_placements(&admin, &[placement]).await;

                if dry_run {
                    let topic = admin.preview_set_replication(&name, replicas).await?;
                    describe(global, &admin, topic).await?;
                    output::note("nothing was changed (--dry-run)");
                    return Ok(());
                }

                let topic = admin.set_replication(&name, replicas).await?;
                if no_wait {
                    return describe(global, &admin, topic).await;
                }
                waiting::for_partitions(&admin, &name).await?;
                describe(global, &admin, admin.describe_topic(&name).await?).await
            }
            TopicVerb::Alias { name, topics, yes } => {
                alias::set(global, &admin, Alias { name, topics }, yes).await
            }
            TopicVerb::Aliases => alias::list(global, &admin.describe_names().await?.aliases),
            TopicVerb::Unalias { name, yes } => {
                confirm(&name, yes, "stops the clients that use the alias")?;
                admin.delete_alias(&name).await?;
                output::note(&format!("alias {name} is removed; its topics are kept"));
                Ok(())
            }
            TopicVerb::Trim { name, partition, before, all, force, yes } => {
                warn_of(flows::topic_warning(&name));
                let which = if all { "all" } else { "the oldest" };
                let queues =
                    if yes || !force { Vec::new() } else { queues_of(&admin, &name).await };
                let affected_queues = queues.iter().filter(|queue| {
                    let status = queue.partitions.iter().find(|it| it.partition == partition);
                    status.is_none_or(|it| it.figures.may_have_records())
                });
                let queue_list = format_queues(", even if they are unsettled in ", affected_queues);
                let effect = format!(
                    "deletes {which} events of partition {partition} permanently{queue_list}"
                );
                confirm(&name, yes, &effect)?;

                let log_start = if force {
                    admin.force_delete_records(&name, partition, before).await?
                } else {
                    admin.delete_records(&name, partition, before).await?
                };
                output::note(&format!(
                    "{name}/{partition} starts at offset {log_start}; the nodes remove the earlier \
                     events from their files in the background"
                ));
                match global.output {
                    Format::Json => output::json(&serde_json::json!({ "log_start": log_start })),
                    Format::Raw => output::line(&log_start.to_string()),
                    Format::Table => Ok(()),
                }
            }
        }
    })
}

/// The queues of a topic. They are a supplement, so a failure does not end the command.
async fn queues_of(admin: &Admin, topic: &str) -> Vec<queues::Status> {
    queues::list(&admin.queues(), Some(topic)).await.unwrap_or_else(|error| {
        if error.is_unavailable() {
            output::note(&format!("the topic's queues are unknown: {error}"));
        }
        Vec::new()
    })
}

/// Says how many streams of a store are open, if any are.
async fn open_streams(client: &Client, topic: &str) -> Option<String> {
    if !quipu_client::framework::topic(client, topic).await.ok()?.is_store {
        return None;
    }
    match client.streams().count(topic, &stream::Filter::open()).await {
        Ok(counts) if counts.total() == 0 => None,
        Ok(counts) => {
            Some(format!("the store has {}", output::counted(counts.total(), "open stream")))
        }
        Err(error) => Some(format!("the store's open streams are unknown: {error}")),
    }
}

/// The names of queues after `prefix`, or nothing if there are none.
fn format_queues<'a>(prefix: &str, queues: impl Iterator<Item = &'a queues::Status>) -> String {
    let names = Vec::from_iter(queues.map(|it| format!("{} ({})", it.queue, it.unsettled())));
    if names.is_empty() { String::new() } else { format!("{prefix}{}", named("queue", &names)) }
}

async fn create(
    global: &Global,
    admin: &Admin,
    topic: NewTopic,
    if_not_exists: bool,
) -> anyhow::Result<()> {
    let name = topic.name.clone();
    let is_dry_run = topic.validate_only;
    let is_store = topic.config.get(stream::SETTING).is_some_and(|it| it == "on");
    warn_of_codec(topic.config.get("compression"));
    racks::warn_of_placements(admin, &[Placement::Create(&topic)]).await;

    match admin.create_topic(topic).await {
        Ok(description) => {
            approval::warn(&description);
            warn_of(retention::delay_warning(&description));
            if is_dry_run {
                output::note(&format!("topic {name} could be created"));
                if global.output == Format::Table {
                    return Ok(());
                }
            }
            describe_created(global, admin, description).await
        }
        Err(error) if if_not_exists && error.code() == Some(ErrorCode::TopicExists) => {
            if is_store && !admin.describe_topic(&name).await?.is_store() {
                let why = "a plain topic cannot become a store, so choose another name";
                return Err(anyhow::Error::from(error).context(why));
            }
            output::note(&format!("topic {name} already exists"));
            if global.output == Format::Table {
                return Ok(());
            }
            describe(global, admin, admin.describe_topic(&name).await?).await
        }
        Err(error) => Err(error.into()),
    }
}

/// Like [`describe`], but a table omits the default settings.
async fn describe_created(
    global: &Global,
    admin: &Admin,
    mut topic: TopicDescription,
) -> anyhow::Result<()> {
    if global.output != Format::Table {
        return describe(global, admin, topic).await;
    }
    let hint = format!("`quipu topic describe {}` also shows the default settings", topic.name);
    topic.config.retain(|entry| !entry.is_default || entry.policy.is_some());
    describe(global, admin, topic).await?;
    output::line(&global.hint(&hint))
}

async fn alter(
    global: &Global,
    admin: &Admin,
    change: TopicChange,
    yes: bool,
) -> anyhow::Result<()> {
    for warning in Box::pin(retention::warnings_of_change(admin, &change)).await? {
        warn_of(Some(warning));
    }

    let warning = flows::topic_warning(&change.name);
    if (!yes || warning.is_some()) && admin.deletes_sooner(change.clone()).await? {
        warn_of(warning);
        let effect =
            "makes the topic delete events sooner, permanently and including existing ones";
        if !yes {
            confirm_or_warn(&change.name, change.validate_only, effect)?;
        }
    }
    warn_of_codec(change.set.get("compression"));
    describe(global, admin, admin.alter_topic(change).await?).await
}

/// Warns that some Kafka consumers lack the topic's codec. Small batches stay uncompressed, so a
/// test with small events would not reveal that.
fn warn_of_codec(compression: Option<&String>) {
    if let Some(codec @ ("lz4" | "zstd")) = compression.map(|value| value.trim()) {
        output::note(&format!(
            "warning: a Kafka consumer that does not support {codec} stops at the first compressed \
             batch; test each with events of 5 KiB or more"
        ));
    }
}

/// A topic in the listing.
#[derive(Serialize)]
struct ListedTopic {
    #[serde(flatten)]
    topic: TopicDescription,
    /// The size of one copy of all records, archived or not. `None` if that of a partition is unknown.
    size_bytes: Option<u64>,
}

async fn list(global: &Global, admin: &Admin) -> anyhow::Result<()> {
    let mut topics = admin.list_topics().await?;
    if global.output != Format::Raw {
        leaders::complete_topics(admin, &mut topics).await;
        warn_of_unknown_figures(&topics);
    }

    let has_tickets = topics.iter().any(|topic| topic.approval.is_some());
    let has_restores = topics.iter().any(|topic| topic.restoring.is_some());
    let listed = topics.into_iter().map(|topic| {
        let size_bytes = topic.partitions.iter().map(PartitionDescription::total_bytes).sum();
        ListedTopic { topic, size_bytes }
    });

    let mut header = vec!["topic", "partitions", "replication", "size", "id"];
    if has_tickets {
        header.push("ticket");
    }
    if has_restores {
        header.push("state");
    }

    output::list(
        global,
        &listed.collect::<Vec<_>>(),
        &header,
        |ListedTopic { topic, size_bytes }| {
            let mut row = vec![
                topic.name.clone(),
                topic.partitions.len().to_string(),
                topic.replication.to_string(),
                optional(size_bytes.map(HumanBytes)),
                topic.topic_id.clone(),
            ];
            if has_tickets {
                row.push(approval::cell(topic));
            }
            if has_restores {
                let state = if topic.restoring.is_some() { "restoring" } else { "-" };
                row.push(state.to_owned());
            }
            row
        },
    )
}

async fn describe(
    global: &Global,
    admin: &Admin,
    mut topic: TopicDescription,
) -> anyhow::Result<()> {
    if global.output != Format::Raw {
        leaders::complete_topics(admin, std::slice::from_mut(&mut topic)).await;
    }
    print_description(global, &topic)
}

/// Unlike [`describe`], which also shows partitions that are only just starting, it warns.
async fn describe_by_name(global: &Global, admin: &Admin, name: &str) -> anyhow::Result<()> {
    let mut topics = [admin.describe_topic(name).await?];
    if global.output != Format::Raw {
        leaders::complete_topics(admin, &mut topics).await;
        warn_of_unknown_figures(&topics);
    }
    print_description(global, &topics[0])
}

fn warn_of_unknown_figures(topics: &[TopicDescription]) {
    let partial =
        topics.iter().filter(|topic| topic.partitions.iter().any(|it| it.size_bytes.is_none()));
    let names = Vec::from_iter(partial.map(|topic| &topic.name));
    if !names.is_empty() {
        let topics = named("topic", names);
        output::note(&format!("warning: no leader has reported some partitions of {topics}"));
    }
}

fn print_description(global: &Global, topic: &TopicDescription) -> anyhow::Result<()> {
    if global.output == Format::Raw {
        return output::line(&topic.name);
    }
    if global.output == Format::Json {
        return output::json(topic);
    }

    output::line(&format!(
        "topic {}   id {}   replication {}",
        topic.name, topic.topic_id, topic.replication
    ))?;
    if let Some(backup) = &topic.restoring {
        output::line(&format!("not served until its restore from backup {backup} has finished"))?;
    }
    if let Some(line) = approval::line(topic) {
        output::line(&line)?;
    }
    if topic.is_store() {
        output::line(
            "an event store: each key is a stream, which `quipu stream` appends to and reads",
        )?;
    }

    let partitions = topic.partitions.iter().map(|partition| {
        vec![
            partition.index.to_string(),
            optional(partition.leader),
            join(&partition.replicas),
            match partition.moving_to {
                Some(to) => format!("{} -> {to}", partition.shard),
                None => partition.shard.to_string(),
            },
            optional(partition.log_start),
            optional(partition.high_watermark),
            optional(partition.size_bytes),
        ]
    });
    let header = ["partition", "leader", "replicas", "shard", "start", "end", "bytes"];
    output::table(&header, partitions)?;
    print_archive(topic)?;
    if topic.config.is_empty() {
        return Ok(());
    }

    let config = topic.config.iter().map(|entry| {
        let origin = match &entry.policy {
            Some(pattern) => format!("policy {pattern}"),
            None if entry.is_default => "default".to_owned(),
            None => "set".to_owned(),
        };
        vec![entry.key.clone(), entry.value.clone(), origin]
    });
    output::table(&["setting", "value", "origin"], config)
}

/// Prints where the events are stored, if the topic is or was archived.
fn print_archive(topic: &TopicDescription) -> anyhow::Result<()> {
    if topic.partitions.iter().all(|partition| partition.archive.is_none()) {
        return Ok(());
    }

    let rows = topic.partitions.iter().map(|partition| {
        let archive = partition.archive;
        vec![
            partition.index.to_string(),
            optional(archive.map(|it| it.local_start)),
            optional(archive.map(|it| it.end)),
            optional(partition.size_bytes.map(HumanBytes)),
            optional(archive.map(|it| HumanBytes(it.archived_bytes))),
            optional(archive.map(|it| HumanBytes(it.unarchived_bytes))),
        ]
    });
    let header = ["partition", "local start", "archive end", "local", "archived", "unarchived"];
    output::table(&header, rows)
}

/// The change in a topic's number of partitions.
#[derive(Serialize)]
struct Growth {
    topic: String,
    before: u32,
    after: usize,
    is_changed: bool,
    is_dry_run: bool,
}

impl Growth {
    fn new(grown: &GrownTopic, is_dry_run: bool) -> Self {
        Self {
            topic: grown.topic.name.clone(),
            before: grown.before,
            after: grown.topic.partitions.len(),
            is_changed: grown.is_changed,
            is_dry_run,
        }
    }
}

fn show_growth(global: &Global, growth: &Growth) -> anyhow::Result<()> {
    let Growth { topic, before, after, is_changed, is_dry_run } = growth;
    match global.output {
        Format::Json => output::json(growth)?,
        Format::Raw => output::line(&after.to_string())?,
        Format::Table => output::table(
            &["topic", "before", "after"],
            [vec![topic.clone(), before.to_string(), after.to_string()]],
        )?,
    }

    if !is_changed {
        let partitions = output::counted(after, "partition");
        output::note(&format!("topic {topic} has {partitions} already: no change"));
        return Ok(());
    }

    let map = if *is_dry_run { "would map" } else { "map" };
    output::note(&format!(
        "warning: keys {map} to other partitions from now on; a key's events stay ordered among \
         those published before this change, and among those published after it"
    ));
    if *is_dry_run {
        output::note("nothing was changed (--dry-run)");
    }
    Ok(())
}

/// `key=value` flags as a map.
pub(crate) fn parse_config(flags: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut pairs = BTreeMap::new();
    for flag in flags {
        let (key, value) = flag
            .split_once('=')
            .ok_or_else(|| Failure::usage(format!("--config {flag}: expected key=value")))?;
        if pairs.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(Failure::usage(format!("--config {key} is given twice: give it once")));
        }
    }
    Ok(pairs)
}

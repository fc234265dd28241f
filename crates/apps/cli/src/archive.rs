//! `quipu archive`: verifies the archive, and claims it for this cluster.

use std::cell::Cell;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use quipu_backup::Observer;
use quipu_client::framework::leaders;
use quipu_client::health::Problem;
use quipu_client::{Admin, DamagedObject, TopicDescription, TopicPartition, UnknownTopicFolder};
use quipu_insight::{problems, text};
use quipu_types::TopicName;
use serde::Serialize;

use crate::args::{ArchiveVerb, Format, Global};
use crate::backup::Bar;
use crate::confirm::confirm;
use crate::exit::Failure;
use crate::output::counted;
use crate::{connect, output};

/// A node holds only a few objects in memory, and its uploads share them with these requests.
const PARTITIONS_IN_FLIGHT_MAX: usize = 4;
/// After this time without progress, a verification says what it waits for.
const STALLED_AFTER: Duration = Duration::from_secs(15);

/// Runs the subcommand.
pub fn run(global: &Global, verb: ArchiveVerb) -> anyhow::Result<()> {
    connect::block_on(Box::pin(async {
        let client = connect::client(global).await?;
        let admin = client.admin();
        match verb {
            ArchiveVerb::Verify { topics, thorough } => {
                verify(global, &admin, topics, thorough).await
            }
            ArchiveVerb::Claim { dry_run, yes } => claim(global, &admin, dry_run, yes).await,
        }
    }))
}

/// Describes the named topics, or else all of them and the audit log.
async fn describe(admin: &Admin, mut names: Vec<String>) -> anyhow::Result<Vec<TopicDescription>> {
    names.sort();
    names.dedup();

    let mut topics = Vec::new();
    for name in &names {
        topics.push(admin.describe_topic(name).await?);
    }
    if names.is_empty() {
        topics = admin.list_topics().await?;
    }
    leaders::complete_topics(admin, &mut topics).await;

    if names.is_empty() {
        topics.extend(describe_audit_log(admin).await?);
    }
    Ok(topics)
}

async fn describe_audit_log(admin: &Admin) -> anyhow::Result<Option<TopicDescription>> {
    match admin.describe_topic(TopicName::AUDIT).await {
        Ok(mut topic) => {
            leaders::complete_topics(admin, std::slice::from_mut(&mut topic)).await;
            Ok(Some(topic))
        }
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) if error.is_denied() => {
            output::note(&format!("the audit log is omitted: {error}"));
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// The partitions of the topics that are or were archived, or that no replica has described.
fn archived_partitions(topics: &[TopicDescription]) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for topic in topics {
        let is_local =
            topic.partitions.iter().any(|it| it.size_bytes.is_some() && it.archive.is_none());
        if is_local {
            continue;
        }
        for partition in &topic.partitions {
            partitions.push(TopicPartition::new(topic.name.as_str(), partition.index));
        }
    }
    partitions
}

/// The result of verifying one partition.
#[derive(Default, Serialize)]
struct Verification {
    topic: String,
    partition: u32,
    objects: u64,
    bytes: u64,
    damaged: Vec<DamagedObject>,
    /// Why the remaining objects were not checked.
    error: Option<String>,
}

async fn verify(
    global: &Global,
    admin: &Admin,
    names: Vec<String>,
    is_thorough: bool,
) -> anyhow::Result<()> {
    let topics = Box::pin(describe(admin, names)).await?;
    let archives = topics.iter().flat_map(|topic| &topic.partitions).filter_map(|it| it.archive);
    let total_bytes: u64 = archives.map(|archive| archive.archived_bytes).sum();

    let bar = Bar::bytes("verifying");
    let checked_bytes = Cell::new(0);
    let on_checked = |bytes: u64| {
        checked_bytes.set(checked_bytes.get() + bytes);
        bar.progress(total_bytes.min(checked_bytes.get()), total_bytes);
    };
    let checks = stream::iter(archived_partitions(&topics))
        .map(|partition| verify_partition(admin, partition, is_thorough, &on_checked))
        .buffered(PARTITIONS_IN_FLIGHT_MAX);
    let checks = Box::pin(checks.try_collect::<Vec<_>>());
    let results = bar.during(explain_stalls(admin, &bar, &checked_bytes, checks)).await?;
    drop(bar);

    print_verifications(global, &results)?;
    output::note(&verdict(&results, is_thorough)?);
    Ok(())
}

/// Runs `work`, and warns whenever `checked_bytes` has stopped growing.
async fn explain_stalls<T>(
    admin: &Admin,
    bar: &Bar,
    checked_bytes: &Cell<u64>,
    mut work: impl Future<Output = T> + Unpin,
) -> T {
    loop {
        let bytes_before = checked_bytes.get();
        if let Ok(outcome) = tokio::time::timeout(STALLED_AFTER, &mut work).await {
            return outcome;
        }
        if checked_bytes.get() > bytes_before {
            continue;
        }

        bar.warn("no progress: the bucket or a partition's leader is slow or unavailable");
        let is_stall = |problem: &Problem| matches!(problem, Problem::ArchiveStalled { .. });
        for line in problems::reported(admin, is_stall).await {
            bar.warn(&line);
        }
    }
}

/// Fails only if the permission is missing, so that one partition does not hide the others.
async fn verify_partition(
    admin: &Admin,
    partition: TopicPartition,
    is_thorough: bool,
    on_checked: &impl Fn(u64),
) -> anyhow::Result<Verification> {
    let mut result = Verification {
        topic: partition.topic.to_string(),
        partition: partition.partition,
        ..Verification::default()
    };

    let mut next_offset = Some(0);
    while let Some(from_offset) = next_offset {
        let page = match admin.verify_archive(&partition, from_offset, is_thorough).await {
            Ok(page) => page,
            Err(error) if error.is_denied() => return Err(error.into()),
            Err(error) => return Ok(Verification { error: Some(error.to_string()), ..result }),
        };

        on_checked(page.bytes);
        result.objects += page.objects;
        result.bytes += page.bytes;
        result.damaged.extend(page.damaged);
        next_offset = page.next_offset;
    }
    Ok(result)
}

fn print_verifications(global: &Global, results: &[Verification]) -> anyhow::Result<()> {
    if global.output == Format::Json {
        return output::json(&results);
    }

    let mut partitions = Vec::new();
    let mut damaged = Vec::new();
    for result in results {
        let name = format!("{}/{}", result.topic, result.partition);
        if let Some(error) = &result.error {
            output::note(&format!("warning: {name} was not fully checked: {error}"));
        }

        for object in &result.damaged {
            let offsets =
                format!("{}-{}", object.start_offset, object.end_offset.saturating_sub(1));
            damaged.push(vec![object.url.clone(), name.clone(), offsets, object.reason.clone()]);
        }
        let is_unknown = result.error.is_some() && result.damaged.is_empty();
        let count =
            if is_unknown { "unknown".to_owned() } else { result.damaged.len().to_string() };
        partitions.push(vec![name, result.objects.to_string(), text::bytes(result.bytes), count]);
    }

    if global.output == Format::Table && !partitions.is_empty() {
        output::table(&["partition", "objects", "size", "damaged"], partitions)?;
    }
    if !damaged.is_empty() {
        output::rows(global, &["object", "partition", "offsets", "problem"], damaged)?;
    }
    Ok(())
}

/// The summary of a verification. It is an error unless every object has passed.
fn verdict(results: &[Verification], is_thorough: bool) -> anyhow::Result<String> {
    let damaged_count: usize = results.iter().map(|result| result.damaged.len()).sum();
    anyhow::ensure!(
        damaged_count == 0,
        "the archive has {}: copy each back from an older version or a replica of the bucket, or \
         restore the topic from a backup",
        counted(damaged_count, "missing or damaged object")
    );

    let unchecked_count = results.iter().filter(|result| result.error.is_some()).count();
    if unchecked_count > 0 {
        let partitions = counted(unchecked_count, "partition");
        return Err(Failure::incomplete(&format!("{partitions} could not be checked")));
    }

    let object_count: u64 = results.iter().map(|result| result.objects).sum();
    let objects = counted(object_count, "object");
    Ok(if results.is_empty() {
        "nothing to verify: none of the topics has ever had archive=on".to_owned()
    } else if is_thorough {
        format!("read {objects}, and found no damage")
    } else {
        format!("found {objects} of the expected size; --thorough also reads the contents")
    })
}

/// What a cluster deletes once it has claimed its archive.
#[derive(Serialize)]
struct Claim {
    is_unmarked: bool,
    unknown_tokens: u64,
    unknown_topics: Vec<UnknownTopicFolder>,
    partitions: Vec<UnusedObjects>,
    is_dry_run: bool,
}

/// The objects in a partition's folder that the partition does not need.
#[derive(Serialize)]
struct UnusedObjects {
    topic: String,
    partition: u32,
    objects: u64,
    bytes: u64,
}

impl Claim {
    fn rows(&self) -> Vec<Vec<String>> {
        let row =
            |folder, objects: u64, bytes| vec![folder, objects.to_string(), text::bytes(bytes)];

        let mut rows = Vec::new();
        for UnknownTopicFolder { topic_id, objects, bytes } in &self.unknown_topics {
            rows.push(row(format!("unknown topic {topic_id}"), *objects, *bytes));
        }
        for UnusedObjects { topic, partition, objects, bytes } in &self.partitions {
            rows.push(row(format!("{topic}/{partition}"), *objects, *bytes));
        }
        rows
    }

    fn object_count(&self) -> u64 {
        let of_topics = self.unknown_topics.iter().map(|folder| folder.objects);
        let of_partitions = self.partitions.iter().map(|unused| unused.objects);
        of_topics.chain(of_partitions).sum()
    }
}

async fn claim(global: &Global, admin: &Admin, is_dry_run: bool, yes: bool) -> anyhow::Result<()> {
    let preview = admin.claim_archive(true).await?;
    if preview.is_unmarked {
        output::note(
            "warning: the location has no owner token; check archive.url and the mounts of every \
             node, and claim it only if it is right and was emptied",
        );
    }

    let plan = Claim {
        is_unmarked: preview.is_unmarked,
        unknown_tokens: preview.unknown_tokens,
        unknown_topics: preview.unknown_topics,
        partitions: Box::pin(unused_objects(admin)).await?,
        is_dry_run,
    };

    if global.output == Format::Json {
        output::json(&plan)?;
    } else if plan.object_count() > 0 {
        output::table(&["folder", "unused objects", "size"], plan.rows())?;
    }

    let effect = format!(
        "removes {}, and lets the cluster permanently delete {}",
        counted(plan.unknown_tokens, "unknown owner token"),
        counted(plan.object_count(), "unused object")
    );
    if is_dry_run {
        output::note(&format!("a claim {effect}; nothing was changed (--dry-run)"));
        return Ok(());
    }

    confirm("claim", yes, &effect)?;
    admin.claim_archive(false).await?;
    output::note("this cluster is the only owner of its archive");
    Ok(())
}

/// Fails if any partition is unavailable, because the user would confirm an incomplete list.
async fn unused_objects(admin: &Admin) -> anyhow::Result<Vec<UnusedObjects>> {
    let partitions = archived_partitions(&describe(admin, Vec::new()).await?);
    let mut plans = stream::iter(&partitions)
        .map(|partition| admin.describe_sweep(partition))
        .buffered(PARTITIONS_IN_FLIGHT_MAX);

    let bar = Bar::count("listing partitions");
    let mut unused = Vec::new();
    for (partition, done) in partitions.iter().zip(0..) {
        bar.progress(done, partitions.len() as u64);
        let plan = bar.during(plans.next()).await.expect("each partition has a plan")?;
        if plan.objects > 0 {
            unused.push(UnusedObjects {
                topic: partition.topic.to_string(),
                partition: partition.partition,
                objects: plan.objects,
                bytes: plan.bytes,
            });
        }
    }
    Ok(unused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::{FAILED, INCOMPLETE, code_of};

    #[test]
    fn a_verification_passes_only_if_every_partition_was_checked_and_is_intact() {
        let intact = Verification::default;
        let damaged = || Verification { damaged: vec![DamagedObject::default()], ..intact() };
        let unchecked = || Verification { error: Some("no leader".to_owned()), ..intact() };

        for (results, expected) in [
            ([intact(), intact()], None),
            ([intact(), unchecked()], Some(INCOMPLETE)),
            ([unchecked(), damaged()], Some(FAILED)),
        ] {
            let failure = verdict(&results, false).err();
            assert_eq!(failure.as_ref().map(code_of), expected);
        }
    }
}

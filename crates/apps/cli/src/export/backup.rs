//! `quipu export --backup`: reads the committed records of a topic from a backup, without the keys
//! that were erased since.

use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

use quipu_backup::manifest::Partition;
use quipu_backup::{CommittedReader, Manifest, Repository};
use quipu_client::{Copies, End, Record, Start, TimestampMs, framework};
use quipu_insight::decode::SchemaKey;
use quipu_insight::document::time;
use quipu_types::Offset;
use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use quipu_types::record::{self, ValidatedBatch};
use quipu_types::schema::SchemaGuid;

use super::file::Schema;
use super::writer::{Counts, Writer};
use crate::args::TopicExportArgs;
use crate::backup::{self, Bar};
use crate::exit::{Failure, NOT_FOUND};
use crate::output;

pub(super) async fn export(
    location: &str,
    args: &TopicExportArgs,
    from: Start,
    until: End,
    out: &mut dyn Write,
) -> anyhow::Result<Counts> {
    let at = backup::parse_at(args.at.as_deref())?;
    let repository = backup::open(location, args.cluster, &args.key).await?;
    let search = newest_backup_with(&repository, &args.topic, at);
    let mut manifest = Bar::count("finding the topic").during(search).await?;
    manifest.topics.retain(|it| it.name == args.topic);

    output::note(&format!("reading the backup of {}", time(manifest.taken_at)));
    let losses = prepare(&repository, &mut manifest, args).await?;
    let (erasures, lost_erasures) = repository.read_erasures(&manifest, args.skip_damaged).await?;
    for url in &lost_erasures {
        output::note(&format!("missing: the erasure {url}, so the export can have erased events"));
    }
    let topic = manifest.topic(&args.topic).expect("the backup was chosen for it");

    let name = Arc::<str>::from(topic.name.as_str());
    let is_in_store = topic.config.get(quipu_types::stream::SETTING).is_some_and(|it| it == "on");
    let now = framework::wall();
    let mut writer = Writer::start(out, &name, u32::try_from(topic.partitions.len())?)?;
    let windows =
        Vec::from_iter(topic.partitions.iter().map(|it| Window::new(it, from, until, now)));
    for (saved, window) in topic.partitions.iter().zip(&windows) {
        writer.expect_records(saved.gaps().count(window.offsets.clone()));
    }

    for ((id, saved), mut window) in topic.ids().zip(&topic.partitions).zip(windows) {
        let partition = id.index.get();
        let start = Offset::new(window.offsets.start);
        let mut reader = CommittedReader::new(&repository, id, saved, &erasures, start);
        while !window.offsets.is_empty()
            && let Some(batch) = reader.next().await?
        {
            let records = match decode(&batch) {
                Ok(records) => records,
                Err(why) => {
                    let base = batch.header().base_offset;
                    writer.skip_batch(&format!("the batch at {name}/{partition}@{base}: {why}"));
                    continue;
                }
            };

            for (offset, record::Record { timestamp, key, value, headers }) in records {
                let topic = name.clone();
                let offset = offset.get();
                let record = Record {
                    topic,
                    partition,
                    offset,
                    timestamp,
                    key,
                    value,
                    headers,
                    is_in_store,
                };
                let is_in_window = window.advance(offset, timestamp);
                if is_in_window && !Copies::None.skips(&record) {
                    writer.write_record(&record, async |key| schema(&manifest, key)).await?;
                }
            }
        }
    }
    Ok(Counts { losses: losses + lost_erasures.len(), ..writer.finish()? })
}

/// Ends the open transactions, and skips damage if that is allowed. Returns the number of losses.
async fn prepare(
    repository: &Repository,
    manifest: &mut Manifest,
    args: &TopicExportArgs,
) -> anyhow::Result<usize> {
    let in_doubt = manifest.transactions_in_doubt();
    match &in_doubt {
        Some(warning) => output::note(&format!("warning: {warning}")),
        // An export has no positions, so it needs nothing else of a coordinator.
        None => manifest.missing_coordinators.clear(),
    }
    repository.end_transactions(manifest)?;
    if !args.skip_damaged {
        manifest.check_none_missing()?;
        return Ok(0);
    }

    let bar = Bar::bytes("verifying");
    let losses = bar.during(Box::pin(repository.skip_damaged(manifest, &bar))).await?;
    drop(bar);
    backup::note_losses(&losses);
    Ok(losses.len() + usize::from(in_doubt.is_some()))
}

async fn newest_backup_with(
    repository: &Repository,
    topic: &str,
    at: Option<TimestampMs>,
) -> anyhow::Result<Manifest> {
    let newest = repository.choose(at).await?;
    for backup in repository.backups().await?.into_iter().rev().filter(|it| *it <= newest) {
        let manifest = repository.manifest(backup).await?;
        if manifest.topic(topic).is_some_and(|it| !it.is_excluded) {
            return Ok(manifest);
        }
    }

    let why = format!(
        "no backup up to {} has the records of topic {topic:?}: check its name, and that it was not \
         excluded",
        time(newest)
    );
    Err(Failure::with_code(NOT_FOUND, why))
}

fn decode(batch: &ValidatedBatch) -> anyhow::Result<Vec<(Offset, record::Record)>> {
    Ok(quipu_compression::records(batch, DECOMPRESSED_BYTES_MAX)?.collect::<Result<_, _>>()?)
}

fn schema(manifest: &Manifest, key: SchemaKey) -> anyhow::Result<Option<Schema>> {
    let found = manifest.schemas.iter().find(|schema| match key {
        SchemaKey::Id(id) => schema.id == id,
        SchemaKey::Guid(guid) => schema.guid.parse().ok() == Some(SchemaGuid::from_bytes(guid)),
    });
    let Some(schema) = found.cloned() else { return Ok(None) };
    Ok(Some(Schema {
        id: Some(schema.id),
        guid: schema.guid.parse()?,
        format: schema.format,
        text: schema.text,
    }))
}

/// What remains to be exported of a partition. As for a reader of a cluster, a time in `from` or
/// `until` selects the first record whose timestamp is at or after that time.
struct Window {
    offsets: Range<u64>,
    /// The time at which the export starts, until a record has reached it.
    from: Option<TimestampMs>,
    until: Option<TimestampMs>,
}

impl Window {
    fn new(partition: &Partition, from: Start, until: End, now: TimestampMs) -> Self {
        let end = partition.end.get();
        let start = match from {
            Start::Earliest => 0,
            Start::Latest => end,
            Start::Offset(offset) => offset.min(end),
            Start::Last(count) => partition.gaps().start_of_last(count, end),
            Start::Timestamp(_) | Start::Ago(_) => {
                let first =
                    partition.objects.iter().find(|it| Some(it.newest) >= from.timestamp(now));
                first.map_or(end, |it| it.start.get())
            }
        };

        let end = if let End::Offset(offset) = until { offset.min(end) } else { end };
        Self {
            offsets: start.max(partition.log_start.get())..end,
            from: from.timestamp(now),
            until: until.timestamp(now),
        }
    }

    /// Advances past a record, and returns whether it is exported.
    fn advance(&mut self, offset: u64, timestamp: TimestampMs) -> bool {
        if offset < self.offsets.start {
            return false;
        }
        self.offsets.start = offset + 1;
        if self.until.is_some_and(|until| timestamp >= until) {
            self.offsets.end = self.offsets.end.min(offset);
        }
        if self.from.is_some_and(|from| timestamp >= from) {
            self.from = None;
        }
        self.from.is_none() && offset < self.offsets.end
    }
}

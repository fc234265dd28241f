//! `quipu export`: writes the records of a topic to a file, from a cluster or from a backup.

mod backup;
pub mod file;
mod writer;

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use quipu_client::{Client, End, Error, Start};
use quipu_insight::decode::SchemaKey;
use quipu_types::schema::SchemaGuid;

use crate::args::{Format, Global, TopicExportArgs};
use crate::exit::{CONFLICT, Failure, INCOMPLETE, unless_interrupted};
use crate::transaction::{Hidden, note_hidden_records};
use crate::{connect, output, start_point};
use file::Schema;
use writer::{Counts, Writer};

/// Runs `quipu export`.
pub fn run(global: &Global, args: &TopicExportArgs) -> anyhow::Result<()> {
    let from = start_point::start(&args.from)?;
    let until = start_point::end(&args.until)?;
    ensure!(until != End::Never, Failure::usage("--until never: an export needs an end"));

    let hidden = Cell::new(Hidden::default());
    let write = async |out: &mut dyn Write| match &args.backup {
        None => from_cluster(global, &args.topic, from, until, &hidden, out).await,
        Some(location) => backup::export(location, args, from, until, out).await,
    };
    let path = args.file.as_deref().filter(|path| *path != Path::new("-"));
    let Counts { records, undecodable, losses } = if let Some(path) = path {
        connect::block_on(to_file(path, write))?
    } else {
        // An export keeps every byte, including those that control a terminal.
        let why = "give -f FILE or redirect the output; to look at events, use `quipu replay`";
        ensure!(!io::stdout().is_terminal(), Failure::usage(why));
        connect::block_on(write(&mut io::stdout().lock()))?
    };

    let summary = format!("exported {} of {}", output::counted(records, "record"), args.topic);
    match (path, global.output) {
        (None, _) => output::note(&summary),
        (Some(path), Format::Table) => output::line(&format!("{summary} to {}", path.display()))?,
        (Some(_), Format::Raw) => output::line(&records.to_string())?,
        (Some(_), Format::Json) => {
            output::json(&serde_json::json!({ "topic": args.topic, "records": records }))?;
        }
    }
    ensure!(undecodable == 0, "the export lacks {undecodable} batch(es) that cannot be decoded");
    let why = format!(
        "the export has finished without {} of the backup",
        output::counted(losses, "part")
    );
    ensure!(losses == 0, Failure::with_code(INCOMPLETE, why));
    hidden.get().check(until)
}

/// Deletes the file after an error. The file of a killed process lacks its last line.
async fn to_file(
    path: &Path,
    write: impl AsyncFnOnce(&mut dyn Write) -> anyhow::Result<Counts>,
) -> anyhow::Result<Counts> {
    let name = path.display();
    let conflict = format!("{name} already exists: remove it, or choose another name");
    ensure!(!path.exists(), Failure::with_code(CONFLICT, conflict));
    let mut file = File::create_new(path).with_context(|| format!("create {name}"))?;

    let outcome =
        unless_interrupted(format!("interrupted; {name} was not written"), write(&mut file)).await;
    let synced = outcome.and_then(|counts| {
        writer::check_write(file.sync_all())?;
        Ok(counts)
    });
    if synced.is_err() {
        // The first error is the one to report, and an import rejects an incomplete file.
        let _ = std::fs::remove_file(path);
    }
    synced
}

async fn from_cluster(
    global: &Global,
    topic: &str,
    from: Start,
    until: End,
    hidden: &Cell<Hidden>,
    out: &mut dyn Write,
) -> anyhow::Result<Counts> {
    let client = connect::client(global).await?;
    let ends = client.reader(topic).from(Start::Latest).find_starts().await?;
    let logs = Box::pin(client.admin().log_starts_and_gaps(topic, &[])).await?;
    hidden.set(note_hidden_records(&client, topic, &[]).await);
    let mut writer = Writer::start(out, topic, u32::try_from(ends.len())?)?;

    let schema_if_permitted = async |key| match find_schema(&client, key).await {
        Err(error) if error.is_denied() => {
            output::note(&format!("note: a schema is not exported: {error}"));
            Ok(None)
        }
        found => Ok(found?),
    };

    // A reader would wait until each partition reaches the offset in `until`. Read the partitions
    // that end before it separately, up to their current end.
    let (short_partitions, long_partitions): (Vec<u32>, Vec<u32>) =
        ends.keys().partition(|index| matches!(until, End::Offset(end) if end > ends[*index]));
    for (partitions, until) in [(long_partitions, until), (short_partitions, End::Latest)] {
        if partitions.is_empty() {
            continue;
        }
        let mut reader =
            client.replay(topic).partitions(partitions).from(from).until(until).open().await?;
        let starts = reader.positions();
        for (index, end) in reader.ends() {
            if let (Some(start), Some(end)) = (starts.get(&index), end)
                && let Some((_, gaps)) = logs.get(&index)
            {
                writer.expect_records(gaps.count(*start..end));
            }
        }

        while let Some(record) = reader.next().await {
            match record {
                Err(error @ Error::Undecodable(_)) => writer.skip_batch(&error.to_string()),
                record => writer.write_record(&record?, &schema_if_permitted).await?,
            }
        }
    }
    writer.finish()
}

/// A schema of the cluster's registry.
pub(crate) async fn find_schema(client: &Client, key: SchemaKey) -> Result<Option<Schema>, Error> {
    let registry = client.schemas().include_deleted(true);
    let found = match key {
        SchemaKey::Id(id) => registry.by_id(id).await,
        SchemaKey::Guid(guid) => registry.by_guid(SchemaGuid::from_bytes(guid)).await,
    };
    match found {
        Ok(schema) => {
            let format = schema.source.format.to_string();
            let text = schema.source.text;
            Ok(Some(Schema { id: Some(schema.id), guid: schema.guid, format, text }))
        }
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

//! `quipu erase`: removes the events of some keys from every replica.

use std::collections::BTreeSet;
use std::io::Read;

use anyhow::Context;
use bytes::Bytes;
use quipu_backup::Repository;
use quipu_client::{Client, ErasureReceipt, ErrorCode, NewErasure, TimestampMs};
use quipu_insight::decode::Decoder;
use quipu_insight::encode::encode_keys;
use quipu_worker::DeadLetters;

use crate::args::{EraseArgs, EraseVerb, Format, Global, SaveErasureArgs};
use crate::backup::{self, Bar};
use crate::confirm::confirm;
use crate::exit::{Failure, NOT_FOUND};
use crate::output::{counted, optional};
use crate::waiting::Remaining;
use crate::{connect, output, start_point, waiting};

const FILE_BYTES_MAX: u64 = 4 << 20;

/// Runs the subcommand.
pub fn run(global: &Global, verb: EraseVerb) -> anyhow::Result<()> {
    connect::block_on(Box::pin(async {
        let client = connect::client(global).await?;
        match verb {
            EraseVerb::Start(args) => start(global, &client, args).await,
            EraseVerb::Show { id, wait, save } => {
                let repositories = Box::pin(open_backups(&client, &save)).await?;
                if !repositories.is_empty() {
                    // An unknown number gets its own error.
                    client.admin().erasure(id).await?;
                }
                save_in(&repositories, &client, id).await?;
                show(global, &client, id, wait).await
            }
            EraseVerb::List => list(global, &client.admin().list_erasures().await?),
        }
    }))
}

async fn start(global: &Global, client: &Client, args: EraseArgs) -> anyhow::Result<()> {
    let admin = client.admin();
    let keys = read_keys(&args)?;
    let repositories = Box::pin(open_backups(client, &args.save)).await?;
    let mut request =
        NewErasure { keys, topics: args.topics, ticket: args.ticket, validate_only: true };
    let ErasureReceipt { keys: key_count, topics, archived_bytes, .. } =
        admin.start_erasure(request.clone()).await?;
    let mut keys_text = counted(key_count, "key");

    if !args.hex {
        let encoded = encoded_keys(client, &topics, &request.keys).await?;
        if !encoded.is_empty() {
            keys_text = format!("{keys_text} and {}", counted(encoded.len(), "encoded form"));
            request.keys.extend(encoded);
            // This is still a dry run, which validates the longer list of keys.
            admin
                .start_erasure(request.clone())
                .await
                .with_context(|| format!("erase {keys_text}"))?;
        }
    }

    if archived_bytes > 0 {
        let size = quipu_insight::text::bytes(archived_bytes);
        output::note(&format!(
            "the erasure reads {size} from the archive, and no other erasure can start meanwhile"
        ));
    }

    if args.dry_run {
        output::note(&format!(
            "{keys_text} would be erased from these topics; nothing was changed (--dry-run)"
        ));
        return output::list(global, &topics, &["topic"], |it| vec![it.clone()]);
    }

    let effect =
        format!("permanently removes all events of {keys_text} from {}", topics.join(", "));
    confirm("erase", args.yes, &effect)?;
    // Send the confirmed topic names instead of the patterns. A topic that was created since the
    // preview could match a pattern, although the user has not confirmed it.
    let confirmed = NewErasure { topics, validate_only: false, ..request };
    let id = admin.start_erasure(confirmed).await?.id;
    output::note(&format!("erasure {id} has started"));
    save_in(&repositories, client, id).await?;
    show(global, client, id, args.wait).await
}

/// Opens the backups of this cluster and its former ones, which checks the locations and the key.
async fn open_backups(
    client: &Client,
    args: &SaveErasureArgs,
) -> anyhow::Result<Vec<(String, Repository)>> {
    let mut clusters = args.former_cluster.clone();
    if let Some(own) = client.cluster_id().and_then(|id| id.parse().ok()) {
        clusters.push(own);
    }

    let mut repositories: Vec<(String, Repository)> = Vec::new();
    for location in &args.backup {
        for repository in backup::open_for_erasure(location, &clusters, &args.key).await? {
            repository.backups().await?;
            repositories.push((location.clone(), repository));
        }
    }

    for former in &args.former_cluster {
        if repositories.iter().all(|(_, it)| it.cluster() != *former) {
            let message = format!(
                "no location has a backup of cluster {former}, so nothing was changed; `quipu \
                 backup list` shows the ids"
            );
            return Err(Failure::with_code(NOT_FOUND, message));
        }
    }
    Ok(repositories)
}

/// Attempts every location, and returns the first error.
async fn save_in(
    repositories: &[(String, Repository)],
    client: &Client,
    id: u64,
) -> anyhow::Result<()> {
    let mut outcome = Ok(());
    for (location, repository) in repositories {
        let bar = Bar::count("saving the erasure");
        let result = bar.during(Box::pin(repository.save_erasure(client, id, &bar))).await;
        drop(bar);

        let state = if result.is_ok() { "saved" } else { "not saved" };
        let cluster = repository.cluster();
        output::note(&format!("erasure {id} is {state} in {location} for cluster {cluster}"));
        outcome = outcome.and(result);
    }
    outcome.with_context(|| {
        format!(
            "erasure {id} is in effect, but a restore would undo it until you run `quipu erase \
             show {id} --backup LOCATION`"
        )
    })
}

/// The keys as publishers encode them, with every version of the subjects `TOPIC-key`.
async fn encoded_keys(
    client: &Client,
    topics: &[String],
    keys: &[Bytes],
) -> anyhow::Result<Vec<Bytes>> {
    let schemas = client.schemas().include_deleted(true);
    let mut ids = BTreeSet::new();
    for subject in topics.iter().map(|topic| format!("{topic}-key")) {
        match schemas.versions(&subject).await {
            Err(error) if error.is_not_found() => {}
            Err(error) if error.code() == Some(ErrorCode::Denied) => output::note(&format!(
                "warning: without describe:schema.{subject}, keys that have a schema are not found"
            )),
            versions => ids.extend(versions?.iter().map(|it| it.id)),
        }
    }

    let decoder = Decoder::new(client);
    let mut encoded = Vec::new();
    for id in ids {
        encoded.extend(encode_keys(&decoder, id, keys).await?);
    }
    Ok(encoded)
}

fn read_keys(args: &EraseArgs) -> anyhow::Result<Vec<Bytes>> {
    let mut text = String::new();
    if let Some(path) = &args.keys_file {
        let file_bytes = std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text))
            .with_context(|| format!("read {}", path.display()))?;
        if file_bytes as u64 > FILE_BYTES_MAX {
            return Err(Failure::usage(format!("{} exceeds 4 MiB: split it", path.display())));
        }
    }

    // Spreadsheets write a byte order mark, with which the first key would match nothing.
    let lines = text.trim_start_matches('\u{feff}').lines().filter(|it| !it.is_empty());
    let mut keys = Vec::new();
    for (number, key) in (1_usize..).zip(args.keys.iter().map(String::as_str).chain(lines)) {
        if !args.hex {
            keys.push(Bytes::from(key.to_owned()));
        } else if let Some(bytes) = from_hex(key) {
            keys.push(bytes);
        } else {
            return Err(Failure::usage(format!(
                "key number {number} is not hexadecimal: use two digits for each byte"
            )));
        }
    }
    Ok(keys)
}

fn from_hex(text: &str) -> Option<Bytes> {
    let digit = |pair: &[u8], at: usize| char::from(*pair.get(at)?).to_digit(16);
    text.as_bytes()
        .chunks(2)
        .map(|pair| u8::try_from(digit(pair, 0)? * 16 + digit(pair, 1)?).ok())
        .collect()
}

async fn show(global: &Global, client: &Client, id: u64, wait: bool) -> anyhow::Result<()> {
    let admin = client.admin();
    let mut receipt = admin.erasure(id).await?;
    if wait {
        waiting::wait_until_done(|| admin.erasure(id), remaining_nodes).await?;
        receipt = admin.erasure(id).await?;

        let changed_topics: Vec<_> = receipt
            .topics
            .iter()
            .filter(|topic| receipt.replicas.iter().any(|it| it.topic == **topic))
            .cloned()
            .collect();
        if let Err(error) = DeadLetters::new(client).settle_erased(&changed_topics).await {
            output::note(&global.hint(&format!(
                "warning: erased dead letters may still count as open ({error}); to settle them: \
                 quipu erase show {id} --wait"
            )));
        }
    }

    match global.output {
        Format::Json => output::json(&receipt)?,
        Format::Raw => output::line(&id.to_string())?,
        Format::Table => print(global, &receipt)?,
    }

    if receipt.completed_ms.is_none() {
        output::note(
            &global.hint(&format!("to wait for the receipt: quipu erase show {id} --wait")),
        );
    } else if receipt.records == 0 {
        output::note("warning: no event had such a key; keys must match byte for byte");
    } else {
        let mut unchanged = receipt.topics;
        unchanged.retain(|topic| {
            receipt.replicas.iter().all(|it| it.topic != *topic || it.records == 0)
        });
        if !unchanged.is_empty() {
            output::note(&format!("no event had such a key in {}", unchanged.join(", ")));
        }
    }
    Ok(())
}

fn remaining_nodes(receipt: &ErasureReceipt) -> Option<Remaining> {
    if receipt.completed_ms.is_some() {
        return None;
    }
    Some(Remaining { count: receipt.waiting_for.len(), message: statuses(receipt).join("; ") })
}

fn statuses(receipt: &ErasureReceipt) -> Vec<String> {
    receipt.waiting_for.iter().map(|it| format!("node {}: {}", it.node, it.status)).collect()
}

fn list(global: &Global, receipts: &[ErasureReceipt]) -> anyhow::Result<()> {
    let time = |ms| start_point::time(TimestampMs::new(ms));
    let header = ["erasure", "started", "completed", "by", "ticket", "keys", "events"];
    output::list(global, receipts, &header, |receipt| {
        vec![
            receipt.id.to_string(),
            time(receipt.started_ms),
            receipt.completed_ms.map_or_else(|| "not yet".to_owned(), time),
            receipt.requested_by.clone(),
            optional(receipt.ticket.as_ref()),
            receipt.keys.to_string(),
            receipt.records.to_string(),
        ]
    })
}

fn print(global: &Global, receipt: &ErasureReceipt) -> anyhow::Result<()> {
    list(global, std::slice::from_ref(receipt))?;
    output::lines(&format!("\nTopics: {}\n", receipt.topics.join(", ")))?;
    if !receipt.replicas.is_empty() {
        let rows = receipt.replicas.iter().map(|replica| {
            vec![
                format!("{}/{}", replica.topic, replica.partition),
                replica.node.map_or_else(|| "archive".to_owned(), |node| node.to_string()),
                replica.records.to_string(),
                optional(replica.first_offset),
                optional(replica.last_offset),
                replica.undecodable_batches.to_string(),
            ]
        });
        output::table(&["partition", "node", "events", "first", "last", "undecodable"], rows)?;
        output::line("")?;
    }

    let (title, items) = match receipt.completed_ms {
        Some(_) => ("Not covered:", receipt.not_covered.clone()),
        None => ("Waiting for:", statuses(receipt)),
    };
    output::line(title)?;
    items.iter().try_for_each(|it| output::line(&format!("- {it}")))
}

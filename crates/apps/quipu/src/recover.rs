//! `quipu recover`: recovers a cluster that can no longer start.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::{Context, bail};
use quipu_cli::args::{Format, Global, RecoverArgs};
use quipu_cli::confirm::confirm;
use quipu_cli::output;
use quipu_client::Record;
use quipu_client::queue::DUE_HEADER;
use quipu_insight::document::Document;
use quipu_server::recover::{
    LostEvents, LostTail, LostWrite, Missing, Report, ShardReport, Survivors,
};
use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use quipu_types::{LogIndex, comma_separated};

/// Maximum number of rows for partitions that lost events. `-o json` lists all of them.
const PARTITIONS_SHOWN: usize = 20;

/// Runs the subcommand.
pub(crate) fn run(global: &Global, args: &RecoverArgs) -> anyhow::Result<()> {
    let survivors = Survivors::open(&args.dir, args.without_journal)?;
    let report = survivors.report();
    if global.output == Format::Json {
        output::json(report)?;
    } else {
        show(report)?;
    }

    if let Some(path) = &args.save_events {
        let EventCounts { saved, delayed, omitted, cancellations } = save_events(&survivors, path)?;
        output::note(&format!("{saved} events are in {}", path.display()));
        if delayed > 0 {
            output::note(&format!(
                "{delayed} of them are delayed (header {DUE_HEADER}), and may have been cancelled: \
                 do not republish them with the others"
            ));
        }
        if cancellations > 0 {
            output::note(&format!(
                "the file also lists {cancellations} lost cancellations: repeat them before you \
                 start the receivers"
            ));
        }
        if omitted > 0 {
            output::note(&format!(
                "{omitted} events of transactions are omitted, because they may have been aborted"
            ));
        }
    }

    if args.dry_run {
        output::note("nothing was changed");
        return Ok(());
    }
    if !args.ignore_reachable
        && let Some((node, address)) = report.answering.first()
    {
        bail!(
            "node {node} would be removed permanently, but something responds at its address \
             {address}: nothing was changed. If that node is running, it has all of this node's \
             data and more: start this node again. If it is cut off, stop it and pass its \
             directory too (--dir). If another program responds there, pass --ignore-reachable"
        );
    }

    let effect = "permanently abandons the missing data and any data that only the lost nodes have";
    confirm(&report.cluster.to_string(), args.yes, effect)?;

    let is_single_node = report.lost_nodes.is_empty() && report.survivors.len() == 1;
    let cluster = survivors.recover()?;
    let further_steps = if is_single_node {
        ""
    } else {
        ", add empty nodes to replace the lost ones, and then check the replication of each topic: \
         quipu topic list"
    };
    output::note(&format!(
        "recovered as cluster {cluster}. Now start the recovered nodes, restart services that \
         were connected to the old cluster{further_steps}"
    ));
    output::note("if you use an outbox, run quipu outbox republish before you start its relays");
    // The surviving metadata may be older than the archive.
    output::note(
        "if the cluster has an archive, run quipu archive verify, and then quipu archive claim",
    );
    Ok(())
}

struct EventCounts {
    saved: u64,
    /// Saved events with a due time, which may have been cancelled.
    delayed: u64,
    /// Events of transactions, which may have been aborted.
    omitted: u64,
    cancellations: u64,
}

/// Writes the events that remain in a damaged journal but cannot be served.
fn save_events(survivors: &Survivors, path: &Path) -> anyhow::Result<EventCounts> {
    let file = File::create_new(path).with_context(|| format!("create {}", path.display()))?;
    let mut out = BufWriter::new(file);
    let mut saved = 0;
    let mut delayed = 0;
    let mut omitted = 0;
    let mut cancellations = 0;

    survivors.readable_events(|topic, partition, write| {
        let batch = match write {
            LostWrite::Batch(batch) => batch,
            LostWrite::Cancellation { due, target } => {
                let place = format!("{topic}/{partition}");
                let line = serde_json::json!({ "cancel": target, "in": place, "due": due.get() });
                writeln!(out, "{line}")?;
                cancellations += 1;
                return Ok(());
            }
        };
        if batch.header().is_transactional() {
            omitted += u64::from(batch.record_count());
            return Ok(());
        }

        for record in quipu_compression::records(&batch, DECOMPRESSED_BYTES_MAX)? {
            let (offset, record) = record?;
            let record = Record {
                topic: topic.into(),
                partition,
                offset: offset.get(),
                timestamp: record.timestamp,
                key: record.key,
                value: record.value,
                headers: record.headers,
                is_in_store: false,
            };
            serde_json::to_writer(&mut out, &Document::unplaced(&record))?;
            out.write_all(b"\n")?;
            saved += 1;
            delayed += u64::from(record.header_text(DUE_HEADER).is_some());
        }
        Ok(())
    })?;

    out.into_inner()?.sync_all()?;
    Ok(EventCounts { saved, delayed, omitted, cancellations })
}

fn show(report: &Report) -> anyhow::Result<()> {
    let rows = report.shards.iter().map(|shard| row(report, shard));
    let header = ["shard", "holds", "was on", "newest on", "last entry", "committed", "missing"];
    output::table(&header, rows)?;
    show_lost_events(report)?;

    output::note(&format!("\ncluster {}", report.cluster));
    if report.is_resumed {
        output::note("an interrupted recovery will be completed");
    }
    for survivor in &report.survivors {
        let time = survivor.last_running.as_deref().unwrap_or("an unknown time");
        let node = survivor.node;
        let dir = survivor.dir.display();
        output::note(&format!("node {node} remains, in {dir}; it last ran at {time}"));
        if let Some(damage) = &survivor.damage {
            output::note(&format!("node {node} does not start: {damage}"));
        }
    }

    if !report.lost_nodes.is_empty() {
        output::note(&format!(
            "nodes to be removed permanently: {}. If the directory of one of them still exists, \
             pass it too (--dir)",
            comma_separated(&report.lost_nodes)
        ));
    }

    if report.shards.iter().any(|shard| shard.missing == Missing::Newest) {
        output::note(
            "\"perhaps the newest\": any events after the last entry shown here that only the \
             lost nodes acknowledged are lost. It is not possible to tell whether there were any; \
             there were if events were published while the nodes above were not running",
        );
    }
    if report.shards.iter().all(|shard| shard.missing == Missing::Nothing) {
        output::note(
            "nothing is missing: the damaged data is covered by a checkpoint, or is intact on \
             another node",
        );
    } else {
        output::note(
            "a transaction can be torn: shards lose different entries, so a recent one may be \
             committed in some partitions and groups, and aborted or incomplete in others",
        );
    }
    output::note("every topic has one replica until the cluster has three nodes again");
    Ok(())
}

/// Shows which events a damaged journal has lost, starting with the partitions that have the most
/// readable events.
fn show_lost_events(report: &Report) -> anyhow::Result<()> {
    let tails = report.shards.iter().filter_map(|shard| shard.lost.as_ref());
    let mut lost: Vec<&LostEvents> = tails.flat_map(|lost| &lost.partitions).collect();
    if lost.is_empty() {
        return Ok(());
    }

    lost.sort_by_key(|events| std::cmp::Reverse(events.readable));
    output::line("")?;
    let rows = lost.iter().take(PARTITIONS_SHOWN).map(|events| {
        vec![events.partition.clone(), events.first_offset.to_string(), events.readable.to_string()]
    });
    let header = ["partition", "may lack events from", "still readable"];
    output::table(&header, rows)?;
    if lost.len() > PARTITIONS_SHOWN {
        let more = lost.len() - PARTITIONS_SHOWN;
        output::note(&format!("and {more} more partitions: -o json has all of them"));
    }

    let readable: u64 = lost.iter().map(|events| events.readable).sum();
    output::note(&format!(
        "\nevents from these offsets on were in or after the damaged part of a journal. \
         {readable} of them can still be read, but not served: --save-events FILE saves them so \
         that they can be published again"
    ));
    Ok(())
}

fn row(report: &Report, shard: &ShardReport) -> Vec<String> {
    let newest = shard.held.iter().find(|held| Some(held.node) == shard.newest_on);
    let committed = shard.held.iter().filter_map(|held| held.committed_entry).max();
    let index = |index: Option<LogIndex>| index.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let missing = match (shard.missing, &shard.lost) {
        (Missing::Nothing, _) => "nothing".to_owned(),
        (Missing::Newest, _) => "perhaps the newest".to_owned(),
        (Missing::Everything, _) => "EVERYTHING".to_owned(),
        (Missing::Damaged, Some(LostTail { first_entry, last_entry: Some(last), .. })) => {
            format!("entries {first_entry} to {last}")
        }
        (Missing::Damaged, Some(LostTail { first_entry, .. })) => {
            format!("perhaps entries from {first_entry} on")
        }
        (Missing::Damaged, None) => "perhaps the newest".to_owned(),
    };

    vec![
        shard.shard.to_string(),
        format_contents(report, shard),
        comma_separated(&shard.replicas),
        shard.newest_on.map_or_else(|| "-".to_owned(), |node| node.to_string()),
        index(newest.map(|held| held.last_entry)),
        index(committed),
        missing,
    ]
}

/// Lists what a shard holds. Long lists are cut off with a count; `-o json` has the full list.
fn format_contents(report: &Report, shard: &ShardReport) -> String {
    const SHOWN: usize = 4;
    let is_metadata = report.shards.first().is_some_and(|first| first.shard == shard.shard);

    let mut contents = shard.partitions.clone();
    if contents.len() > SHOWN {
        let more = contents.len() - SHOWN;
        contents.truncate(SHOWN);
        contents.push(format!("and {more} more"));
    }

    if is_metadata {
        contents.push("metadata".to_owned());
    }
    if shard.has_groups {
        contents.push("positions of groups".to_owned());
    }
    if contents.is_empty() { "-".to_owned() } else { contents.join(", ") }
}

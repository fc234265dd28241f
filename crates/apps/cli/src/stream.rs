//! `quipu stream`: appends to, reads, lists and deletes the streams of a store.

mod list;

use anyhow::ensure;
use quipu_client::stream::Appended;
use quipu_client::{Client, Record};
use quipu_insight::decode::Decoder;
use quipu_insight::filter::Content;

use crate::args::{AppendArgs, Format, Global, StreamName, StreamVerb};
use crate::confirm::confirm;
use crate::exit::{Failure, NOT_FOUND};
use crate::output::optional;
use crate::subscribe::Printer;
use crate::{connect, output, publish, start_point};

/// Runs the subcommand.
pub fn run(global: &Global, verb: StreamVerb) -> anyhow::Result<()> {
    connect::block_on(Box::pin(async {
        let client = connect::client(global).await?;
        match verb {
            StreamVerb::Append(args) => append(global, &client, &args).await,
            StreamVerb::Read { name, from, count } => {
                read(global, &client, &name, &from, count.unwrap_or(u32::MAX)).await
            }
            StreamVerb::List { filter, page } => list::run(global, &client, &filter, &page).await,
            StreamVerb::Count(filter) => list::count(global, &client, &filter).await,
            StreamVerb::Delete { name: StreamName { store, stream }, expect, yes } => {
                confirm(&stream, yes, "makes all later reads and appends of the stream fail")?;
                client.streams().delete(&store, &stream, expect).await?;
                output::note(&format!("stream {stream} is deleted; its events stay in {store}"));
                Ok(())
            }
        }
    }))
}

async fn append(global: &Global, client: &Client, args: &AppendArgs) -> anyhow::Result<()> {
    let StreamName { store, stream } = &args.name;
    let events = publish::appended::events(client, args).await?;
    let Appended { first_revision: first, last_revision: last, receipt, .. } =
        client.streams().append(store, stream, args.expect, events).await?;

    let revisions = if first == last {
        format!("revision {last}")
    } else {
        format!("revisions {first} to {last}")
    };
    match global.output {
        Format::Json => output::json(&serde_json::json!({
            "first_revision": first,
            "last_revision": last,
            "partition": receipt.partition,
            "offset": receipt.offset,
            "is_duplicate": receipt.is_duplicate,
        })),
        Format::Raw => output::line(&last.to_string()),
        Format::Table if receipt.is_duplicate => {
            output::line(&format!("appended nothing: every id is already stored, at {revisions}"))
        }
        Format::Table => output::line(&format!("appended {revisions} of {store}/{stream}")),
    }
}

async fn read(
    global: &Global,
    client: &Client,
    StreamName { store, stream }: &StreamName,
    from: &str,
    mut remaining_events: u32,
) -> anyhow::Result<()> {
    let streams = client.streams();
    let mut page = match from {
        "last" => streams.last(store, stream).await?,
        "start" => streams.read(store, stream, 1, remaining_events).await?,
        _ => {
            let revision = from.parse().map_err(|_| {
                Failure::usage(format!("--from {from}: expected a revision, start or last"))
            })?;
            streams.read(store, stream, revision, remaining_events).await?
        }
    };

    // Stop at the revision that the stream had when the first page was read. Otherwise fast writers
    // could keep this command from ending.
    let head = page.head;
    ensure!(head > 0, Failure::with_code(NOT_FOUND, format!("{store} has no stream {stream:?}")));
    if page.events.is_empty() {
        output::note(&format!("the stream ends at revision {head}"));
    }

    let printer = Printer::new(global.output, Some(Decoder::new(client)));
    loop {
        for event in &page.events {
            show(global, &printer, event).await?;
            remaining_events -= 1;
        }
        let Some(last) = page.events.last().and_then(Record::revision) else { return Ok(()) };
        if last >= head || remaining_events == 0 {
            return Ok(());
        }
        page = streams.read(store, stream, last + 1, remaining_events).await?;
    }
}

async fn show(global: &Global, printer: &Printer, event: &Record) -> anyhow::Result<()> {
    if global.output != Format::Table {
        return printer.show(event).await.map(drop);
    }
    let content = Content::new(event, &printer.schemas(event).await);
    output::line(&format!(
        "{}  {}  {}  {}  {}",
        optional(event.revision()),
        start_point::time(event.timestamp),
        optional(event.author()),
        optional(content.envelope().map(|it| it.event_type)),
        optional(content.value.map(|it| it.text)),
    ))
}

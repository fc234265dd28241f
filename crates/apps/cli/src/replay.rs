//! `quipu replay`: prints past events, or copies them to another topic.

use anyhow::Context;
use indicatif::{ProgressBar, ProgressFinish};
use quipu_client::{End, Start};
use quipu_insight::decode::Decoder;
use quipu_insight::extent::Extent;
use quipu_insight::filter::Filter;
use quipu_insight::replay::Replay;

use crate::args::{Format, Global, ReplayArgs};
use crate::exit::Failure;
use crate::transaction::note_hidden_records;
use crate::{connect, output, start_point, subscribe};

/// Runs `quipu replay`.
pub fn run(global: &Global, args: ReplayArgs) -> anyhow::Result<()> {
    let filter = Filter::parse(&args.filters).map_err(|error| Failure::usage(error.to_string()))?;
    let filter = filter.with_events(args.tenant.as_deref(), &args.types);
    let Some(target) = &args.to_topic else {
        return subscribe::replay(global, args.range, &filter);
    };

    connect::block_on(Box::pin(copy(global, &args, filter, target)))
}

fn print_count(global: &Global, args: &ReplayArgs, target: &str, count: u64) -> anyhow::Result<()> {
    let events = output::counted(count, "event");
    match global.output {
        Format::Json => output::json(
            &serde_json::json!({ "events": count, "target": target, "dry_run": args.dry_run }),
        ),
        Format::Raw => output::line(&count.to_string()),
        Format::Table if args.dry_run => output::line(&format!(
            "would copy {events} to {target}; nothing was changed (--dry-run)"
        )),
        Format::Table => output::line(&format!("copied {events} to {target}")),
    }
}

async fn copy(
    global: &Global,
    args: &ReplayArgs,
    filter: Filter,
    target: &str,
) -> anyhow::Result<()> {
    let from = args.range.from.as_deref().map_or(Ok(Start::Earliest), start_point::start)?;
    let until = args.range.until.as_deref().map_or(Ok(End::Latest), start_point::end)?;
    anyhow::ensure!(until != End::Never, Failure::usage("--until never: a copy needs an end"));

    let client = connect::in_rack(global, args.range.rack.as_deref()).await?;
    connect::use_cluster_time(&client);
    let mut extent = Extent::of(&client, &args.range.topic, &args.range.partitions).await?;
    let hidden = note_hidden_records(&client, &args.range.topic, &args.range.partitions).await;
    // With `--resume`, ignore `--from`. A relative time such as `@-1h` has advanced since the first
    // run, and could skip records after the resume token.
    extent.narrow(if args.resume.is_some() { Start::Earliest } else { from }, until).await?;
    if let Some(token) = &args.resume {
        extent.start_at(token)?;
    }

    let total = extent.len();
    let mut count = 0;
    let mut replay = Replay::new(&client, Decoder::new(&client), extent, filter, target).await?;
    replay.allows_delayed = args.delayed;
    let bar = ProgressBar::new(total).with_finish(ProgressFinish::AndClear);
    let producer = client.producer().build()?;
    let mut stop = Box::pin(quipu_client::stop_signal());

    while !replay.extent.is_empty() {
        let token = replay.extent.starts();
        let is_interrupted = futures::poll!(&mut stop).is_ready();
        let step = if is_interrupted {
            Err(anyhow::anyhow!("interrupted"))
        } else if args.dry_run {
            Ok(replay.count().await?)
        } else {
            replay.copy(&producer).await.map_err(Into::into)
        };
        count += step
            .with_context(|| format!("after {count} events; to continue, add --resume {token}"))?;
        bar.set_position(total - replay.extent.len());
    }
    bar.finish_and_clear();

    print_count(global, args, target, count)?;
    hidden.check(until)
}

//! `quipu bench`: throughput and latency, open loop.
//!
//! With `--rate`, every record has an intended send time on a fixed schedule, and its latency is
//! measured from that time. A stall therefore counts against every record that was due during it,
//! which avoids coordinated omission. Without a rate, the client's buffer is kept full. The
//! latencies then include the wait in a full queue and are labelled as such.

mod deliveries;
mod load;
mod nodes;
mod outcome;
mod progress;
mod reading;
mod summary;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::Context;
use quipu_client::{Client, ErrorCode, NewTopic};
use quipu_insight::text;
use quipu_types::limits::BATCH_BYTES_MAX;
use quipu_types::{Acks, print_duration};
use tokio::time::Instant;

use crate::args::{BenchArgs, Format, Global};
use crate::exit::{Failure, unless_interrupted};
use crate::{connect, output, start_point};
use load::Load;
use nodes::Counters;
use outcome::{Outcome, Window};

/// Each producer has its own connections, and a thread that keeps its schedule.
const PRODUCERS_MAX: u32 = 1_000;
/// The longest warm-up, measurement and drain.
const PHASE_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// Runs the subcommand.
pub fn run(global: &Global, args: BenchArgs) -> anyhow::Result<()> {
    let load = parse_load(&args)?;
    connect::block_on(async {
        let client = connect::client(global).await?;
        let topic = choose_topic(&client, &args).await?;
        let reporting = report(global, &args, &load, &client, &topic);
        let result = unless_interrupted("interrupted", reporting).await;

        if args.topic.is_none() && !args.keep_topic {
            delete_topic(&client, &topic).await;
        }
        result
    })
}

/// Measures, and prints the result.
async fn report(
    global: &Global,
    args: &BenchArgs,
    load: &Load,
    client: &Client,
    topic: &str,
) -> anyhow::Result<()> {
    let partitions = client.admin().describe_topic(topic).await?.partitions.len();
    let addresses = nodes::addresses(args.node_metrics.as_deref())?;
    let (outcome, counters) = measure(global, load, topic, &addresses).await?;

    let document = document(args, partitions, load, &outcome, counters);
    match global.output {
        Format::Table => {
            output::lines(&summary::lines(load, partitions, &outcome, counters).join("\n"))?;
        }
        Format::Json => output::json(&document)?,
        Format::Raw => output::lines(&flatten("", &document).join("\n"))?,
    }
    for warning in summary::warnings(load, &outcome) {
        output::note(&format!("warning: {warning}"));
    }
    outcome.check()
}

/// A failure is only a warning, because the result of the run is valid.
async fn delete_topic(client: &Client, topic: &str) {
    let deletion = async {
        client.admin().delete_topic(topic).await?;
        Ok(())
    };
    if let Err(error) = unless_interrupted("interrupted", deletion).await {
        output::note(&format!("warning: topic {topic} may remain, so delete it: {error:#}"));
    }
}

fn parse_load(args: &BenchArgs) -> anyhow::Result<Load> {
    let acks = match args.acks.as_str() {
        "leader" => Acks::Leader,
        "quorum" => Acks::Quorum,
        other => return Err(Failure::usage(format!("--acks {other}: expected leader or quorum"))),
    };
    let record_bytes = start_point::bytes(&args.record_bytes)?;
    let duration = start_point::duration(&args.duration)?;
    let warmup = start_point::duration(&args.warmup)?;
    let drain = start_point::duration(&args.drain)?;
    for (flag, is_zero) in [
        ("record-bytes", record_bytes == 0),
        ("duration", duration.is_zero()),
        ("partitions", args.partitions == 0),
        ("producers", args.producers == 0),
    ] {
        if is_zero {
            return Err(Failure::usage(format!("--{flag} must be more than 0")));
        }
    }
    let phase_limit = print_duration(PHASE_MAX.as_secs() * 1_000);
    for (flag, is_too_high, limit) in [
        ("record-bytes", record_bytes > BATCH_BYTES_MAX, text::bytes(BATCH_BYTES_MAX as u64)),
        ("producers", args.producers > PRODUCERS_MAX, PRODUCERS_MAX.to_string()),
        ("warmup", warmup > PHASE_MAX, phase_limit.clone()),
        ("duration", duration > PHASE_MAX, phase_limit.clone()),
        ("drain", drain > PHASE_MAX, phase_limit),
    ] {
        if is_too_high {
            return Err(Failure::usage(format!("--{flag} must be at most {limit}")));
        }
    }

    Ok(Load {
        acks,
        rate: args.rate,
        record_bytes,
        is_compressed: args.compress,
        batch_bytes: start_point::bytes(&args.batch_bytes)?,
        linger: args.linger.as_deref().map(start_point::duration).transpose()?,
        producers: args.producers,
        warmup,
        duration,
        drain,
        header: args.end_to_end.then(reading::header_name),
    })
}

/// The topic of `--topic`, or else a topic that is created for this run.
async fn choose_topic(client: &Client, args: &BenchArgs) -> anyhow::Result<String> {
    if let Some(topic) = &args.topic {
        return Ok(topic.clone());
    }

    let name = format!("bench-{}", uuid::Uuid::now_v7());
    let admin = client.admin();
    let create = |name: String| admin.create_topic(NewTopic::new(name).partitions(args.partitions));
    let created = match create(name.clone()).await {
        // Retry with the prefix `quipu.`, which exempts a name from the cluster's naming rule.
        Err(error) if error.code() == Some(ErrorCode::TopicNameNotAllowed) => {
            create(format!("quipu.{name}")).await
        }
        created => created,
    };
    let created = created.context("create a topic for the run; --topic selects an existing one")?;
    Ok(created.name)
}

/// Runs the load, and counts the resources that the nodes used during the measurement.
async fn measure(
    global: &Global,
    load: &Load,
    topic: &str,
    addresses: &[String],
) -> anyhow::Result<(Outcome, Option<Counters>)> {
    let mut clients = Vec::new();
    for _ in 0..load.producers {
        clients.push(connect::client(global).await?);
    }

    let reading = match &load.header {
        Some(header) => {
            Some(reading::Reading::open(&connect::client(global).await?, topic, header).await?)
        }
        None => None,
    };

    let window = Window::new(Instant::now(), load.warmup, load.duration);
    let acked = Arc::new(AtomicU64::new(0));
    let running = Box::pin(load::run(load, window, clients, reading, topic, addresses, &acked));
    progress::during(window, &acked, running).await
}

/// All figures, for scripts.
fn document(
    args: &BenchArgs,
    partitions: usize,
    load: &Load,
    outcome: &Outcome,
    counters: Option<Counters>,
) -> serde_json::Value {
    let seconds = outcome.window.duration().as_secs_f64();
    let records_per_second = outcome.acked as f64 / seconds;
    let payload_bytes = outcome.acked as f64 * load.record_bytes as f64;
    let quantile_ms = |q: f64| outcome.latency_us.value_at_quantile(q) as f64 / 1000.0;

    let mut document = serde_json::json!({
        "partitions": partitions,
        "acks": args.acks,
        "record_bytes": load.record_bytes,
        "is_compressed": load.is_compressed,
        "batch_bytes": load.batch_bytes,
        "linger_ms": load.linger.map(|linger| linger.as_millis()),
        "producers": load.producers,
        "offered_per_second": load.rate,
        "seconds": seconds,
        "due": outcome.due(),
        "unsent": outcome.unsent(),
        "acked": outcome.acked,
        "failed": outcome.failed,
        "records_per_second": records_per_second,
        "mb_per_second": payload_bytes / seconds / 1e6,
        "latency_ms": {
            "counts_from": if load.rate == 0 { "enqueue (closed by the buffer)" } else { "intended send time" },
            "p50": quantile_ms(0.50), "p90": quantile_ms(0.90), "p99": quantile_ms(0.99),
            "p999": quantile_ms(0.999), "max": outcome.latency_us.max() as f64 / 1000.0,
        },
        "generator_lag_p99_ms": outcome.lag_us.value_at_quantile(0.99) as f64 / 1000.0,
    });

    if load.rate != 0 {
        document["has_kept_up"] = outcome.has_kept_up().into();
    }
    if let Some(latency_us) = &outcome.end_to_end_us {
        let quantile_ms = |q: f64| latency_us.value_at_quantile(q) as f64 / 1000.0;
        document["end_to_end_ms"] = serde_json::json!({
            "read": latency_us.len() - outcome.unsent(),
            "p50": quantile_ms(0.50), "p90": quantile_ms(0.90), "p99": quantile_ms(0.99),
            "p999": quantile_ms(0.999), "max": latency_us.max() as f64 / 1000.0,
        });
    }
    if let Some(counters) = counters {
        document["nodes"] = counters.document(payload_bytes, seconds);
    }
    document
}

/// A line `name=value` for each figure.
fn flatten(prefix: &str, value: &serde_json::Value) -> Vec<String> {
    let line = |text: &str| vec![format!("{}={text}", prefix.trim_end())];
    match value {
        serde_json::Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, value)| flatten(&format!("{prefix}{name} "), value))
            .collect(),
        serde_json::Value::Number(number) if number.is_f64() => {
            line(&format!("{:.3}", number.as_f64().unwrap_or_default()))
        }
        serde_json::Value::String(text) => line(text),
        serde_json::Value::Null
        | serde_json::Value::Bool(_)
        | serde_json::Value::Number(_)
        | serde_json::Value::Array(_) => line(&value.to_string()),
    }
}

//! Traces propagate through the log: a handler passes on the trace context of its event, and nodes
//! report spans for their work.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{End, Message, NewRecord, NewTopic, Record, Start, TRACEPARENT, TraceContext};
use quipu_testkit::{Cluster, ClusterOptions, until};

mod collector;

use collector::Collector;

const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const WAIT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_handler_publishes_carries_the_trace_of_its_event() -> Result<()> {
    let cluster =
        Cluster::start_with(ClusterOptions { nodes: 1, ..ClusterOptions::default() }).await?;
    let client = cluster.client().await?;
    for topic in ["fees", "letters"] {
        client.admin().create_topic(NewTopic::new(topic)).await?;
    }
    let context = TraceContext::default()
        .with_span(PARENT.parse()?)
        .with_state("vendor=1")
        .with_correlation_id("C-991");
    context.clone().scope(client.publish(NewRecord::new("fees", "in the scope"))).await?;
    // A malformed trace context is ignored and causes no error.
    let malformed = NewRecord::new("fees", "malformed").header(TRACEPARENT, "00-nonsense");
    client.publish(malformed).await?;

    let mut consumer = client.subscribe(["fees"]).group("letters").join().await?;
    let (seen, mut all_seen) = tokio::sync::mpsc::channel(2);
    let handler = |message: Message| {
        let (client, seen) = (client.clone(), seen.clone());
        async move {
            let letter = NewRecord::new("letters", message.value.clone().unwrap_or_default());
            client.publish(letter).await?;
            seen.send(()).await.map_err(|_| quipu_client::Error::Closed)
        }
    };
    let both = async {
        all_seen.recv().await;
        all_seen.recv().await;
    };
    consumer.run_until(handler, both).await?;
    consumer.shutdown(WAIT).await?;

    let mut letters =
        client.replay("letters").from(Start::Earliest).until(End::Latest).open().await?;
    let first: Record = letters.next().await.context("the first event is missing")??;
    ensure!(first.trace_context() == context, "{first:?}");
    let header =
        first.header(TRACEPARENT).flatten().context("the event has no traceparent header")?;
    ensure!(header == PARENT, "{header:?}");
    let second = letters.next().await.context("the second event is missing")??;
    ensure!(second.trace_context().is_empty() && second.headers.is_empty(), "{second:?}");
    Ok(())
}

/// One node that sends spans, and a topic.
async fn traced(collector: &str, more: &[&str]) -> Result<(Cluster, quipu_client::Client)> {
    let mut options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
    options.settings.push(format!("tracing.endpoint={collector}"));
    options.settings.extend(more.iter().map(|&setting| setting.to_owned()));
    let cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("fees").partitions(1)).await?;
    Ok((cluster, client))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_sends_its_span_of_a_recorded_trace_and_no_other() -> Result<()> {
    let collector = Collector::start().await?;
    let (_cluster, client) = traced(&collector.url(), &[]).await?;
    let unrecorded = PARENT.replace("-01", "-00");
    for (value, span) in [
        ("no trace", None),
        ("not recorded", Some(unrecorded.as_str())),
        ("recorded", Some(PARENT)),
    ] {
        let mut context = TraceContext::default();
        if let Some(span) = span {
            context = context.with_span(span.parse()?);
        }
        client.publish(NewRecord::new("fees", value).trace_context(&context)).await?;
    }
    let malformed = NewRecord::new("fees", "malformed").header(TRACEPARENT, "00-nonsense");
    client.publish(malformed).await?;

    let span = until("a span", WAIT, async || collector.spans().pop().context("none")).await?;
    ensure!(span.trace_id == PARENT[3..35] && span.parent == PARENT[36..52], "{span:?}");
    ensure!(span.name == "send fees" && span.took > Duration::ZERO, "{span:?}");
    let attributes = [
        ("messaging.system", "quipu"),
        ("messaging.operation.name", "send"),
        ("messaging.operation.type", "send"),
        ("messaging.destination.name", "fees"),
        ("messaging.destination.partition.id", "0"),
        ("messaging.batch.message_count", "1"),
    ];
    let attributes = attributes.map(|(key, value)| (key.to_owned(), value.to_owned()));
    ensure!(span.attributes == attributes, "{span:?}");
    ensure!(collector.spans().len() == 1, "{:?}", collector.spans());
    ensure!(collector.service() == Some("quipu".to_owned()), "{:?}", collector.service());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_no_trace_are_recorded_where_the_operator_wants_it() -> Result<()> {
    let collector = Collector::start().await?;
    let (_cluster, client) = traced(&collector.url(), &["tracing.one-in=1"]).await?;
    let missing = client.admin().delete_topic("letters").await;
    ensure!(missing.is_err(), "there is no such topic");
    let failed = until("the span of a request that failed", WAIT, async || {
        let mut spans = collector.spans().into_iter();
        spans.find(|span| span.name == "delete_topic").context("none")
    })
    .await?;
    ensure!(failed.parent.is_empty(), "{failed:?}");
    let error = failed.attributes.iter().find(|(key, _)| key == "error.type");
    ensure!(error.is_some_and(|(_, error)| error == "UNKNOWN_TOPIC"), "{failed:?}");

    client.publish(NewRecord::new("fees", "1")).await?;
    let mut consumer = client.subscribe(["fees"]).group("sms").join().await?;
    consumer.next().await.context("the event is missing")??.ack().await?;
    consumer.shutdown(WAIT).await?;
    for (name, kind) in [("send fees", "send"), ("poll fees", "receive"), ("commit", "settle")] {
        until("the span of each operation", WAIT, async || {
            let spans = collector.spans();
            let kind = ("messaging.operation.type".to_owned(), kind.to_owned());
            let is_there =
                |span: &collector::Span| span.name == name && span.attributes.contains(&kind);
            ensure!(spans.iter().any(is_there), "no {name} in {spans:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 15 s"]
async fn a_collector_that_is_away_holds_nothing_up() -> Result<()> {
    let begun = std::time::Instant::now();
    let unused = quipu_runtime::free_ports(1)?[0];
    let (mut cluster, client) = traced(&format!("http://{unused}"), &["tracing.one-in=1"]).await?;
    // Produce more spans than the export queue can hold.
    let admin = client.admin();
    for _ in 0..60 {
        let asked = (0..50).map(|_| admin.describe_topic("fees"));
        futures::future::try_join_all(asked).await?;
    }
    client.publish(NewRecord::new("fees", "served")).await?;
    let node = &cluster.nodes()[0];
    let lines = |log: &str| log.lines().filter(|line| line.contains("opentelemetry")).count();
    until("the export failure to be logged", WAIT, async || {
        ensure!(lines(&node.log()) > 0, "not yet");
        Ok(())
    })
    .await?;
    let log = node.log();
    // Each batch of spans that is abandoned causes two log lines. A batch is abandoned after three
    // pauses that total 0.7 s.
    let batches = usize::try_from(begun.elapsed().as_millis() / 700)? + 1;
    ensure!(lines(&log) <= 2 * batches, "the node must not log a line for every span:\n{log}");
    ensure!(!cluster.node(1).has_died(), "{}", cluster.tails());
    Ok(())
}

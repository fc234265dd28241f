//! Work that takes longer than the processing timeout. These tests need a paused clock.

use std::time::Duration;

use anyhow::{Context, Result};
use quipu_client::{Client, ConsumerBuilder, NewRecord, NewTopic};
use quipu_worker::{Attempt, Worker, retry_errors};
use tokio::sync::mpsc;

use crate::MemoryBroker;

/// A subscription to one event, with a processing timeout of 2 s.
async fn subscription(client: &Client) -> Result<ConsumerBuilder> {
    client.admin().create_topic(NewTopic::new("reports").partitions(1)).await?;
    client.publish(NewRecord::new("reports", "yearly")).await?;
    Ok(client.subscribe(["reports"]).group("printer").processing_timeout(Duration::from_secs(2)))
}

async fn work_for_ten_seconds(report: impl Fn()) {
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        report();
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_whose_progress_is_reported_does_not_time_out() -> Result<()> {
    let broker = MemoryBroker::new();
    let mut consumer = subscription(&broker.client("printer")).await?.join().await?;
    let message = consumer.next().await.context("the stream ended")??;
    work_for_ten_seconds(|| message.report_progress()).await;
    Ok(message.ack().await?)
}

#[tokio::test(start_paused = true)]
async fn a_worker_runs_a_handler_that_returns_anyhow_and_reports_its_progress() -> Result<()> {
    let broker = MemoryBroker::new();
    let worker = Worker::new(subscription(&broker.client("printer")).await?);
    let (finished, mut numbers) = mpsc::channel(1);
    let handler = retry_errors(move |attempt: Attempt| {
        let finished = finished.clone();
        async move {
            anyhow::ensure!(attempt.number() > 1, "the printer is warming up");
            work_for_ten_seconds(|| attempt.report_progress()).await;
            anyhow::Ok(finished.send(attempt.number()).await?)
        }
    });
    tokio::select! {
        ended = Box::pin(worker.run(handler)) => anyhow::bail!("the worker ended: {ended:?}"),
        number = tokio::time::timeout(Duration::from_secs(60), numbers.recv()) => {
            assert_eq!(number?, Some(2));
        }
    }
    Ok(())
}

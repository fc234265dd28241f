//! Invalid client input. Whatever a client sends, the response is the one correct error, the
//! request has no partial effect, and the nodes keep running normally.
//!
//! All cases run against one cluster, one family of related cases after another. Each case
//! specifies a request and the exact error code that must be returned, with effect `none`. All
//! failures of a run are reported together.

mod acks;
pub(crate) mod batch;
mod batches;
pub(crate) mod bench;
mod bodies;
pub(crate) mod call;
pub(crate) mod catalogue;
mod config;
mod connections;
mod fetch;
mod flood;
mod h2;
mod idempotence;
mod ids;
mod names;
mod offsets;
mod partitions;
mod protobuf;
mod raw;
mod records;
pub(crate) mod refusal;
mod routing;
mod sizes;
mod topics;
mod victim;
mod wire;

use anyhow::{Result, ensure};
use quipu_client::{NewRecord, NewTopic};
use quipu_testkit::read_all;

use crate::api::bad_input::bench::Bench;
use crate::api::bad_input::catalogue::Catalogue;

const CASES_MIN: usize = 400;

/// Runs the families in sequence. A family that aborts does not prevent the others from running.
macro_rules! families {
    ($bench:ident, $catalogue:ident: $($family:ident)+) => {
        $(
            let outcome = $family::run(&$bench, &mut $catalogue).await;
            $catalogue.note("the family ended early", outcome);
            $catalogue.note("the nodes", $bench.is_unharmed().await);
        )+
    };
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_bad_input_is_rejected_with_its_code_and_does_no_harm() -> Result<()> {
    let mut bench = Bench::start().await?;
    let mut catalogue = Catalogue::default();
    families! {
        bench, catalogue:
        batches records sizes names topics partitions routing acks idempotence fetch offsets
        protobuf bodies connections flood
    }
    bench.cluster.wait_healthy().await?;
    catalogue.family("afterwards");
    catalogue.note("the nodes", bench.is_unharmed().await);
    catalogue.note("publish and read", publish_and_read(&bench).await);
    catalogue.verdict(CASES_MIN)
}

/// Checks that a well-behaved client still works after all cases.
async fn publish_and_read(bench: &Bench) -> Result<()> {
    const TOPIC: &str = "good.afterwards";
    let client = bench.cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(3)).await?;
    let producer = client.producer().build()?;
    for number in 0..30_u32 {
        producer.publish(NewRecord::new(TOPIC, number.to_string()).partition(number % 3)).await?;
    }
    let records = read_all(&client, TOPIC).await?;
    ensure!(records.len() == 30, "{} records", records.len());
    for record in &records {
        ensure!(record.offset < 10, "{record:?}");
    }
    // The records written before, between and after the invalid batches must all be readable.
    let survivors = read_all(&client, "bad.batches").await?;
    ensure!(survivors.len() == 12, "{} records of accepted batches", survivors.len());
    Ok(())
}

//! Tests: levels of acknowledgement.

use anyhow::{Result, ensure};
use quipu_proto::v1;
use quipu_testkit::until;
use quipu_types::ErrorCode::InvalidAcks;

use crate::api::bad_input::batch::Batch;
use crate::api::bad_input::bench::Bench;
use crate::api::bad_input::call;
use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::api::bad_input::victim::Victim;

const WAIT: std::time::Duration = std::time::Duration::from_secs(20);

pub(crate) async fn run(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    catalogue.family("acks");
    let mut victim = Victim::create(bench, "bad.acks", &[]).await?;
    for acks in [-2, -1, 4, 5, 127, 255, i32::MIN, i32::MAX] {
        let reply = at_level(&victim, acks).await?;
        catalogue.case(format!("acks {acks}"), InvalidAcks, &reply);
    }
    catalogue.note("the log end", victim.is_end_unchanged().await);
    for level in [v1::Acks::Unspecified, v1::Acks::Quorum] {
        victim.acks = level;
        victim.case(catalogue, level.as_str_name(), Want::Accepted, Batch::of(1).done()).await?;
    }
    for level in [v1::Acks::Leader, v1::Acks::None] {
        victim.acks = level;
        let reply = victim.send(Batch::of(1).done()).await?;
        catalogue.case(level.as_str_name(), Want::Accepted, &reply);
        let offset = reply.ok().and_then(|result| result.base_offset);
        catalogue.note("an offset in an early acknowledgement", judge(level, offset, victim.end));
        victim.end += 1;
        arrives(&victim).await?;
    }
    weak(bench, catalogue).await
}

/// Any offset in a response must be final. A majority may have the record before the leader has
/// flushed it, in which case even a producer with `acks=leader` receives the offset.
fn judge(level: v1::Acks, offset: Option<u64>, end: u64) -> Result<()> {
    match offset {
        None => Ok(()),
        Some(offset) => {
            ensure!(level == v1::Acks::Leader, "offset {offset} without an acknowledgement");
            ensure!(offset == end, "offset {offset}, not {end}");
            Ok(())
        }
    }
}

async fn at_level(
    victim: &Victim<'_>,
    acks: i32,
) -> Result<crate::api::bad_input::refusal::Reply<v1::ProduceResult>> {
    let topic_id = victim.topic.id.clone();
    let batch = v1::ProduceBatch { topic_id, partition: 0, records: Batch::of(1).done().into() };
    let send = async |node| call::append(&node, acks, batch.clone()).await;
    victim.bench.at_leader(&victim.topic, 0, send).await
}

/// On a healthy cluster, a record that was acknowledged before it was committed is committed soon.
async fn arrives(victim: &Victim<'_>) -> Result<()> {
    until("the record to arrive", WAIT, || async {
        let end = victim.bench.end(&victim.topic, 0).await?;
        ensure!(end == victim.end, "end {end}, not {}", victim.end);
        Ok(())
    })
    .await
}

/// A topic may require a stronger acknowledgement level than the producer requests.
async fn weak(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    let levels = [v1::Acks::None, v1::Acks::Leader, v1::Acks::Quorum, v1::Acks::Unspecified];
    for (minimum, weakest) in [("quorum", 2), ("leader", 1), ("none", 0)] {
        let name = format!("bad.acks.{minimum}");
        let mut victim = Victim::create(bench, &name, &[("min-acks", minimum)]).await?;
        for (strength, level) in levels.into_iter().enumerate() {
            let name = format!("{} with a minimum of {minimum}", level.as_str_name());
            victim.acks = level;
            let reply = victim.send(Batch::of(1).done()).await?;
            if strength < weakest {
                catalogue.case(name, InvalidAcks, &reply);
            } else {
                catalogue.case(name, Want::Accepted, &reply);
                victim.end += 1;
            }
        }
        arrives(&victim).await?;
    }
    Ok(())
}

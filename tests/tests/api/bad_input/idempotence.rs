//! Tests: sequences of idempotent producers (KIP-98).

use anyhow::{Result, ensure};
use quipu_proto::v1;
use quipu_types::ErrorCode::{
    DuplicateSequence, OutOfOrderSequence, ProducerFenced, UnknownProducer,
};

use crate::api::bad_input::batch::Batch;
use crate::api::bad_input::bench::Bench;
use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::api::bad_input::refusal::Reply;
use crate::api::bad_input::victim::Victim;

pub(crate) async fn run(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    catalogue.family("idempotence");
    window(bench, catalogue).await?;
    epochs(bench, catalogue).await?;
    unknown_producers(bench, catalogue).await
}

/// Sequence numbers must be consecutive, and the offsets of the last 32 batches are remembered.
async fn window(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    let mut victim = Victim::create(bench, "bad.sequences", &[]).await?;
    let producer = bench.producer().await?;
    let three = |sequence: i32| Batch::of(3).producer(producer, sequence).done();
    let one = |sequence: i32| Batch::of(1).producer(producer, sequence).done();
    victim.case(catalogue, "the first batch", Want::Accepted, three(0)).await?;
    for (name, sequence) in [("a gap of one", 4), ("a gap", 100), ("a wide gap", 1 << 29)] {
        let reply = victim.send(one(sequence)).await?;
        let fields = [("expected", 3), ("found", u64::try_from(sequence)?)];
        catalogue.case_with(name, OutOfOrderSequence, &fields, &reply);
    }
    let partly = three(1);
    victim.case(catalogue, "partly known, partly new", OutOfOrderSequence, partly).await?;
    for sequence in 3..36 {
        let name = format!("sequence {sequence}");
        victim.case(catalogue, name, Want::Accepted, one(sequence)).await?;
    }
    for sequence in (4..36).rev() {
        let reply = victim.send(one(sequence)).await?;
        let name = format!("sequence {sequence} again");
        catalogue.judge(name, is_original(&reply, u64::try_from(sequence)?));
    }
    victim
        .case(
            catalogue,
            "a sequence just before the deduplication window",
            DuplicateSequence,
            one(3),
        )
        .await?;
    victim.case(catalogue, "the first batch again", DuplicateSequence, three(0)).await?;
    victim
        .case(catalogue, "the next sequence after the duplicates", Want::Accepted, one(36))
        .await?;
    catalogue.note("the log end", victim.is_end_unchanged().await);
    Ok(())
}

/// Checks that the response to a duplicate has the offset of the original batch.
fn is_original(reply: &Reply<v1::ProduceResult>, offset: u64) -> Result<()> {
    let result = reply.as_ref().map_err(|refusal| anyhow::anyhow!("{refusal}"))?;
    let found = (result.base_offset, result.is_duplicate);
    ensure!(found == (Some(offset), true), "offset and duplicate are {found:?}, not {offset}");
    Ok(())
}

/// A newer epoch fences the older ones.
async fn epochs(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    let mut victim = Victim::create(bench, "bad.epochs", &[]).await?;
    let (id, epoch) = bench.producer().await?;
    let one = |epoch: i16, sequence: i32| Batch::of(1).producer((id, epoch), sequence).done();
    victim.case(catalogue, "epoch 0", Want::Accepted, one(epoch, 0)).await?;
    let late = one(epoch + 2, 1);
    victim.case(catalogue, "a new epoch from sequence 1", OutOfOrderSequence, late).await?;
    victim.case(catalogue, "a new epoch", Want::Accepted, one(epoch + 2, 0)).await?;
    for (name, old, sequence) in [
        ("the next sequence in the old epoch", epoch, 1),
        ("a repeated sequence in the old epoch", epoch, 0),
        ("an epoch between the old and the new", epoch + 1, 0),
    ] {
        let reply = victim.send(one(old, sequence)).await?;
        let current = u64::try_from(epoch + 2)?;
        catalogue.case_with(name, ProducerFenced, &[("current", current)], &reply);
    }
    victim
        .case(catalogue, "the next sequence in the new epoch", Want::Accepted, one(epoch + 2, 1))
        .await?;
    victim.case(catalogue, "the highest epoch", Want::Accepted, one(i16::MAX, 0)).await?;
    victim.case(catalogue, "epoch 0 after the highest epoch", ProducerFenced, one(0, 0)).await?;
    catalogue.note("the log end", victim.is_end_unchanged().await);
    Ok(())
}

/// Producer ids that this partition has never seen.
async fn unknown_producers(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    let mut victim = Victim::create(bench, "bad.producers", &[]).await?;
    let here = bench.producer().await?;
    let elsewhere = bench.producer().await?;
    let other = Victim::create(bench, "bad.producers.other", &[]).await?;
    let first = other.send(Batch::of(3).producer(elsewhere, 0).done()).await?;
    first.map_err(|refusal| anyhow::anyhow!("the other partition: {refusal}"))?;
    for (name, producer, sequence) in [
        ("sequence 1 of a fresh id", here, 1),
        ("the last sequence of a fresh id", here, i32::MAX),
        ("an id that another partition knows", elsewhere, 3),
        ("an id never issued", (i64::MAX, 0), 1),
        ("a fresh id in a later epoch", (here.0, 5), 7),
    ] {
        let bytes = Batch::of(1).producer(producer, sequence).done();
        victim.case(catalogue, name, UnknownProducer, bytes).await?;
    }
    let bytes = Batch::of(1).producer(here, 0).done();
    victim.case(catalogue, "the fresh id from 0", Want::Accepted, bytes).await?;
    catalogue.note("the log end", victim.is_end_unchanged().await);
    Ok(())
}

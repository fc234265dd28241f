//! Inspects every batch before it is stored. A batch that cannot be decoded would permanently block
//! every reader and every group at its offset.
//!
//! Small batches are inspected inline, because a handover to another thread costs more than their
//! inspection. Large batches, and requests that expand to many times their size, run on the
//! blocking pool with limited concurrency, so that one client does not delay other clients.
//! Compression at the leader is part of the inspection, and counts against the same budgets.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quipu_compression::{DecompressError, with_decompressed};
use quipu_node::Known;
use quipu_runtime::{Deadline, run_blocking};
use quipu_shard::AppendError;
use quipu_types::TimestampMs;
use quipu_types::limits::BATCH_PLAIN_BYTES_MAX;
use quipu_types::record::{
    BatchHeader, Codec, Inspection, RecordError, RecordsIter, TimestampType, ValidatedBatch,
};
use quipu_types::stream::is_valid_copy;

use super::compress::{self, Attempt};
use super::delays::DelayCheck;
use super::{ProduceEntry, ProduceError, erased};
use crate::Broker;

/// Maximum decompressed bytes of a batch that is inspected inline, on the request's own task. That
/// takes a fraction of a millisecond.
const INLINE_BYTES: usize = 128 << 10;
/// The cost of inline inspections, in bytes processed, after which the task yields. Each yield lets
/// the shards propose what is already queued, so frequent yields cause more and smaller bundles.
const YIELD_BYTES: usize = 1 << 20;
/// A factor in a request's budget for inline inspections. The budget is `INLINE_BYTES` plus this
/// multiple of the bytes that the request's batches have as sent.
const INLINE_EXPANSION: usize = 4;
/// The minimum cost in bytes that a batch counts toward [`YIELD_BYTES`]. It stands for setting up
/// the batch's decoder.
const BATCH_COST: usize = 1 << 10;
/// The cost of each byte of a batch that the leader checks, compresses and decompresses again. It is
/// below `INLINE_EXPANSION`, so compression alone sends no batch to the blocking pool.
const COMPRESSION_COST: usize = 3;
/// Decompressed bytes after which a request lets other requests use the blocking pool.
const POOL_JOB_BYTES: usize = 16 << 20;

/// The result of inspecting a batch.
pub(super) type Inspected = Result<Findings, ProduceError>;

/// What the inspection found in a batch whose records are valid.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The index of the first record without a key.
    pub(super) first_without_key: Option<i32>,
    /// The batch to store instead, if its `max_timestamp` was raised.
    pub(super) corrected: Option<ValidatedBatch>,
    /// Whether the topic is an event store, and every record is a dead letter that is being
    /// redriven, without the headers that only the events of streams have.
    pub(super) is_redrive: bool,
    /// Whether a record may have a due time or a ticket.
    may_have_delays: bool,
    /// Whether a record may be the dead letter of an erased record.
    may_have_erased: bool,
    /// The batch to store instead, if it has such dead letters.
    pub(super) without_erased: Option<ValidatedBatch>,
    /// The result of compressing the batch, after any correction.
    compression: Option<Attempt>,
}

impl Findings {
    /// The batch to store instead of the batch that was sent, if any.
    pub(super) fn take_replacement(&mut self) -> Option<ValidatedBatch> {
        if let Some(Attempt::Smaller(batch)) = self.compression.take() {
            return Some(batch);
        }
        self.corrected.take()
    }
}

/// A batch that is still to be inspected, and the type of timestamp with which it will be stored.
#[derive(Clone)]
struct UninspectedBatch {
    batch: ValidatedBatch,
    timestamps: TimestampType,
    corrects_max_timestamp: bool,
    is_for_store: bool,
    /// The codec with which to compress the batch.
    compression: Option<Codec>,
    /// `None` if the batch cannot be routed.
    delays: Option<DelayCheck>,
}

impl Broker {
    /// Inspects the batches of a request, in order.
    ///
    /// # Errors
    /// `Overloaded`: the deadline passed first.
    pub(super) async fn inspect(
        &self,
        entries: &[ProduceEntry],
        known: &Known,
        deadline: Deadline,
    ) -> Result<Vec<Inspected>, ProduceError> {
        let mut results = Vec::with_capacity(entries.len());
        let now = self.node.cluster_time();
        let mut uninspected: Vec<UninspectedBatch> =
            entries.iter().map(|entry| self.prepare_inspection(entry, known, now)).collect();
        inspect_inline(&uninspected, &mut results).await;
        uninspected.drain(..results.len());

        while !uninspected.is_empty() {
            let _permit = deadline
                .timeout(&self.node.clock, self.inner.inspection_permits.acquire())
                .await
                .map_err(|_| ProduceError::Append(AppendError::Overloaded))?;
            let job = run_blocking(move || {
                let results = inspect_on_pool(&uninspected);
                uninspected.drain(..results.len());
                (results, uninspected)
            });
            let (job_results, rest) =
                job.await.map_err(|_| ProduceError::Append(AppendError::Stopping))?;
            results.extend(job_results);
            uninspected = rest;
        }

        for (entry, inspected) in entries.iter().zip(&results) {
            if let Ok(Findings { compression: Some(attempt), .. }) = inspected {
                self.inner.compression.record(entry.topic, attempt, &self.node.clock);
            }
        }
        Ok(results)
    }

    /// Adds to a batch what its topic's settings require of the inspection.
    fn prepare_inspection(
        &self,
        entry: &ProduceEntry,
        known: &Known,
        now: TimestampMs,
    ) -> UninspectedBatch {
        let mut uninspected = UninspectedBatch {
            batch: entry.batch.clone(),
            timestamps: TimestampType::Create,
            corrects_max_timestamp: entry.corrects_max_timestamp,
            is_for_store: false,
            delays: None,
            compression: None,
        };
        // A batch that cannot be routed is rejected after the inspection.
        if let Ok(route) = known.route(entry.topic, entry.partition) {
            let config = &route.topic.config;
            uninspected.timestamps = config.timestamp_type;
            uninspected.is_for_store = config.is_store;
            uninspected.compression =
                self.inner.compression.choose(entry.topic, config, &entry.batch);
            let image = Arc::clone(&known.image);
            uninspected.delays = Some(DelayCheck {
                node: Arc::clone(&self.node),
                partition: route.partition,
                image,
                topic: route.topic,
                now,
            });
        }
        uninspected
    }
}

/// Inspects batches inline from the start of the list, as many as fit into the inline budget.
async fn inspect_inline(batches: &[UninspectedBatch], results: &mut Vec<Inspected>) {
    let sent_bytes: usize = batches.iter().map(|it| it.batch.bytes().len()).sum();
    let mut budget_bytes = INLINE_BYTES + sent_bytes * INLINE_EXPANSION;
    let mut cost_since_yield = 0;
    for uninspected in batches {
        if cost_since_yield >= YIELD_BYTES {
            tokio::task::yield_now().await;
            cost_since_yield = 0;
        }

        let (inspected, cost) = inspect(uninspected, budget_bytes.min(INLINE_BYTES));
        // The batch exceeds only the inline budget. It may still be valid, so leave it to the
        // blocking pool.
        if matches!(inspected, Err(ProduceError::Decompress(DecompressError::TooLarge { .. }))) {
            return;
        }

        results.push(inspected);
        budget_bytes = budget_bytes.saturating_sub(cost);
        cost_since_yield += cost.max(BATCH_COST);
    }
}

/// Inspects batches from the start of the list, in one job on the blocking pool. Stops once
/// `POOL_JOB_BYTES` are spent, but always inspects at least one batch.
fn inspect_on_pool(batches: &[UninspectedBatch]) -> Vec<Inspected> {
    let mut results = Vec::new();
    let mut total_cost = 0;
    for uninspected in batches {
        if total_cost >= POOL_JOB_BYTES {
            break;
        }
        let (inspected, cost) = inspect(uninspected, BATCH_PLAIN_BYTES_MAX);
        results.push(inspected);
        total_cost += cost;
    }
    results
}

/// Decompresses a batch to at most `limit` bytes, checks each record once, and compresses the batch
/// if it was chosen for that. Also returns the cost of the work, in bytes.
fn inspect(uninspected: &UninspectedBatch, limit: usize) -> (Inspected, usize) {
    // Lets a test store a batch that readers cannot decode.
    if quipu_failpoint::is_emulated("emulate.batches.unseen") {
        return (Ok(Findings::default()), 0);
    }

    let check = |section: &[u8]| {
        let mut inspected = check_records(uninspected, section).map_err(ProduceError::Record);
        if inspected.as_ref().is_ok_and(|findings| findings.may_have_delays)
            && let Err(error) = check_delays(uninspected, section)
        {
            inspected = Err(error);
        }

        if let (Ok(findings), Some(target)) = (&mut inspected, &uninspected.delays) {
            findings.may_have_erased = erased::may_be_in(&target.image, section);
        }

        let mut cost = section.len();
        if let (Ok(findings), Some(codec)) = (&mut inspected, uninspected.compression) {
            let batch = findings.corrected.as_ref().unwrap_or(&uninspected.batch);
            findings.compression =
                Some(compress::attempt(batch, codec, quipu_compression::compress));
            cost *= COMPRESSION_COST;
        }
        (inspected, cost + BATCH_COST)
    };

    match with_decompressed(uninspected.batch.codec(), &uninspected.batch.section(), limit, check) {
        Ok((Ok(findings), cost)) if findings.may_have_erased => {
            (remove_erased(uninspected, findings), cost * COMPRESSION_COST)
        }
        Ok(checked) => checked,
        // Charge the full limit, because decompression may have come close to it before it failed.
        Err(error) => (Err(ProduceError::Decompress(error)), limit),
    }
}

fn remove_erased(uninspected: &UninspectedBatch, mut findings: Findings) -> Inspected {
    if let Some(target) = &uninspected.delays {
        let batch = findings.corrected.as_ref().unwrap_or(&uninspected.batch);
        findings.without_erased = erased::remove(&target.image, target.topic.id, batch)?;
    }
    Ok(findings)
}

/// Checks the records of a batch, given its decompressed `section`.
fn check_records(uninspected: &UninspectedBatch, section: &[u8]) -> Result<Findings, RecordError> {
    match uninspected.batch.inspect(section, uninspected.timestamps) {
        Ok(Inspection { first_without_key, has_delays: may_have_delays }) => {
            let is_redrive = uninspected.is_for_store && is_redrive(&uninspected.batch, section);
            Ok(Findings { first_without_key, is_redrive, may_have_delays, ..Findings::default() })
        }
        Err(RecordError::Timestamp { .. }) if uninspected.corrects_max_timestamp => {
            correct_max_timestamp(&uninspected.batch, section)
        }
        Err(error) => Err(error),
    }
}

fn check_delays(uninspected: &UninspectedBatch, section: &[u8]) -> Result<(), ProduceError> {
    let Some(check) = &uninspected.delays else { return Ok(()) };
    let batch = &uninspected.batch;
    // With this type, the iterator ignores the timestamps, which may be replaced or corrected.
    let attributes = batch.header().attributes
        | BatchHeader::attributes(batch.codec(), TimestampType::LogAppend);
    let header = BatchHeader { attributes, ..*batch.header() };
    check.run(RecordsIter::new(header, Bytes::copy_from_slice(section)))
}

fn is_redrive(batch: &ValidatedBatch, section: &[u8]) -> bool {
    // `records` avoids the copy, but works only for an uncompressed batch.
    let mut records =
        batch.records().unwrap_or_else(|_| batch.records_of(Bytes::copy_from_slice(section)));
    records.all(|result| result.is_ok_and(|(_, record)| is_valid_copy(&record)))
}

/// Checks the records without an upper bound on their timestamps, and copies the batch with the
/// largest of them in its header.
fn correct_max_timestamp(batch: &ValidatedBatch, section: &[u8]) -> Result<Findings, RecordError> {
    let mut header = *batch.header();
    let unbounded = BatchHeader { max_timestamp: TimestampMs::new(i64::MAX), ..header };
    let mut first_without_key = None;
    for (record, index) in RecordsIter::new(unbounded, Bytes::copy_from_slice(section)).zip(0..) {
        let (_, record) = record?;
        header.max_timestamp = header.max_timestamp.max(record.timestamp);
        if record.key.is_none() {
            first_without_key.get_or_insert(index);
        }
    }

    let mut bytes = BytesMut::from(&batch.bytes()[..]);
    header.seal(&mut bytes);
    let corrected =
        ValidatedBatch::parse(bytes.freeze()).expect("a higher max_timestamp keeps a header valid");
    Ok(Findings {
        first_without_key,
        corrected: Some(corrected),
        may_have_delays: true,
        ..Findings::default()
    })
}

/// Inspects a batch in the same way as a request with a single batch.
#[cfg(test)]
pub(super) fn alone(batch: &ValidatedBatch, timestamps: TimestampType) -> Inspected {
    let uninspected = [UninspectedBatch {
        batch: batch.clone(),
        timestamps,
        corrects_max_timestamp: false,
        is_for_store: false,
        delays: None,
        compression: None,
    }];
    let mut found = Vec::new();
    futures::FutureExt::now_or_never(inspect_inline(&uninspected, &mut found));
    found.pop().unwrap_or_else(|| inspect_on_pool(&uninspected).remove(0))
}

#[cfg(test)]
mod tests;

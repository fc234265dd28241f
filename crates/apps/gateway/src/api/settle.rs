//! Applies verdicts to the records of a queue. A dead letter is written only after the leader has
//! confirmed the caller's lock, and only from the stored record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use futures::{StreamExt, stream};
use quipu_client::queue::{Locked, Receipt, Settlement};
use quipu_client::{Client, Copies, Effect, ErrorCode, framework};
use quipu_insight::extent::Extent;
use quipu_types::queue::{QueueSettings, SettleOutcome, Verdict};
use quipu_worker::Failure;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{Call, document, duration};
use crate::limits::{DEAD_LETTERS_MAX, RECORDS_MAX, SMALL_BODY_BYTES_MAX};
use crate::problem::{Problem, Result};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Item {
    receipt: String,
    verdict: Verdict,
    pause: Option<String>,
    error: Option<String>,
    error_type: Option<String>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

/// A valid [`Item`].
struct CheckedItem {
    settlement: Settlement,
    deliveries: u32,
    failure: Failure,
}

/// Encodes the receipt that the caller settles a record with. It includes the number of deliveries,
/// which a dead letter of the record must state.
pub(super) fn encode_receipt(locked: &Locked) -> String {
    format!("{}~{}", locked.receipt, locked.deliveries)
}

fn parse_receipt(queue: &str, text: &str) -> Option<(Receipt, u32)> {
    let (receipt, deliveries) = text.rsplit_once('~')?;
    Some((Receipt::parse(queue, receipt).ok()?, deliveries.parse().ok()?))
}

pub(super) async fn settle(call: Call) -> Result<Response> {
    let call = Arc::new(call);
    let mut seen_receipts = BTreeSet::new();
    let items: Vec<&RawValue> = quipu_json::from_slice(&call.body).map_err(malformed)?;
    if items.len() > RECORDS_MAX {
        let why = format!("send at most {RECORDS_MAX} verdicts");
        return Err(Problem::invalid("body", why).with("limit", RECORDS_MAX));
    }

    let topics = framework::topics_of(&call.session.client, &call.name).await?;
    let items =
        Vec::from_iter(items.iter().map(|it| check(it, &call.item, &topics, &mut seen_receipts)));
    let settlements = Vec::from_iter(items.iter().flatten().map(|it| it.settlement.clone()));
    let mut outcomes = call.session.client.queues().settle(&settlements).await.into_iter();

    let mut finishing = Vec::new();
    for item in items {
        // Only the valid items were sent, so only they have an outcome.
        let applied = match item {
            Ok(item) => match outcomes.next().expect("one for each") {
                Ok(outcome) => Ok((item, outcome)),
                Err(error) => Err(Problem::from(error)),
            },
            Err(problem) => Err(problem),
        };
        finishing.push(finish(Arc::clone(&call), applied));
    }
    let results: Vec<_> = stream::iter(finishing).buffered(DEAD_LETTERS_MAX).collect().await;

    let results = results.into_iter().map(|result| match result {
        Ok(outcome) => json!({ "outcome": outcome }),
        Err(problem) => json!({ "error": problem.document() }),
    });
    Ok(document(&json!({ "results": Value::from_iter(results) })))
}

fn malformed(why: impl ToString) -> Problem {
    let why = why.to_string();
    Problem::invalid(
        "body",
        format_args!(r#"{why:.200}: send [{{"receipt":"…","verdict":"ack"}}]"#),
    )
}

fn check(
    item: &RawValue,
    queue: &str,
    topics: &[Arc<str>],
    seen_receipts: &mut BTreeSet<Receipt>,
) -> Result<CheckedItem> {
    if item.get().len() > SMALL_BODY_BYTES_MAX {
        let why =
            format!("a verdict has more than {SMALL_BODY_BYTES_MAX} bytes: shorten its error");
        return Err(Problem::invalid("body", why).with("limit", SMALL_BODY_BYTES_MAX));
    }

    let Item { receipt, verdict, pause, error, error_type, metadata } =
        quipu_json::from_str(item.get()).map_err(malformed)?;
    let invalid = |why| Problem::new(ErrorCode::InvalidReceipt, why).with("field", "receipt");
    let (receipt, deliveries) = parse_receipt(queue, &receipt)
        .filter(|(receipt, _)| topics.contains(&receipt.topic))
        .ok_or_else(|| {
            invalid("it is not a receipt of this queue: pass one from `receive`, unchanged")
        })?;

    let pause = pause.map(|text| duration("pause", &text)).transpose()?;
    if pause.is_some() && !matches!(verdict, Verdict::Nack | Verdict::Defer) {
        return Err(Problem::invalid("pause", "only nack and defer have one: remove it"));
    }

    let error = error.as_deref().unwrap_or("the receiver gave no reason");
    let failure =
        Failure::new(error_type.as_deref().unwrap_or("http"), error).metadata(metadata)?;
    if !seen_receipts.insert(receipt.clone()) {
        return Err(invalid("the receipt is in the list twice: send one verdict for it"));
    }
    Ok(CheckedItem { settlement: Settlement { receipt, verdict, pause }, deliveries, failure })
}

/// Stores the record's dead letter if the verdict calls for one, and returns the result for the
/// response. Only that write runs as a job, so an ack or a renewal is never queued behind reads.
async fn finish(
    call: Arc<Call>,
    applied: Result<(CheckedItem, SettleOutcome)>,
) -> Result<&'static str> {
    let (item, outcome) = applied?;
    match (outcome, item.settlement.verdict) {
        (SettleOutcome::Exhausted, Verdict::Nack | Verdict::Reject) => {
            let session = Arc::clone(&call.session);
            let storing = session.run(|| Box::pin(store_dead_letter(call, item)));
            storing.await.map_err(dead_letter_problem)?;
            Ok("dead_letter")
        }
        (SettleOutcome::Done | SettleOutcome::Exhausted, _) => Ok("done"),
        (SettleOutcome::AlreadySettled, _) => Ok("already_settled"),
        (SettleOutcome::LockLost, _) => Err(lock_lost()),
    }
}

pub(super) fn lock_lost() -> Problem {
    Problem::new(
        ErrorCode::LockLost,
        "the lock has ended, or another receiver has the record: renew a lock before it expires",
    )
}

async fn store_dead_letter(call: Arc<Call>, item: CheckedItem) -> Result<()> {
    let CheckedItem { settlement, deliveries, failure } = item;
    let receipt = settlement.receipt;

    match read_exhausted(&call.session.client, &receipt, deliveries).await {
        Ok(locked) => {
            call.session.dead_letters.settle(&locked, failure).await?;
            Ok(())
        }
        Err(problem) => {
            // End the lock, or the caller could ack a record that has no dead letter. If this
            // fails too, the lock expires.
            let queues = call.session.client.queues();
            let _ = queues.settle_one(receipt.defer(Duration::ZERO)).await;
            Err(problem)
        }
    }
}

/// Renews the lock of an exhausted record, and reads the record from the log.
async fn read_exhausted(client: &Client, receipt: &Receipt, deliveries: u32) -> Result<Locked> {
    let Receipt { topic, queue, partition, offset, .. } = receipt;
    let queues = client.queues();

    // Check that the caller still holds the lock. It may have expired while this job was queued,
    // and another receiver may have the record now.
    let renewal = queues.settle_one(receipt.renew()).await?;
    if matches!(renewal, SettleOutcome::LockLost | SettleOutcome::AlreadySettled) {
        return Err(Problem::new(ErrorCode::LockLost, "its lock has ended"));
    }

    let settings = QueueSettings::parse(&queues.get(topic, queue).await?.settings)?;
    let extent = Extent::of(client, topic, &[*partition]).await?.with_copies(Copies::All);
    let (mut records, _) = extent.read(*partition, *offset..offset + 1, 1).await?;
    let Some(record) = records.pop() else {
        return Err(Problem::new(ErrorCode::InvalidRecord, "the record cannot be read"));
    };

    Ok(Locked {
        record,
        receipt: receipt.clone(),
        deliveries,
        is_exhausted: true,
        is_last_delivery: true,
        is_alone: false,
        lock_time: settings.lock,
        dead_letters: settings.dead_letters.into(),
    })
}

pub(super) fn dead_letter_problem(error: impl Into<Problem>) -> Problem {
    let mut problem = error.into();
    problem.detail.insert_str(0, "a record stays in its queue until its dead letter is stored: ");
    problem.effect = Effect::Unknown;
    problem
}

//! The settings, the verbs and the download of a topic.

use anyhow::{Result, ensure};
use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource};
use quipu_client::{TimestampMs, framework};
use serde_json::Value;

use super::changes::preview;
use super::curl::encoded;
use super::{AVRO, Plain, numbered};

pub(super) async fn a_preview_counts_the_records_that_are_lost(plain: &Plain) -> Result<()> {
    plain.topic("aged", 1, []).await?;
    let old = TimestampMs::new(framework::wall().get() - 7_200_000);
    plain.publish((0..4).map(|n| numbered("aged", n).timestamp(old))).await?;
    plain.publish([numbered("aged", 4)]).await?;
    plain.client.admin().commit_offsets("billing", [("aged", 0, 1)]).await?;
    for (key, value, text) in [
        ("retention-time", "1h", "1 hour: deletes 4 of 5 records, 3 of them unread by billing"),
        ("retention-bytes", "1MiB", "deletes about 0 of 5 records"),
        ("cleanup-policy", "compact", "has a newer one, among 5 of 5 records"),
        ("tombstone-retention", "1s", "deletes nothing"),
    ] {
        preview(plain, "/topics/aged/alter", &format!("key={key}&value={value}"), text).await?;
    }

    let trim = preview(plain, "/topics/aged/trim", "to=end", "deletes 5 of 5 records").await?;
    plain.publish([numbered("aged", 5)]).await?;
    trim.confirm("other", 400, "nothing was deleted").await?;
    trim.confirm("aged", 200, "Deleted the records").await?;
    ensure!(plain.values("aged").await? == [r#"{"n":5}"#]);
    Ok(())
}

pub(super) async fn partitions_and_compatibility_change_as_previewed(plain: &Plain) -> Result<()> {
    plain.topic("grown", 1, []).await?;
    let schema = NewSchema::new("grown-value", SchemaSource::new(SchemaFormat::Avro, AVRO));
    plain.client.schemas().register(schema).await?;
    let subject = "/schemas/grown-value/compatibility";
    for (path, fields, text, result) in [
        ("/topics/grown/add-partitions", "total=3", "Add 2 partitions", "now has 3 partitions"),
        (subject, "level=none", "may fail on stored events", "is now none"),
        (subject, "level=", "Change to backward", "is now backward"),
    ] {
        preview(plain, path, fields, text).await?.confirm("", 200, result).await?;
    }
    Ok(())
}

pub(super) async fn a_download_has_every_match_oldest_first(plain: &Plain) -> Result<()> {
    plain.topic("saved", 3, []).await?;
    let start_ms = framework::wall().get() - 1_000;
    // The matches need two parts.
    let records = (0..12_u32).map(|n| {
        let record = numbered("saved", n).partition(n % 3).header("pad", "x".repeat(600_000));
        record.timestamp(TimestampMs::new(start_ms + i64::from(n)))
    });
    plain.publish(records).await?;

    let path = format!("/topics/saved/download?q={}", encoded("n < 4 or n > 6"));
    let file = plain.at(1).get(&path).await?;
    ensure!(file.header("content-disposition").contains("saved.jsonl"), "{}", file.head);
    let mut numbers = Vec::new();
    for line in file.body.lines() {
        numbers.extend(serde_json::from_str::<Value>(line)?["value"]["n"].as_u64());
    }
    ensure!(numbers == [0, 1, 2, 3, 7, 8, 9, 10, 11], "{numbers:?}");
    Ok(())
}

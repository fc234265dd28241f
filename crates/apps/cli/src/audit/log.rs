//! Reads the topic `__audit`, and verifies it against the heads in the metadata.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;

use quipu_audit::{Anchor, Head, Line, Report, Verifier};
use quipu_client::{AuditHead, Client, End, Error, ErrorCode, Start, TimestampMs, framework};
use quipu_types::TopicName;

use super::file::progress_bar;
use crate::exit::{Failure, NOT_FOUND};
use crate::start_point;

/// A fixed part of the topic, so that two passes read the same records.
pub(super) struct Log {
    client: Client,
    pub(super) offsets: BTreeMap<u32, Range<u64>>,
}

/// A stored line, or the reason why stored data cannot be read.
pub(super) type Stored<'a> = Result<&'a [u8], &'a Error>;

/// The whole log, after verification.
pub(super) struct Verified {
    pub(super) log: Log,
    pub(super) report: Report,
    deletion: Deletion,
    /// The nodes whose latest records may be missing.
    pub(super) unflushed_nodes: Vec<u64>,
    pub(super) is_enabled: bool,
}

/// Whether records were deleted from the start of the topic, and whether retention explains that.
#[derive(Clone, Copy)]
enum Deletion {
    Nothing,
    /// Retention may have deleted any record that is older than `before`.
    ByRetention {
        before: TimestampMs,
    },
    /// Records were deleted, but the topic reports no finite `retention-time`. Its retention cannot
    /// be changed, so this does not happen in an intact cluster.
    Unexplained,
}

/// The error for a cluster without the topic.
pub(super) fn not_found() -> anyhow::Error {
    let text = "the cluster has no audit log yet: see the setting `audit.enabled`";
    Failure::with_code(NOT_FOUND, text)
}

impl Log {
    /// The records from `start` to the current end. `None` if the topic does not exist.
    pub(super) async fn open(client: &Client, start: Start) -> anyhow::Result<Option<Self>> {
        let find_offsets =
            |start| Box::pin(client.reader(TopicName::AUDIT).from(start).find_starts());
        let starts = match find_offsets(start).await {
            Err(error) if error.is_not_found() => return Ok(None),
            starts => starts?,
        };
        let ends = find_offsets(Start::Latest).await?;
        let offsets = starts
            .into_iter()
            .map(|(index, start)| (index, start..ends.get(&index).copied().unwrap_or(start)))
            .collect();
        Ok(Some(Self { client: client.clone(), offsets }))
    }

    /// Passes each line and its position to `visit`, one partition after the other.
    pub(super) async fn scan(
        &self,
        activity: &'static str,
        mut visit: impl FnMut(Stored<'_>, &dyn Display) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let bar = progress_bar(Box::pin(self.count()).await?, activity);
        for (index, range) in self.offsets.iter().filter(|(_, range)| !range.is_empty()) {
            let mut reader = self
                .client
                .reader(TopicName::AUDIT)
                .partitions([*index])
                .from(Start::Offset(range.start))
                .until(End::Offset(range.end))
                .open()
                .await?;
            let partition = format!("{}/{index}", TopicName::AUDIT);

            while let Some(record) = reader.next().await {
                match record {
                    Ok(record) => {
                        let line = record.value.as_deref().unwrap_or_default();
                        visit(Ok(line), &format_args!("{partition}@{}", record.offset))?;
                    }
                    Err(error) if is_damage(&error) => visit(Err(&error), &partition)?,
                    Err(error) => return Err(error.into()),
                }
                bar.inc(1);
            }
        }
        Ok(())
    }

    async fn count(&self) -> anyhow::Result<u64> {
        let logs = self.client.admin().log_starts_and_gaps(TopicName::AUDIT, &[]).await?;
        let mut count = 0;
        for (index, (_, gaps)) in logs {
            count += self.offsets.get(&index).map_or(0, |range| gaps.count(range.clone()));
        }
        Ok(count)
    }

    async fn find_deletion(&self) -> anyhow::Result<Deletion> {
        if self.offsets.values().all(|range| range.start == 0) {
            return Ok(Deletion::Nothing);
        }
        let topic = self.client.admin().describe_topic(TopicName::AUDIT).await?;
        let retention_ms = topic
            .config
            .iter()
            .find(|entry| entry.key == "retention-time")
            .and_then(|entry| start_point::duration(&entry.value).ok())
            .and_then(|it| i64::try_from(it.as_millis()).ok());
        let Some(retention_ms) = retention_ms else { return Ok(Deletion::Unexplained) };

        let before = TimestampMs::new(framework::wall().get().saturating_sub(retention_ms));
        Ok(Deletion::ByRetention { before })
    }
}

/// Makes the nodes store what they have recorded, and verifies the whole log against their heads and
/// `anchors`. Passes each intact record to `visit`, once.
pub(super) async fn verify(
    client: &Client,
    anchors: impl IntoIterator<Item = Anchor>,
    mut visit: impl FnMut(&Line),
) -> anyhow::Result<Verified> {
    // The heads are read first: a node reports a head only after the topic has that record.
    let description = client.admin().flush_audit().await?;
    let log = match Log::open(client, Start::Earliest).await? {
        Some(log) => log,
        None if description.heads.is_empty() => return Err(not_found()),
        None => Log { client: client.clone(), offsets: BTreeMap::new() },
    };

    let deletion = log.find_deletion().await?;
    let deletable_before = match deletion {
        Deletion::ByRetention { before } => before,
        // No record is older than this, so the verifier reports every missing record as a defect.
        Deletion::Nothing | Deletion::Unexplained => TimestampMs::new(i64::MIN),
    };
    let mut verifier = Verifier::new(deletable_before);
    for anchor in anchors {
        verifier.expect_anchor(anchor);
    }
    for AuditHead { chain, number, hash, time_ms, .. } in description.heads {
        let chain = chain.parse()?;
        let hash = hash.parse()?;
        let time = TimestampMs::new(time_ms);
        verifier.expect_head(Head { chain, seq: number, hash, time });
    }

    let check = |stored: Stored<'_>, position: &dyn Display| {
        match stored {
            Ok(bytes) => {
                let intact_line = verifier.push(bytes, position);
                if let Some(line) = intact_line {
                    visit(&line);
                }
            }
            Err(error) => verifier.report_unreadable(format_args!("{position}: {error}")),
        }
        Ok(())
    };
    log.scan("verifying", check).await?;

    let unflushed_nodes = description.unflushed_nodes;
    let is_enabled = description.is_enabled;
    Ok(Verified { log, report: verifier.finish(), deletion, unflushed_nodes, is_enabled })
}

impl Verified {
    /// Reasons why operations may be missing from the log although its hash chains are intact.
    pub(super) fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        if !self.is_enabled {
            remarks.push("the responding node does not record: see `audit.enabled`".to_owned());
        }
        if !self.unflushed_nodes.is_empty() {
            let nodes: Vec<_> = self.unflushed_nodes.iter().map(ToString::to_string).collect();
            remarks.push(format!(
                "node(s) {} did not store their latest records in time, so those may be missing",
                nodes.join(", ")
            ));
        }
        if let Deletion::ByRetention { before } = self.deletion {
            let time = start_point::time(before);
            remarks
                .push(format!("retention has deleted records, and may delete those before {time}"));
        }
        remarks
    }
}

fn is_damage(error: &Error) -> bool {
    matches!(error, Error::Corrupt(_) | Error::Undecodable(_))
        || error.code() == Some(ErrorCode::DataCorrupt)
}

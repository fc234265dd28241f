//! Removes erased and trimmed records from objects, by replacing the objects.
//!
//! An erasure reads each object once. Its progress is in the section, so a new leader continues it,
//! and every replica can see when the archive is clean.

use std::sync::Arc;

use bytes::Bytes;
use quipu_metadata::Command;
use quipu_metadata::erasures::{ErasureChange, dead_letters, rounds};
use quipu_node::ColdReader;
use quipu_node::error::RouteError;
use quipu_partition::archive::{Entry, ErasureProgress, Section};
use quipu_runtime::run_blocking;
use quipu_types::erasure::{Erasure, Finding, Place};
use quipu_types::record::{Record, ValidatedBatch};
use quipu_types::{Offset, PartitionId};

use crate::archiver::{Archiver, Led};
use crate::error::{ArchiverError, Result};
use crate::owned::Owned;
use crate::sweep::HeldObjects;

/// Whether an erasure has cleaned the objects below `end`, and has swept the folder in this round.
#[must_use]
pub fn is_erased(section: &Section, erasure: &Erasure, round: u64, end: Offset) -> bool {
    let progress = progress_of(section, erasure);
    progress.searched_end >= end && progress.swept_round >= Some(round)
}

/// The offset below which an erasure has cleaned the objects that a section names.
#[must_use]
pub fn searched_end(section: &Section, erasure: &Erasure) -> Offset {
    progress_of(section, erasure).searched_end
}

fn progress_of(section: &Section, erasure: &Erasure) -> ErasureProgress {
    let stored = section.erasure();
    if stored.erasure == erasure.tag() {
        return stored;
    }
    ErasureProgress { erasure: erasure.tag(), ..ErasureProgress::default() }
}

impl Archiver {
    /// Cleans the objects that a partition has now, and sweeps its folder once in each round. Does
    /// nothing unless this node leads the partition. Do not cancel it: a write may be in flight.
    ///
    /// # Errors
    /// The next call continues after the last object that was finished.
    pub async fn erase(&self, partition: PartitionId, erasure: &Arc<Erasure>) -> Result<()> {
        let Ok(led) = self.led(partition) else { return Ok(()) };
        self.search_objects(&led, erasure).await?;

        let Some(round) = self.round_of(erasure) else { return Ok(()) };
        let before = progress_of(&led.hosted.archive(), erasure);
        if before.swept_round >= Some(round) {
            return Ok(());
        }
        check_not_copied(&led)?;
        Box::pin(self.sweep(partition, HeldObjects::Delete)).await?;
        // An upload whose outcome was unknown has now either been applied, or been deleted.
        self.search_objects(&led, erasure).await?;

        let mut owned = self.own(partition).await?;
        let mut section = owned.section.clone();
        let trimmed_end = owned.handle.progress().log_start().min(section.end());
        if before.searched_end < trimmed_end.min(erasure.end(partition)) {
            // An object may have been trimmed too late for the sweep, and too early for the search.
            // The next call sweeps again.
            return Ok(());
        }

        let progress = progress_of(&section, erasure);
        section.set_erasure(ErasureProgress { swept_round: Some(round), ..progress });
        owned.commit(section).await
    }

    /// `None` if the erasure is complete, or if one of its replicas is moving.
    fn round_of(&self, erasure: &Erasure) -> Option<u64> {
        let image = self.node.image();
        if image.erasures.open()?.id != erasure.id {
            return None;
        }
        rounds::current(&image).map(|round| round.number)
    }

    /// Cleans the objects up to the current archive end. Uploads continue between two objects.
    async fn search_objects(&self, led: &Led, erasure: &Arc<Erasure>) -> Result<()> {
        let section = led.hosted.archive();
        let mut searched = searched_end(&section, erasure);
        while searched < section.end() {
            check_not_copied(led)?;
            let mut owned = self.own(led.hosted.handle.id()).await?;
            // A complete erasure must not overwrite the progress of the next one.
            if self.node.image().erasures.open().is_none_or(|open| open.id != erasure.id) {
                return Ok(());
            }

            let changed = Box::pin(owned.search_next_object(erasure)).await?;
            searched = searched_end(&changed, erasure);
            owned.commit(changed).await?;
        }
        Ok(())
    }

    /// Removes the records that a user has trimmed from the object in which the log starts. A sweep
    /// deletes only whole objects.
    pub(crate) async fn erase_trimmed(&self, partition: PartitionId) -> Result<()> {
        let requested_end = self.node.image().erasures.trims.end(partition);
        let mut owned = self.own(partition).await?;
        let log_start = owned.handle.progress().log_start();
        let end = requested_end.min(log_start);
        if end <= owned.section.start() || log_start >= owned.section.end() {
            return Ok(());
        }

        let entry = owned.entry_at(log_start).await?;
        if end <= entry.start {
            return Ok(());
        }
        check_not_copied(&owned.led)?;

        let _slot = self.object_slot().await;
        let batches = owned.folder.read_object(&entry).await?;
        let rest = run_blocking(move || remove_records(batches, |at, _| at < end)).await?;
        if !rest.is_changed {
            return Ok(());
        }
        let section = owned.rewrite(&entry, rest.batches, entry.erasure).await?;
        owned.commit(section).await
    }

    async fn report_finding(&self, erasure: &Erasure, finding: Finding) -> Result<()> {
        let change = ErasureChange::Found { id: erasure.id, findings: vec![finding] };
        let deadline = self.node.commit_deadline();
        Box::pin(self.node.metadata.propose(Command::ChangeErasure(change), deadline)).await?;
        Ok(())
    }
}

/// A backup could otherwise copy the start of a stream, and then miss its erased deletion.
fn check_not_copied(led: &Led) -> Result<()> {
    if led.hosted.handle.is_copied() {
        let cause = "a backup or another replica is copying it".to_owned();
        return Err(ArchiverError::Replica { cause });
    }
    Ok(())
}

impl Owned<'_> {
    /// Returns the section in which one more object is clean.
    async fn search_next_object(&self, erasure: &Arc<Erasure>) -> Result<Section> {
        let mut section = self.section.clone();
        let mut progress = progress_of(&section, erasure);

        // The sweep deletes the objects below the log start.
        let from = progress.searched_end.max(self.handle.progress().log_start());
        if from < section.end() {
            let entry = self.entry_at(from).await?;
            if let Some(rewritten) = self.clean_object(&entry, erasure).await? {
                section = rewritten;
                progress.swept_round = None;
            }
            progress.searched_end = entry.end;
        } else {
            progress.searched_end = section.end();
        }

        section.set_erasure(progress);
        Ok(section)
    }

    /// Returns the section with the object's replacement, if the object has records to erase.
    async fn clean_object(&self, entry: &Entry, erasure: &Arc<Erasure>) -> Result<Option<Section>> {
        let _slot = self.archiver.object_slot().await;
        let batches = self.folder.read_object(entry).await?;

        let partition = self.handle.id();
        let is_match = dead_letters::matcher(erasure, self.archiver.node.image(), partition);
        let mut finding = Finding::new(partition, Place::Archive { end: entry.end });
        let shared = Arc::clone(erasure);
        let search = move || {
            let rest = remove_records(batches, |at, record| {
                let is_found = is_match(at, record);
                if is_found {
                    finding.add(at, &shared);
                }
                is_found
            });
            finding.undecodable = rest.undecodable;
            (rest, finding)
        };
        let (rest, finding) = run_blocking(search).await?;

        // The report comes first, so that a crash cannot hide the records.
        if !finding.is_empty() {
            self.archiver.report_finding(erasure, finding).await?;
        }
        if !rest.is_changed {
            return Ok(None);
        }
        self.rewrite(entry, rest.batches, erasure.id).await.map(Some)
    }

    /// Stores the replacement of an object, and returns the section that names it.
    async fn rewrite(&self, old: &Entry, batches: Vec<Bytes>, erasure: u64) -> Result<Section> {
        let new = self.write_object(batches).await?;
        let Entry { retention_time, written_at, .. } = *old;
        self.replace(Entry { retention_time, written_at, erasure, ..new }).await
    }

    /// The entry of an archived offset. Fails if a trim has just passed it.
    async fn entry_at(&self, offset: Offset) -> Result<Entry> {
        let handle = self.handle.clone();
        let reader = ColdReader::random("erasure");
        let lookup = move || handle.archive_entry_at(offset);
        let entry = self.archiver.node.read(&reader, None, lookup).await?;
        Ok(entry.ok_or(RouteError::NotReady)?)
    }
}

/// The batches of an object, with gaps in place of some records.
#[derive(Default)]
struct Remainder {
    batches: Vec<Bytes>,
    is_changed: bool,
    /// The number of batches that cannot be decoded, and are kept.
    undecodable: u64,
}

fn remove_records(
    batches: Vec<Bytes>,
    mut is_match: impl FnMut(Offset, &Record) -> bool,
) -> Remainder {
    let mut rest = Remainder::default();
    for stored in batches {
        let batch = ValidatedBatch::parse(stored.clone()).expect("the object was verified");
        let Some(erased) = quipu_compression::erase(&batch, &mut is_match) else {
            rest.undecodable += 1;
            rest.batches.push(stored);
            continue;
        };
        rest.is_changed |= *erased.bytes() != stored;
        rest.batches.push(erased.bytes().clone());
    }
    rest
}

#[cfg(test)]
mod tests {
    use quipu_partition::archive::{BLOCK_BYTES, ObjectBuilder, verify_object};
    use quipu_types::TimestampMs;
    use quipu_types::record::BatchBuilder;

    use super::*;

    #[test]
    fn only_the_progress_of_the_same_erasure_and_round_counts() {
        let erasure =
            |id, started| Erasure { id, started: TimestampMs::new(started), ..<_>::default() };
        let mut section = Section::default();
        section.set_erasure(ErasureProgress {
            erasure: erasure(1, 50).tag(),
            searched_end: Offset::new(9),
            swept_round: Some(4),
        });

        for (case, erasure, round, end, expected) in [
            ("the same", erasure(1, 50), 4, 9, true),
            ("a later upload", erasure(1, 50), 4, 10, false),
            ("the next round", erasure(1, 50), 5, 9, false),
            ("the next erasure", erasure(2, 50), 4, 9, false),
            ("the same id after a recovery", erasure(1, 51), 0, 0, false),
        ] {
            assert_eq!(is_erased(&section, &erasure, round, Offset::new(end)), expected, "{case}");
        }
    }

    #[test]
    fn a_replacement_has_the_same_offsets_and_only_the_other_records() {
        let values = ["first", "other"];
        let mut batch = BatchBuilder::new(TimestampMs::default());
        for value in values {
            batch.push(&Record { value: Some(value.into()), ..Record::default() }).unwrap();
        }
        let stored = batch.finish_plain().bytes().clone();

        for (end, expected) in [(0, [true, true]), (1, [false, true]), (2, [false, false])] {
            let rest = remove_records(vec![stored.clone()], |at, _| at.get() < end);
            assert_eq!(rest.is_changed, end > 0);

            let mut builder = ObjectBuilder::new(BLOCK_BYTES);
            builder.push(rest.batches[0].clone()).unwrap();
            let object = builder.finish().unwrap();
            verify_object(&object.summary, &object.bytes).unwrap();
            assert_eq!(object.summary.end, Offset::new(2));

            let text = String::from_utf8_lossy(&object.bytes);
            assert_eq!(values.map(|value| text.contains(value)), expected);
        }
    }
}

//! Applies the rules of retention to a partition's archived objects and segments, as one list.

use std::collections::BTreeMap;

use quipu_segment::{Extent, TrimPoint};
use quipu_types::{Offset, Progress, TimestampMs};

use super::PartitionHandle;
use super::tiers::bytes_from;
use crate::archive::{CatalogRef, Entry};
use crate::error::ReadError;
use crate::floor::Wait;
use crate::retention::{self, CatalogUse, Cut, Limits, is_aged, is_ahead, total_bytes};

/// The archived objects, followed by the unarchived parts of the segments.
#[derive(Default)]
struct Parts {
    extents: Vec<Extent>,
    /// When each object was written, by its end offset.
    archived_at: BTreeMap<Offset, TimestampMs>,
}

impl Parts {
    fn push_archived(&mut self, extent: Extent, written_at: TimestampMs) {
        self.extents.push(extent);
        self.archived_at.insert(extent.next, written_at);
    }

    /// The segment with the archive end keeps its base, which names its file.
    fn push_unarchived(&mut self, segments: &[Extent]) {
        let archive_end = self.extents.last().map_or(Offset::ZERO, |last| last.next);
        for segment in segments.iter().filter(|segment| segment.next > archive_end) {
            // This may subtract too much, so that a size limit never deletes too much.
            let first_overlap = self.extents.partition_point(|it| it.next <= segment.base);
            let archived_bytes = total_bytes(&self.extents[first_overlap..]);
            let bytes = segment.bytes.saturating_sub(archived_bytes);
            self.extents.push(Extent { bytes, ..*segment });
        }
    }
}

impl PartitionHandle {
    /// Returns the prefix that retention may delete at `now`; see [`retention::cut`]. `idle_since`
    /// is the time since which the partition has received no writes, if known. The first call after
    /// a restart may scan the active segment.
    ///
    /// # Errors
    /// As [`Self::read`]. Only [`CatalogUse::Entries`] can cause [`ReadError::Cold`].
    pub fn retention_cut(
        &self,
        limits: Limits,
        wait: Option<Wait>,
        now: TimestampMs,
        idle_since: Option<TimestampMs>,
        aged_segments_max: usize,
        catalog_use: CatalogUse,
    ) -> Result<Option<Cut>, ReadError> {
        let progress = self.progress();
        let find_cut = || -> Result<Option<Cut>, ReadError> {
            let Parts { mut extents, archived_at } = self.parts(limits, now, catalog_use)?;
            let ahead_ms = limits.ahead_ms;
            let written_at = |part: &Extent| {
                let archived_at = archived_at.get(&part.next).copied();
                let at = archived_at.or_else(|| self.shared.log.written_at(part.base))?;
                (!is_ahead(at, now, ahead_ms)).then_some(at)
            };
            retention::correct_future_timestamps(
                &mut extents,
                now,
                ahead_ms,
                idle_since,
                written_at,
            );

            let held = wait
                .zip(limits.age_ms)
                .and_then(|(wait, age_ms)| wait.extend(&mut extents, age_ms, now, written_at));
            *self.shared.held.write() = held;
            Ok(retention::cut(&extents, progress, limits, now, aged_segments_max))
        };

        if let Some(cut) = find_cut()? {
            return Ok(Some(cut));
        }

        // Scan the active segment for its largest timestamp only if nothing else can be deleted. In
        // that case the active segment may be the only segment left.
        if limits.age_ms.is_some()
            && self.active_extent().is_some_and(|active| active.max_timestamp.is_none())
        {
            let from = progress.log_start();
            self.shared
                .log
                .index_active_segment()
                .map_err(|error| self.map_read_error(error, from))?;
            return find_cut();
        }

        match limits.bytes {
            Some(bytes) => self.cut_within(progress, bytes),
            None => Ok(None),
        }
    }

    fn parts(
        &self,
        limits: Limits,
        now: TimestampMs,
        catalog_use: CatalogUse,
    ) -> Result<Parts, ReadError> {
        // In this order, because a concurrent release would otherwise leave a hole in the list.
        let segments = self.shared.log.extents();
        let section = self.archive();

        let mut parts = Parts::default();
        let mut entries = section.entries().to_vec();
        if let Some(catalog) = section.catalog() {
            if catalog_use == CatalogUse::Entries && self.may_be_due(catalog, limits, now) {
                entries = self.archive_entries()?;
            } else {
                // The times of writing are unknown, so the wait for a floor does not end.
                parts.push_archived(catalog.extent(), now);
            }
        }

        for entry in entries {
            parts.push_archived(entry.extent(), entry.written_at);
        }
        parts.push_unarchived(&segments);
        Ok(parts)
    }

    /// Whether retention may delete the first retained object of a catalog.
    fn may_be_due(&self, catalog: &CatalogRef, limits: Limits, now: TimestampMs) -> bool {
        let first =
            Extent { max_timestamp: Some(catalog.first_retention_time), ..catalog.extent() };
        let is_too_old = is_aged(&first, limits.age_ms, now);
        // After a trim, the first retained object may be another one, which may be older.
        let is_age_unknown = limits.age_ms.is_some() && catalog.start < self.progress().log_start();

        let bytes = self.archive().batch_bytes() + self.unarchived_bytes();
        let is_too_large = limits.bytes.is_some_and(|limit| bytes > limit);
        is_too_old || is_age_unknown || is_too_large
    }

    /// Returns the deletable prefix of a segment that is itself larger than the size limit.
    fn cut_within(
        &self,
        progress: Progress,
        retained_bytes: u64,
    ) -> Result<Option<Cut>, ReadError> {
        let log_start = progress.log_start();
        let point = self
            .shared
            .log
            .find_trim_point(log_start, retained_bytes, retention::FREED_BYTES_MIN)
            .map_err(|error| self.map_read_error(error, log_start))?;
        let Some(TrimPoint { offset, freed_bytes }) = point else { return Ok(None) };
        if offset > progress.high_watermark() {
            return Ok(None);
        }

        Ok(Some(Cut {
            to: offset,
            records_by_age: 0,
            records_by_size: offset.get() - log_start.get(),
            bytes_by_age: 0,
            bytes_by_size: freed_bytes,
        }))
    }

    /// The segments, in which the time of writing replaces a timestamp that is too far ahead.
    #[must_use]
    pub fn dated_segments(&self, now: TimestampMs, ahead_ms: u64) -> Vec<Extent> {
        let mut segments = self.shared.log.extents();
        let written_at = |segment: &Extent| self.shared.log.written_at(segment.base);
        retention::correct_future_timestamps(&mut segments, now, ahead_ms, Some(now), written_at);
        segments
    }

    /// Like [`Self::bytes_between`], with an estimate for the released offsets. It needs no bucket.
    #[must_use]
    pub fn retained_bytes_between(&self, from: Offset, until: Offset) -> u64 {
        let released_end = self.released_end();
        if from >= released_end {
            return self.bytes_between(from, until);
        }

        let section = self.archive();
        let catalog = section.catalog().map(CatalogRef::extent);
        let objects = section.entries().iter().map(Entry::extent).chain(catalog);
        let end = until.clamp(from, released_end);
        let released_bytes: u64 =
            objects.map(|it| bytes_from(&it, from) - bytes_from(&it, end)).sum();
        released_bytes + self.bytes_between(released_end, until)
    }

    /// The size of the partition in the segments and in the archive, with each batch counted once.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        let progress = self.progress();
        if self.released_end() <= progress.log_start() {
            return self.size_bytes();
        }
        self.retained_bytes_between(progress.log_start(), progress.high_watermark())
    }
}

//! The ranges of aborted transactions, and the check whether a batch is in one.
//! The number of ranges has no bound, so the partition's state has only the newest ranges. When
//! these fill a *page*, the page is stored in the log, in the marker that ends its last range. Each
//! page has the offset of the previous page. A page comes after all its ranges in the log, so
//! retention never deletes a page that is still needed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, ProducerId};

use crate::Transactions;

/// The format version of a page. Persisted; never reuse.
const VERSION: u8 = 1;
/// The number of ranges in a full page.
pub(crate) const PAGE_RANGES: usize = 1_000;
/// Size of a page's header: the version, and the offset of the previous page.
const HEADER_BYTES: usize = size_of::<u8>() + size_of::<u64>();
/// Size of one encoded range: the producer id, the first offset and the offset of the marker.
const RANGE_BYTES: usize = size_of::<i64>() + 2 * size_of::<u64>();

/// For each aborted transaction, its producer and first offset, and the offset of its marker.
type Ranges = BTreeMap<(ProducerId, Offset), Offset>;

/// The transactions that were aborted after the previous page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    /// The offset of the marker that holds the previous page.
    pub(crate) previous: Option<Offset>,
    pub(crate) ranges: Ranges,
}

/// The marker at this offset does not hold the page that a later page refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the marker at offset {0} has no valid page of aborted transactions")]
pub struct InvalidPage(pub Offset);

/// What a reader needs in order to skip a stored page without reading it again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    previous: Option<Offset>,
    /// The lowest offset of its ranges.
    first: Offset,
}

/// The links of the pages that any reader of a partition has read, by the pages' offsets.
pub(crate) type Links = Arc<Mutex<BTreeMap<Offset, Link>>>;

/// Finds the aborted batches of a log. It is fastest for batches in offset order.
#[derive(Debug)]
pub struct AbortedBatches {
    state: Arc<Transactions>,
    links: Links,
    /// The ranges from stored pages that overlap `window`.
    stored_ranges: Ranges,
    window: Range<Offset>,
}

impl Page {
    pub(crate) const BYTES_MAX: usize = HEADER_BYTES + PAGE_RANGES * RANGE_BYTES;

    pub(crate) fn put(&self, bytes: &mut Vec<u8>) {
        bytes.put_u8(VERSION);
        put_offset(bytes, self.previous);
        for ((producer, first), marker) in &self.ranges {
            bytes.put_i64(producer.get());
            bytes.put_u64(first.get());
            bytes.put_u64(marker.get());
        }
    }

    /// Decodes a page whose markers are all below `end`.
    pub(crate) fn decode(mut bytes: &[u8], end: Offset) -> Option<Self> {
        bytes = bytes.strip_prefix(&[VERSION])?;
        let mut page = Self { previous: take_offset(&mut bytes, end).ok()?, ranges: Ranges::new() };
        while bytes.has_remaining() {
            let producer = ProducerId::new(bytes.try_get_i64().ok()?);
            let first = Offset::new(bytes.try_get_u64().ok()?);
            let marker = Offset::new(bytes.try_get_u64().ok()?);

            let is_ascending = page
                .ranges
                .last_key_value()
                .is_none_or(|(last_key, _)| *last_key < (producer, first));
            if !is_ascending || first >= marker || marker >= end {
                return None;
            }
            page.ranges.insert((producer, first), marker);
        }
        Some(page)
    }

    /// Reads and validates the page in the marker at `offset`.
    fn read<E: From<InvalidPage>>(
        offset: Offset,
        read_page: &mut impl FnMut(Offset) -> Result<Bytes, E>,
    ) -> Result<Self, E> {
        let page = Self::decode(&read_page(offset)?, offset.plus(1)).ok_or(InvalidPage(offset))?;
        // Links must lead backwards, so that following them terminates.
        if page.previous.is_some_and(|previous| previous >= offset) {
            return Err(InvalidPage(offset).into());
        }
        Ok(page)
    }
}

impl AbortedBatches {
    /// Creates the check for the log that has these transactions.
    #[must_use]
    pub fn new(state: Arc<Transactions>) -> Self {
        Self::with_links(state, Links::default())
    }

    pub(crate) fn with_links(state: Arc<Transactions>, links: Links) -> Self {
        Self { state, links, stored_ranges: Ranges::new(), window: Offset::ZERO..Offset::ZERO }
    }

    /// Whether the batch has records of an aborted transaction. `read_page` returns the
    /// [page](quipu_types::record::ValidatedBatch::page) of the marker at an offset.
    ///
    /// # Errors
    /// The errors of `read_page`, and [`InvalidPage`].
    pub fn contains<E: From<InvalidPage>>(
        &mut self,
        batch: &BatchHeader,
        read_page: impl FnMut(Offset) -> Result<Bytes, E>,
    ) -> Result<bool, E> {
        if !batch.is_transactional() || batch.is_control() {
            return Ok(false);
        }

        let producer = batch.producer_id;
        let offset = batch.base_offset;
        if !self.window.contains(&offset) {
            self.load(offset, read_page)?;
        }

        let covers = |ranges: &Ranges| {
            let latest_range =
                ranges.range((producer, Offset::ZERO)..=(producer, offset)).next_back();
            latest_range.is_some_and(|(_, marker)| offset < *marker)
        };
        Ok(covers(&self.state.aborted().ranges) || covers(&self.stored_ranges))
    }

    /// Loads the ranges that overlap the offsets from `window_start` to the next page. These are at
    /// most that page, and the transactions that were open when it was written.
    fn load<E: From<InvalidPage>>(
        &mut self,
        window_start: Offset,
        mut read_page: impl FnMut(Offset) -> Result<Bytes, E>,
    ) -> Result<(), E> {
        // Follow the links from the newest page back to the first page after `window_start`.
        let mut chain = Vec::new();
        let mut next = self.state.aborted().previous;
        while let Some(offset) = next
            && offset > window_start
        {
            let cached_link = self.links.lock().get(&offset).copied();
            let link = match cached_link {
                Some(link) => link,
                None => {
                    let Page { previous, ranges } = Page::read(offset, &mut read_page)?;
                    let first = ranges.keys().map(|(_, first)| *first).min().unwrap_or(offset);
                    *self.links.lock().entry(offset).or_insert(Link { previous, first })
                }
            };
            chain.push((offset, link));
            next = link.previous;
        }

        let window_end = chain.last().map_or(Offset::new(u64::MAX), |(offset, _)| *offset);
        let mut stored_ranges = Ranges::new();
        for (offset, link) in chain {
            if link.first >= window_end {
                continue;
            }
            for ((producer, first), marker) in Page::read(offset, &mut read_page)?.ranges {
                if first < window_end {
                    stored_ranges.insert((producer, first), marker);
                }
            }
        }

        self.stored_ranges = stored_ranges;
        self.window = window_start..window_end;
        Ok(())
    }
}

/// Writes the offset plus one, or 0 for none.
pub(crate) fn put_offset(bytes: &mut Vec<u8>, offset: Option<Offset>) {
    bytes.put_u64(offset.map_or(0, |offset| offset.get() + 1));
}

/// Reads what [`put_offset`] wrote. Fails unless the offset is below `end`.
pub(crate) fn take_offset(bytes: &mut &[u8], end: Offset) -> Result<Option<Offset>, InvalidOffset> {
    let raw = bytes.try_get_u64().map_err(|_| InvalidOffset)?;
    if raw > end.get() {
        return Err(InvalidOffset);
    }
    Ok(raw.checked_sub(1).map(Offset::new))
}

/// A stored offset is incomplete or out of range.
pub(crate) struct InvalidOffset;

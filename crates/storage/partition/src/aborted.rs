//! The ranges of aborted transactions, and the check whether a batch is in one.
//!
//! Their number has no bound, so the partition's state has only the newest ones. A full *page* of
//! them is stored in the log, in the marker of its last range, and names the page before it. A page
//! follows all its ranges, so retention never deletes it before them.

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

/// For each aborted transaction, its producer and first offset, and the offset of its marker.
type Ranges = BTreeMap<(ProducerId, Offset), Offset>;

/// The transactions that were aborted after the previous page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    /// The offset of the marker that holds the previous page.
    pub(crate) previous: Option<Offset>,
    pub(crate) ranges: Ranges,
}

/// The marker at this offset does not hold the page that a later one names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the marker at offset {0} has no valid page of aborted transactions")]
pub struct InvalidPage(pub Offset);

/// What a reader needs in order to pass a stored page without reading it again.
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
    stored: Ranges,
    window: Range<Offset>,
}

impl Page {
    pub(crate) const BYTES_MAX: usize = 9 + PAGE_RANGES * 24;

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
        let mut page = Self { previous: take_offset(&mut bytes, end)?, ranges: Ranges::new() };
        while bytes.has_remaining() {
            let producer = ProducerId::new(bytes.try_get_i64().ok()?);
            let first = Offset::new(bytes.try_get_u64().ok()?);
            let marker = Offset::new(bytes.try_get_u64().ok()?);

            let is_next =
                page.ranges.last_key_value().is_none_or(|(it, _)| *it < (producer, first));
            if !is_next || first >= marker || marker >= end {
                return None;
            }
            page.ranges.insert((producer, first), marker);
        }
        Some(page)
    }
}

impl AbortedBatches {
    /// For the log whose state this is.
    #[must_use]
    pub fn new(state: Arc<Transactions>) -> Self {
        Self::with_links(state, Links::default())
    }

    pub(crate) fn with_links(state: Arc<Transactions>, links: Links) -> Self {
        Self { state, links, stored: Ranges::new(), window: Offset::ZERO..Offset::ZERO }
    }

    /// Whether the batch has records of an aborted transaction. `read_page` returns the
    /// [page](quipu_types::record::ValidatedBatch::page) of the marker at an offset.
    ///
    /// # Errors
    /// Those of `read_page`, and [`InvalidPage`].
    pub fn contains<E: From<InvalidPage>>(
        &mut self,
        batch: &BatchHeader,
        read_page: impl FnMut(Offset) -> Result<Bytes, E>,
    ) -> Result<bool, E> {
        if !batch.is_transactional() || batch.is_control() {
            return Ok(false);
        }

        let producer = batch.producer_id;
        let at = batch.base_offset;
        if !self.window.contains(&at) {
            self.load(at, read_page)?;
        }

        let covers = |ranges: &Ranges| {
            let before = ranges.range((producer, Offset::ZERO)..=(producer, at)).next_back();
            before.is_some_and(|(_, marker)| at < *marker)
        };
        Ok(covers(&self.state.aborted().ranges) || covers(&self.stored))
    }

    /// Loads the ranges that overlap the offsets from `at` to the next page. These are at most that
    /// page, and the transactions that were open when it was written.
    fn load<E: From<InvalidPage>>(
        &mut self,
        at: Offset,
        mut read_page: impl FnMut(Offset) -> Result<Bytes, E>,
    ) -> Result<(), E> {
        let mut read = |offset: Offset| -> Result<Page, E> {
            let page = Page::decode(&read_page(offset)?, offset.plus(1));
            Ok(page.filter(|it| it.previous < Some(offset)).ok_or(InvalidPage(offset))?)
        };

        let mut chain = Vec::new();
        let mut next = self.state.aborted().previous;
        while let Some(offset) = next.filter(|offset| *offset > at) {
            let known = self.links.lock().get(&offset).copied();
            let link = match known {
                Some(link) => link,
                None => {
                    let Page { previous, ranges } = read(offset)?;
                    let first = ranges.keys().map(|(_, first)| *first).min().unwrap_or(offset);
                    *self.links.lock().entry(offset).or_insert(Link { previous, first })
                }
            };
            chain.push((offset, link.first));
            next = link.previous;
        }

        let end = chain.last().map_or(Offset::new(u64::MAX), |(offset, _)| *offset);
        let mut stored = Ranges::new();
        for (offset, _) in chain.into_iter().filter(|(_, first)| *first < end) {
            stored.extend(read(offset)?.ranges.into_iter().filter(|((_, first), _)| *first < end));
        }

        self.stored = stored;
        self.window = at..end;
        Ok(())
    }
}

/// Writes the offset plus one, or 0 for none.
pub(crate) fn put_offset(bytes: &mut Vec<u8>, offset: Option<Offset>) {
    bytes.put_u64(offset.map_or(0, |offset| offset.get() + 1));
}

/// Reads what [`put_offset`] wrote. Fails unless the offset is below `end`.
pub(crate) fn take_offset(bytes: &mut &[u8], end: Offset) -> Option<Option<Offset>> {
    let raw = bytes.try_get_u64().ok().filter(|raw| *raw <= end.get())?;
    Some(raw.checked_sub(1).map(Offset::new))
}

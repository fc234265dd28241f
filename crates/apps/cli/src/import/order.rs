//! The order in which the records of an export are published.
//!
//! If partitions were added to the exported topic, a key can be in several of them, and only the
//! timestamps show its order. The partitions are therefore merged by time, each in its own order.
//! To bound memory, each partition is a linked list in a scratch file.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::FileExt;

use anyhow::bail;
use bytes::{Buf, BufMut};

const SLOT_BYTES: usize = 56;

/// A record of the export. Entries compare by time, and then by line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) timestamp_ms: i64,
    pub(super) line: u64,
    /// The byte of the export at which the line starts.
    pub(super) start: u64,
    pub(super) bytes: u32,
    /// Entries of the same list keep their order.
    pub(super) list: u32,
    pub(super) line_hash: u64,
    /// 0 for a record without a key.
    pub(super) key_hash: u64,
}

/// A hash that is the same in every run of this release.
pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The positions of a list's slots in the scratch file.
struct List {
    first: u64,
    /// The slot that is reserved for the next entry.
    end: u64,
}

pub(super) struct Order {
    scratch: File,
    scratch_bytes: u64,
    lists: BTreeMap<u32, List>,
    pub(super) records: u64,
}

impl Order {
    pub(super) fn new(scratch: File) -> Self {
        Self { scratch, scratch_bytes: 0, lists: BTreeMap::new(), records: 0 }
    }

    pub(super) fn push(&mut self, entry: Entry) -> io::Result<()> {
        let mut reserve_slot = || {
            let slot = self.scratch_bytes;
            self.scratch_bytes += SLOT_BYTES as u64;
            slot
        };
        let list = self.lists.entry(entry.list).or_insert_with(|| {
            let first = reserve_slot();
            List { first, end: first }
        });

        let slot = Slot { entry, next: reserve_slot() };
        slot.write(&self.scratch, list.end)?;
        list.end = slot.next;
        self.records += 1;
        Ok(())
    }

    pub(super) fn merge(&self) -> io::Result<Merge<'_>> {
        let mut heads = BinaryHeap::new();
        for list in self.lists.values() {
            heads.push(Reverse(Slot::read(&self.scratch, list.first)?));
        }
        Ok(Merge { order: self, heads })
    }

    /// Checks that time advances wherever the merge takes a key from one list to another. It may
    /// not, because producers choose timestamps. Each pass checks `keys_max` keys.
    pub(super) fn check_keys(&self, keys_max: usize) -> anyhow::Result<()> {
        assert!(keys_max > 0, "each pass makes progress");
        let mut unchecked = Some(1);
        while let Some(first) = unchecked {
            unchecked = self.check_keys_from(first, keys_max)?;
        }
        Ok(())
    }

    /// Checks the keys with the lowest hashes from `first` on. Returns the next hash to check.
    fn check_keys_from(&self, first: u64, keys_max: usize) -> anyhow::Result<Option<u64>> {
        let mut latest = BTreeMap::new();
        let mut end: Option<u64> = None;
        let mut merge = self.merge()?;

        while let Some(Entry { timestamp_ms, line, list, key_hash, .. }) = merge.pop()? {
            if key_hash < first || end.is_some_and(|end| key_hash >= end) {
                continue;
            }
            let previous = latest.insert(key_hash, (list, timestamp_ms, line));
            if let Some((previous_list, previous_ms, previous_line)) = previous
                && previous_list != list
                && previous_ms >= timestamp_ms
            {
                bail!(
                    "lines {previous_line} and {line} have the same key in different partitions, \
                     and the file's timestamps do not settle their order: import into a topic with \
                     as many partitions as the file, or add --ignore-key-order"
                );
            }
            if latest.len() > keys_max {
                end = latest.pop_last().map(|(highest, _)| highest);
            }
        }
        Ok(end)
    }
}

/// The entries that have not been taken yet.
#[derive(Clone)]
pub(super) struct Merge<'a> {
    order: &'a Order,
    heads: BinaryHeap<Reverse<Slot>>,
}

impl Merge<'_> {
    pub(super) fn pop(&mut self) -> io::Result<Option<Entry>> {
        let Some(Reverse(Slot { entry, next })) = self.heads.pop() else { return Ok(None) };
        if next != self.order.lists[&entry.list].end {
            self.heads.push(Reverse(Slot::read(&self.order.scratch, next)?));
        }
        Ok(Some(entry))
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    entry: Entry,
    /// The position of the list's next slot.
    next: u64,
}

impl Slot {
    fn write(&self, scratch: &File, position: u64) -> io::Result<()> {
        let mut stored = [0_u8; SLOT_BYTES];
        let mut fields = &mut stored[..];
        fields.put_i64(self.entry.timestamp_ms);
        fields.put_u64(self.entry.line);
        fields.put_u64(self.entry.start);
        fields.put_u32(self.entry.bytes);
        fields.put_u32(self.entry.list);
        fields.put_u64(self.entry.line_hash);
        fields.put_u64(self.entry.key_hash);
        fields.put_u64(self.next);
        scratch.write_all_at(&stored, position)
    }

    fn read(scratch: &File, position: u64) -> io::Result<Self> {
        let mut stored = [0_u8; SLOT_BYTES];
        scratch.read_exact_at(&mut stored, position)?;
        let mut fields = &stored[..];
        let entry = Entry {
            timestamp_ms: fields.get_i64(),
            line: fields.get_u64(),
            start: fields.get_u64(),
            bytes: fields.get_u32(),
            list: fields.get_u32(),
            line_hash: fields.get_u64(),
            key_hash: fields.get_u64(),
        };
        Ok(Self { entry, next: fields.get_u64() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each record is its list, its time and its key. Lines count from 1.
    fn order_of(records: &[(u32, i64, u64)]) -> Order {
        let mut order = Order::new(tempfile::tempfile().unwrap());
        for (line, &(list, timestamp_ms, key_hash)) in (1..).zip(records) {
            order.push(Entry { timestamp_ms, line, list, key_hash, ..Entry::default() }).unwrap();
        }
        order
    }

    #[test]
    fn lists_are_merged_by_time_and_each_keeps_its_order() {
        let order = order_of(&[(0, 30, 0), (1, 20, 0), (0, 5, 0), (2, 10, 0), (1, 40, 0)]);
        let mut merge = order.merge().unwrap();
        let lines = std::iter::from_fn(|| merge.pop().unwrap()).map(|entry| entry.line);
        assert_eq!(Vec::from_iter(lines), [4, 2, 1, 3, 5]);
    }

    #[test]
    fn a_key_whose_order_is_in_doubt_is_found_with_any_amount_of_memory() {
        for (case, records, is_accepted) in [
            ("a key moves and returns", [(0, 1, 7), (0, 3, 7), (1, 2, 7)], true),
            ("time goes back in a partition", [(0, 2, 7), (0, 1, 7), (1, 1, 3)], true),
            ("no keys", [(0, 1, 0), (1, 1, 0), (2, 1, 0)], true),
            ("equal times", [(0, 1, 7), (0, 1, 3), (1, 1, 7)], false),
            ("another key delays the old value", [(0, 9, 3), (0, 1, 7), (1, 2, 7)], false),
        ] {
            for keys_max in [1, 100] {
                assert_eq!(order_of(&records).check_keys(keys_max).is_ok(), is_accepted, "{case}");
            }
        }
    }
}

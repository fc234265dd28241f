//! Lookups in the index of streams. All calls block.

pub(crate) mod labels;
pub(crate) mod rows;
pub(crate) mod scan;
#[cfg(test)]
mod tests;

use quipu_node::Route;
use quipu_partition::PartitionHandle;
use quipu_types::Offset;
use quipu_types::stream::{Head, Label, Labelled};

use crate::error::{IndexError, Result};
use crate::index::{Index, Role};
use crate::indexes::Indexes;
use crate::kind::Kind;
use rows::EventRow;

impl Indexes {
    /// Indexes one step of a partition that this node leads, and calls `find` if the index then
    /// ends at the high watermark. The rows do not change during that call.
    pub fn streams<T>(
        &self,
        route: &Route,
        find: impl FnOnce(&StreamRows<'_>, PartitionHandle) -> Result<T>,
    ) -> Result<T> {
        let result = self.database.with(Kind::Streams, route.partition, |index| {
            let handle = route.find(&self.node.led_shard(route.shard)?)?;
            match index.step(&handle, Role::Leader)? {
                0 => find(&StreamRows(index), handle),
                lag => Err(IndexError::Indexing { lag }),
            }
        });
        result.map_err(|error| self.explain((Kind::Streams, route.partition), error))
    }
}

/// The streams of one partition.
pub struct StreamRows<'a>(&'a Index);

impl StreamRows<'_> {
    /// The offset at which the index ends.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.0.end()
    }

    pub fn head(&self, stream: &str) -> Result<Head> {
        let row = self.retained(&rows::head_key(self.0.id, stream.as_bytes()))?;
        Ok(row.map(|row| row.head).unwrap_or_default())
    }

    /// The revision and offset of the event with an id.
    pub fn find(&self, stream: &str, id: &[u8]) -> Result<Option<(u64, Offset)>> {
        let row = self.retained(&rows::id_key(self.0.id, stream.as_bytes(), id))?;
        Ok(row.map(|row| (row.head.revision, row.offset)))
    }

    /// How much of an allowance for requests is used.
    pub fn used_units(&self, stream: &str, allowance: &[u8]) -> Result<u64> {
        let key = rows::allowance_key(self.0.id, stream.as_bytes(), allowance);
        let row = self.0.get::<rows::AllowanceRow>(&key)?;
        Ok(row.filter(|row| row.offset >= self.0.log_start()).map_or(0, |row| row.used_units))
    }

    /// The offset of a revision. `None` if it is above the head or was trimmed.
    pub fn offset(&self, stream: &str, revision: u64) -> Result<Option<Offset>> {
        let row = self.retained(&rows::revision_key(self.0.id, stream.as_bytes(), revision))?;
        Ok(row.map(|row| row.offset))
    }

    /// `None` if the stream has no label, is deleted, or has lost its first event.
    pub fn labelled(&self, stream: &str) -> Result<Option<Labelled>> {
        let Some(first_offset) = self.offset(stream, 1)? else { return Ok(None) };
        match self.0.get::<Labelled>(&labels::key(self.0.id, labels::OPEN, first_offset))? {
            Some(open) => Ok(Some(open)),
            None => self.0.get(&labels::key(self.0.id, labels::CLOSED, first_offset)),
        }
    }

    /// Whether the index has met a label.
    pub fn has_labels(&self) -> Result<bool> {
        Ok(self.0.table.get(&labels::mark_key(self.0.id))?.is_some())
    }

    /// The label of [`Self::labelled`].
    pub fn label(&self, stream: &str) -> Result<Option<Label>> {
        Ok(self.labelled(stream)?.map(|it| it.label))
    }

    /// Bisects for the first retained revision after one that was trimmed.
    pub fn first_retained(&self, stream: &str, mut trimmed: u64) -> Result<u64> {
        let mut first = self.head(stream)?.revision;
        while trimmed + 1 < first {
            let middle = trimmed.midpoint(first);
            if self.offset(stream, middle)?.is_some() {
                first = middle;
            } else {
                trimmed = middle;
            }
        }
        Ok(first)
    }

    fn retained(&self, key: &[u8]) -> Result<Option<EventRow>> {
        Ok(self.0.get(key)?.filter(|row: &EventRow| row.offset >= self.0.log_start()))
    }
}

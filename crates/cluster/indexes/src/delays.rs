//! How the leader of a partition reads its index of delays. Dropping a call's future loses no
//! progress, and does not stop a job that has started.

pub(crate) mod rows;
#[cfg(test)]
mod tests;
pub(crate) mod unstable;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use quipu_delivery::{IndexError as LookupError, Row};
use quipu_kv::KvError;
use quipu_node::error::{RETRY_SOON, RouteError};
use quipu_partition::PartitionHandle;
use quipu_types::Offset;

use crate::error::{IndexError, Result};
use crate::index::{Index, Role};
use crate::indexer::role_of;
use crate::indexes::Indexes;
use crate::kind::Kind;
use crate::row::Keys;

impl Indexes {
    /// Runs `job` on a blocking thread, with rows that cover all that the log has of `needed`. Other
    /// calls for the partition wait meanwhile, so a job should read at most a few thousand rows.
    ///
    /// # Errors
    /// [`IndexError::Indexing`] if one step of indexing is not enough, and [`IndexError::Cold`] if
    /// that step needs the archive; see [`Self::wait_for_delays`].
    pub async fn delays<T: Send + 'static>(
        self: &Arc<Self>,
        handle: &PartitionHandle,
        needed: Range<Offset>,
        job: impl FnOnce(&DelayRows<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let copy = handle.clone();
        let offsets = needed.clone();
        let job = move |indexes: &Self| indexes.read_delays(&copy, &offsets, job);
        let result = self.run_job(Kind::Delays, handle.id(), job).await;

        let id = (Kind::Delays, handle.id());
        if matches!(result, Err(IndexError::Cold { .. })) {
            // The indexer may not need these offsets.
            let copy = handle.clone();
            let step = move |indexes: &Self| indexes.read_delays(&copy, &needed, |_| Ok(()));
            self.start_cold_step(id, step);
        }
        result.map_err(|error| self.explain(id, error))
    }

    /// Like [`Self::delays`], for one page of a census. The pages of all partitions take turns, and
    /// together work for about 5 % of the time on average.
    pub async fn census<T: Send + 'static>(
        self: &Arc<Self>,
        handle: &PartitionHandle,
        needed: Range<Offset>,
        job: impl FnOnce(&DelayRows<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let turn = self.census_pacer.turn().await;
        // Only the job is timed. A wait for a flush must not pause every census twenty times as long.
        self.delays(handle, needed, move |rows| turn.run(|| job(rows))).await
    }

    /// Indexes until `needed` is covered. Above the last stable offset, only markers have rows.
    pub async fn wait_for_delays(
        self: &Arc<Self>,
        handle: &PartitionHandle,
        needed: Range<Offset>,
    ) -> Result<()> {
        let mut progress = handle.watch();
        while handle.progress().high_watermark() < needed.end {
            progress.changed().await.map_err(|_| RouteError::NotReady)?;
        }

        // The first step is usually the only one, and does not wait for rebuilds.
        let mut result = self.delays(handle, needed.clone(), |_| Ok(())).await;
        let mut last_lag = None;
        loop {
            let is_blocked = match result {
                // The lag stays if too many markers are behind an open transaction.
                Err(IndexError::Indexing { lag }) => last_lag.replace(lag) == Some(lag),
                Err(IndexError::Cold { .. }) => true,
                ended => return ended,
            };
            if is_blocked {
                tokio::time::sleep(RETRY_SOON).await;
            }
            let _turn = self.rebuilds.acquire().await;
            result = self.delays(handle, needed.clone(), |_| Ok(())).await;
        }
    }

    fn read_delays<T>(
        &self,
        handle: &PartitionHandle,
        needed: &Range<Offset>,
        job: impl FnOnce(&DelayRows<'_>) -> Result<T>,
    ) -> Result<T> {
        self.database.with(Kind::Delays, handle.id(), |index| {
            // An outdated copy would discard the rows of the current one.
            let shard = self.node.image().shard_of(handle.id()).ok_or(RouteError::NotReady)?;
            if role_of(&self.node.led_shard(shard)?, handle) != Role::Leader {
                return Err(RouteError::NotReady.into());
            }
            read(index, handle, needed, job)
        })
    }
}

fn read<T>(
    index: &mut Index,
    handle: &PartitionHandle,
    needed: &Range<Offset>,
    job: impl FnOnce(&DelayRows<'_>) -> Result<T>,
) -> Result<T> {
    let stable_end = needed.end.min(handle.last_stable());
    let mut lag = index.step_for(handle, &(needed.start.min(stable_end)..stable_end))?;
    let mut end = index.end();
    if lag == 0 && end < needed.end {
        // No job reads a record above the last stable offset, so it needs only the markers there.
        index.unstable.step(handle, end, needed.end)?;
        end = index.unstable.end;
        lag = needed.end.get().saturating_sub(end.get());
    }
    if lag > 0 {
        return Err(IndexError::Indexing { lag });
    }

    let rows = DelayRows { index, end, failure: OnceCell::new() };
    let result = job(&rows);
    match rows.failure.into_inner() {
        Some(failure) => Err(failure),
        None => result,
    }
}

/// The delays and withdrawals of one partition. They do not change while this value exists.
pub struct DelayRows<'a> {
    index: &'a Index,
    /// The end of the covered offsets.
    end: Offset,
    /// The first lookup that failed. It fails the call, whatever the job returns.
    failure: OnceCell<IndexError>,
}

impl DelayRows<'_> {
    fn stored_key(&self, key: &[u8]) -> Vec<u8> {
        Keys::DELAYS.row(self.index.id, &[key])
    }

    fn fail(&self, error: KvError) -> LookupError {
        LookupError(self.failure.get_or_init(|| error.into()).to_string())
    }
}

impl quipu_delivery::Index for DelayRows<'_> {
    fn covered(&self) -> Range<Offset> {
        self.index.covered().start..self.end
    }

    fn log_start(&self) -> Offset {
        self.index.log_start()
    }

    fn scan(&self, start: &[u8], end: &[u8], rows_max: usize) -> Result<Vec<Row>, LookupError> {
        if start >= end {
            return Ok(Vec::new());
        }

        let stored_start = self.stored_key(start);
        let prefix_bytes = stored_start.len() - start.len();
        let page = self
            .index
            .table
            .range(&stored_start, self.stored_key(end), rows_max)
            .map_err(|error| self.fail(error))?;
        let stored =
            page.into_iter().map(|(key, value)| (key[prefix_bytes..].to_vec(), Vec::from(value)));
        if self.index.unstable.rows.is_empty() {
            return Ok(stored.collect());
        }

        let mut rows: BTreeMap<Vec<u8>, Vec<u8>> = stored.collect();
        let unstable = self.index.unstable.rows.range(start.to_vec()..end.to_vec());
        rows.extend(unstable.take(rows_max).map(|(key, value)| (key.clone(), value.clone())));
        Ok(rows.into_iter().take(rows_max).collect())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, LookupError> {
        if let Some(value) = self.index.unstable.rows.get(key) {
            return Ok(Some(value.clone()));
        }
        let value =
            self.index.table.get(&self.stored_key(key)).map_err(|error| self.fail(error))?;
        Ok(value.map(Vec::from))
    }
}

//! Runs a pure [`Job`] in bounded steps, and gives it the records and the index that it needs.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_delivery::{Job, Need, Slot};
use quipu_indexes::{DelayRows, IndexError};
use quipu_node::error::RouteError;
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_types::record::IndexedRecords;
use quipu_types::{Offset, PartitionId};

use crate::error::QueueError;
use crate::queues::Queues;
use crate::reader::{Reader, Reuse};

/// A step starts no further read after this many bytes.
const STEP_BYTES: usize = 256 << 10;
/// The job of a call starts no further step after this many bytes, or after [`PAGE_TIME_MAX`].
const PAGE_BYTES: usize = 8 << 20;
const PAGE_TIME_MAX: Duration = Duration::from_millis(50);
/// How long a job waits for an index that is blocked, for example while its database opens. The job
/// may have its queue's turn, for which records without a delay also wait.
const INDEX_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a step of a call waits for the archive. The call may have its queue's turn.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// It cannot be used after one of its futures was dropped.
pub(crate) struct Runner<'a, J> {
    queues: &'a Queues,
    handle: &'a PartitionHandle,
    /// `None` while a blocking thread has it.
    job: Option<Box<J>>,
    /// Whether its lookups count against the node's time for censuses.
    is_paced: bool,
    /// The offsets for which the job has last requested the index.
    pub(crate) needed: Range<Offset>,
    read_bytes: usize,
}

impl<'a, J: Job + Send + 'static> Runner<'a, J> {
    pub(crate) fn new(queues: &'a Queues, handle: &'a PartitionHandle, job: J) -> Self {
        let needed = Offset::ZERO..Offset::ZERO;
        Self { queues, handle, job: Some(Box::new(job)), is_paced: false, needed, read_bytes: 0 }
    }

    pub(crate) fn paced(self) -> Self {
        Self { is_paced: true, ..self }
    }

    pub(crate) fn job(&mut self) -> &mut J {
        self.job.as_deref_mut().expect("no step is in progress")
    }

    pub(crate) fn into_job(self) -> J {
        *self.job.expect("no step is in progress")
    }

    /// Runs the job to its end, and waits for the index and the archive as long as that takes.
    pub(crate) async fn finish(mut self) -> Result<J, QueueError> {
        loop {
            match self.step(|_| Reuse::Unlikely).await {
                Ok(true) => return Ok(self.into_job()),
                Ok(false) => {}
                Err(error) if error.is_indexing() || error.is_loading() => {
                    self.wait_after(&error).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Runs the job to its end, or for as long as one call may. It stops early only if
    /// `has_advanced`, so that a series of calls ends. It fails if the index is far behind.
    pub(crate) async fn page(
        mut self,
        deadline: Deadline,
        has_advanced: impl Fn(&J) -> bool,
    ) -> Result<J, QueueError> {
        let queues = self.queues;
        let clock = &queues.node.clock;
        let page_deadline = Deadline::after(clock, PAGE_TIME_MAX);
        let mut may_stop = false;
        loop {
            let step = Box::pin(self.step_for_call(page_deadline));
            let result = deadline.timeout(clock, step).await.map_err(|_| RouteError::NotReady)?;
            let has_ended = match result {
                Err(error) if error.is_loading() && may_stop => return Ok(self.into_job()),
                result => result?,
            };

            may_stop = has_advanced(self.job());
            let is_spent = self.read_bytes >= PAGE_BYTES || page_deadline.is_past(clock);
            if has_ended || (is_spent && may_stop) {
                return Ok(self.into_job());
            }
        }
    }

    /// Like [`Self::catch_up_and_step`], but also waits briefly for the archive.
    pub(crate) async fn step_for_call(&mut self, deadline: Deadline) -> Result<bool, QueueError> {
        let queues = self.queues;
        let clock = &queues.node.clock;
        let load_deadline = Deadline::after(clock, LOAD_TIMEOUT);
        loop {
            match self.catch_up_and_step(|_| Reuse::Unlikely, deadline).await {
                Err(error) if error.is_loading() && !load_deadline.is_past(clock) => {
                    let waited = load_deadline.timeout(clock, self.wait_after(&error)).await;
                    waited.unwrap_or(Ok(()))?;
                }
                result => return result,
            }
        }
    }

    /// Waits for the record or the index that a step has lacked.
    async fn wait_after(&mut self, error: &QueueError) -> Result<(), IndexError> {
        if let QueueError::Loading { offset } = *error {
            self.queues.reader.wait_for_load(self.handle.id(), offset).await;
            return Ok(());
        }
        Box::pin(self.queues.indexes.wait_for_delays(self.handle, self.needed.clone())).await
    }

    /// Like [`Self::step`], but indexes until the deadline. On a busy partition, the index is usually
    /// more than one of its steps behind.
    pub(crate) async fn catch_up_and_step(
        &mut self,
        reuse: fn(&J) -> Reuse,
        deadline: Deadline,
    ) -> Result<bool, QueueError> {
        loop {
            let result = self.step(reuse).await;
            let can_catch_up = result.as_ref().is_err_and(QueueError::is_indexing)
                && self.needed.end <= self.handle.last_stable();
            if !can_catch_up || deadline.is_past(&self.queues.node.clock) {
                return result;
            }
        }
    }

    /// Does a bounded amount of work, and returns whether the job has ended. The job keeps its
    /// progress after an error.
    async fn step(&mut self, reuse: fn(&J) -> Reuse) -> Result<bool, QueueError> {
        let bytes_before = self.read_bytes;
        let bytes_max = bytes_before.saturating_add(STEP_BYTES);
        let mut batch = None;
        loop {
            match self.run(batch).await? {
                Ok(()) => return Ok(true),
                Err(Need::Record(offset)) if self.read_bytes < bytes_max => {
                    let reuse = reuse(self.job());
                    let read =
                        self.queues.reader.batch(self.handle, offset, STEP_BYTES, reuse).await;
                    batch = match read {
                        // The log was trimmed after the job was created.
                        Err(QueueError::OffsetOutOfRange { .. }) => {
                            return Err(RouteError::NotReady.into());
                        }
                        // A page may end here, instead of waiting.
                        Err(QueueError::Loading { .. }) if self.read_bytes > bytes_before => break,
                        read => Some(read?),
                    };
                }
                Err(Need::Record(_) | Need::Pause) => break,
                // The index has accepted the offsets, but does not cover them.
                Err(Need::Index(_)) => return Err(RouteError::NotReady.into()),
                Err(Need::Failed(error)) => return Err(IndexError::from(error).into()),
            }
        }
        tokio::task::yield_now().await;
        Ok(false)
    }

    /// Runs the job on `batch` and the cache. It changes the thread only if it needs the index.
    async fn run(
        &mut self,
        batch: Option<Arc<IndexedRecords>>,
    ) -> Result<Result<(), Need>, IndexError> {
        let mut log = CachedLog {
            reader: Arc::clone(&self.queues.reader),
            partition: self.handle.id(),
            read_bytes: batch.as_ref().map_or(0, |batch| batch.size_bytes()),
            batch,
        };
        let mut result = self.job().run(&mut |offset| log.slot(offset), None);

        let mut granted = Vec::new();
        while let Err(Need::Index(needed)) = &result
            && !granted.contains(needed)
        {
            granted.push(needed.clone());
            self.needed = needed.clone();
            (result, log) = Box::pin(self.run_with_index(log)).await?;
        }
        self.read_bytes += log.read_bytes;
        Ok(result)
    }

    async fn run_with_index(
        &mut self,
        mut log: CachedLog,
    ) -> Result<(Result<(), Need>, CachedLog), IndexError> {
        // The job is shared, because an index that is not ready drops the closure.
        let loan = Arc::new(Loan::new(self.job.take()));
        let lent = Arc::clone(&loan);
        let run = move |rows: &DelayRows<'_>| -> Result<_, IndexError> {
            let result = lent
                .run(|job| job.run(&mut |offset| log.slot(offset), Some(rows)))
                .ok_or(RouteError::NotReady)?;
            if let Err(Need::Failed(error)) = result {
                // The index repairs itself when it sees this error.
                return Err(error.into());
            }
            Ok((result, log))
        };

        let indexes = &self.queues.indexes;
        let needed = self.needed.clone();
        let result = if self.is_paced {
            indexes.census(self.handle, needed, run).await
        } else {
            let lag = needed.end.get().saturating_sub(needed.start.get());
            let mut call = pin!(indexes.delays(self.handle, needed, run));
            if let Ok(result) = tokio::time::timeout(INDEX_TIMEOUT, &mut call).await {
                result
            } else if let Some(job) = loan.recall() {
                self.job = Some(job);
                return Err(IndexError::Indexing { lag });
            } else {
                call.await
            }
        };
        self.job = loan.end();
        result
    }
}

/// A job that a blocking thread may run once.
struct Loan<J> {
    job: Mutex<Option<J>>,
    /// Set by the thread or by a recall, whichever is first.
    is_claimed: AtomicBool,
}

impl<J> Loan<J> {
    fn new(job: Option<J>) -> Self {
        Self { job: Mutex::new(job), is_claimed: AtomicBool::new(false) }
    }

    fn claim(&self) -> bool {
        !self.is_claimed.swap(true, Ordering::SeqCst)
    }

    /// Returns `None` if the job was recalled.
    fn run<T>(&self, work: impl FnOnce(&mut J) -> T) -> Option<T> {
        if self.claim() { self.job.lock().as_mut().map(work) } else { None }
    }

    /// Takes the job back, unless the thread has started it. It never blocks.
    fn recall(&self) -> Option<J> {
        if self.claim() { self.end() } else { None }
    }

    fn end(&self) -> Option<J> {
        self.job.lock().take()
    }
}

/// The records that are available without a read.
struct CachedLog {
    reader: Arc<Reader>,
    partition: PartitionId,
    batch: Option<Arc<IndexedRecords>>,
    /// The size of the batches that were used.
    read_bytes: usize,
}

impl CachedLog {
    fn slot(&mut self, offset: Offset) -> Option<Slot> {
        if !self.batch.as_ref().is_some_and(|batch| batch.offsets().contains(&offset)) {
            let batch = self.reader.cached(self.partition, offset)?;
            self.read_bytes += batch.size_bytes();
            self.batch = Some(batch);
        }

        let batch = self.batch.as_ref()?;
        Some(match batch.get(offset) {
            Some(record) => Slot::Record(record),
            None if !batch.is_gap(offset) => Slot::Undecodable,
            // A batch that is only a header can cover billions of offsets.
            None if batch.is_empty() => Slot::Gap { end: batch.offsets().end },
            None => Slot::Gap { end: offset.plus(1) },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Loan;

    #[test]
    fn a_job_is_either_recalled_or_run() {
        let waiting = Loan::new(Some(1));
        assert_eq!(waiting.recall(), Some(1));
        assert_eq!(waiting.run(|job| *job), None);

        let started = Loan::new(Some(1));
        assert_eq!(started.run(|_| started.recall()), Some(None));
        assert_eq!(started.recall(), None);
        assert_eq!(started.end(), Some(1));
    }
}

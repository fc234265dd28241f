//! Jobs and steps that need records from the archive. No thread, and no lock of an index, is held
//! while they wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_node::ColdReader;
use quipu_node::error::RETRY_LATER;
use quipu_partition::ReadError;
use quipu_runtime::{Deadline, OnExit};
use quipu_types::Offset;
use tokio::sync::{Notify, Semaphore};

use crate::error::{IndexError, Result};
use crate::indexes::Indexes;
use crate::kind::IndexId;

/// Maximum number of cold steps in progress, which bounds their threads. The others wait in order.
const STEPS_MAX: usize = 8;
/// How long the failure of a step is reported. It exceeds the time that the next step needs to fail.
const FAILURE_SHOWN: Duration = Duration::from_secs(30);

/// The steps that wait for the archive, at most one per index.
pub(crate) struct ColdSteps {
    running: Mutex<BTreeSet<IndexId>>,
    turns: Semaphore,
    /// Each with the end of the time for which it is reported.
    failures: Mutex<BTreeMap<IndexId, (IndexError, Deadline)>>,
    /// Wakes the indexer, which continues with the records that a step has loaded.
    pub(crate) succeeded: Notify,
}

impl ColdSteps {
    pub(crate) fn new() -> Self {
        Self {
            running: Mutex::default(),
            turns: Semaphore::new(STEPS_MAX),
            failures: Mutex::default(),
            succeeded: Notify::new(),
        }
    }
}

impl Indexes {
    /// Runs a job on a blocking thread. After each [`IndexError::Cold`], it loads the missing data
    /// and runs the job again. The deadline bounds only the waits for the archive.
    pub async fn run_cold_job<T: Send + 'static>(
        self: &Arc<Self>,
        reader: &ColdReader,
        deadline: Option<Deadline>,
        job: impl Fn(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let indexes = Arc::clone(self);
        let read = move || match job(&indexes) {
            Err(IndexError::Cold { miss }) => Err(ReadError::Cold(*miss)),
            result => Ok(result),
        };

        match Box::pin(self.node.read(reader, deadline, read)).await {
            Ok(result) => result,
            // The errors of a load name no offset.
            Err(error) => Err(IndexError::of_log(Offset::ZERO, &error)),
        }
    }

    /// Repeats in the background a step that has returned [`IndexError::Cold`], unless the index has
    /// such a step already.
    pub(crate) fn start_cold_step(
        self: &Arc<Self>,
        id: IndexId,
        step: impl Fn(&Self) -> Result<()> + Send + 'static,
    ) {
        let is_new = self.cold_steps.running.lock().insert(id);
        if !is_new {
            return;
        }

        let indexes = Arc::clone(self);
        self.node.tasks.spawn("cold-step", OnExit::Log, async move {
            let reader = ColdReader::sequential("indexes");
            let turn = indexes.cold_steps.turns.acquire().await;
            let result = indexes.run_cold_job(&reader, None, step).await;
            drop(turn);
            indexes.end_cold_step(id, result).await;
        });
    }

    async fn end_cold_step(&self, id: IndexId, result: Result<()>) {
        let ColdSteps { running, failures, succeeded, .. } = &self.cold_steps;
        let clock = &self.node.clock;
        failures.lock().retain(|_, (_, shown_until)| !shown_until.is_past(clock));

        match result {
            Ok(()) | Err(IndexError::Indexing { .. } | IndexError::Route(_)) => {
                failures.lock().remove(&id);
                running.lock().remove(&id);
                succeeded.notify_one();
            }
            Err(error) => {
                let shown_until = Deadline::after(clock, FAILURE_SHOWN);
                failures.lock().insert(id, (error, shown_until));
                tokio::time::sleep(RETRY_LATER).await;
                running.lock().remove(&id);
            }
        }
    }

    /// Replaces [`IndexError::Cold`] with the failure of the index's last cold step, if it has failed.
    pub(crate) fn explain(&self, id: IndexId, error: IndexError) -> IndexError {
        if matches!(error, IndexError::Cold { .. })
            && let Some((failure, shown_until)) = self.cold_steps.failures.lock().get(&id)
            && !shown_until.is_past(&self.node.clock)
        {
            return failure.clone();
        }
        error
    }
}

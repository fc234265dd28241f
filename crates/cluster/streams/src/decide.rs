//! The leader's decision about a write.

use std::sync::Arc;

use quipu_indexes::StreamRows;
use quipu_node::Route;
use quipu_partition::{Slot, SlotCheck};
use quipu_runtime::Deadline;
use quipu_types::Offset;
use quipu_types::record::RecordHeader;
use quipu_types::stream::{Appended, Hold, StreamError, Write};
use tokio::sync::OwnedMutexGuard;

use crate::error::StreamsError;
use crate::streams::Streams;
use crate::{metrics, requests};

/// What to do with a write that is not rejected.
#[derive(Debug)]
pub enum Decision {
    /// The stream already has the events.
    Duplicate(Appended),
    /// Append [`Write::batch_with`] for `head` and `headers` with `check`, and decide again if
    /// apply refuses it.
    Propose {
        head: u64,
        headers: Vec<RecordHeader>,
        check: SlotCheck,
        /// The lock of the stream's slot. Hold it until the append completes. Correctness rests on
        /// `check`: the lock only keeps other writers from proposing appends that would be refused.
        lock: OwnedMutexGuard<()>,
    },
}

/// The result of comparing a write with its stream, unless the write is rejected.
enum Comparison {
    /// The stream already has the events, which were appended with this result.
    Duplicate(Appended),
    /// The write may follow the revision `head`. The index ended at `checked_at`.
    New { head: u64, headers: Vec<RecordHeader>, checked_at: Offset },
}

impl Streams {
    /// Compares a write with its stream, in a partition that this node leads. It has no effect.
    pub async fn decide(
        self: &Arc<Self>,
        route: &Route,
        write: &Arc<Write>,
        deadline: Deadline,
    ) -> Result<Decision, StreamsError> {
        let slot = Slot::of(write.stream());
        let clock = &self.node.clock;
        loop {
            self.node.led_shard(route.shard)?;
            let slot_mutex = self.write_lock(route.partition, slot);
            let Ok(lock) = deadline.timeout(clock, slot_mutex.lock_owned()).await else {
                return Err(StreamsError::Deadline);
            };
            if deadline.is_past(clock) {
                return Err(StreamsError::Deadline);
            }

            match self.compare(route, write, deadline).await {
                Ok(Comparison::Duplicate(earlier)) => return Ok(Decision::Duplicate(earlier)),
                Ok(Comparison::New { head, headers, checked_at }) => {
                    return Ok(Decision::Propose {
                        head,
                        headers,
                        check: SlotCheck { slot, checked_at },
                        lock,
                    });
                }
                Err(StreamsError::Rejected(_)) => drop(lock),
                Err(error) => return Err(error),
            }

            // A deposed leader lacks the newest events, which may overturn a rejection. The second
            // comparison takes no lock, so that it does not wait for all other writers again.
            self.confirm_leader(route.shard, deadline).await?;
            if let Err(error) = self.compare(route, write, deadline).await {
                if matches!(error, StreamsError::Rejected(StreamError::Conflict { .. })) {
                    metrics::count_conflict();
                }
                return Err(error);
            }
            // The rejection was overturned, so decide again under the lock.
        }
    }

    async fn compare(
        self: &Arc<Self>,
        route: &Route,
        write: &Arc<Write>,
        deadline: Deadline,
    ) -> Result<Comparison, StreamsError> {
        let write = Arc::clone(write);
        let now = self.node.cluster_time();
        let hold = write.affects_hold().then(|| self.hold(route, now));
        let compare = move |index: &StreamRows<'_>, _| {
            let head = index.head(write.stream())?;
            let stored_events = write
                .ids()
                .map(|id| index.find(write.stream(), id))
                .collect::<Result<Vec<_>, _>>()?;
            if let Some(earlier) = write.decide(head, &stored_events)? {
                return Ok(Comparison::Duplicate(earlier));
            }
            if let Some(hold) = hold
                && head.revision > 0
            {
                check_hold(index, &write, hold)?;
            }

            let headers = requests::admit(index, &write, head.revision, now)?;
            Ok(Comparison::New { head: head.revision, headers, checked_at: index.end() })
        };
        self.look_up(route, deadline, compare).await
    }
}

/// Checks a write to a stream that exists.
fn check_hold(index: &StreamRows<'_>, write: &Write, hold: Hold) -> Result<(), StreamsError> {
    let current = index.labelled(write.stream())?;
    let is_truncated = current.is_none() && index.offset(write.stream(), 1)?.is_none();
    Ok(hold.check(write, current.as_ref(), is_truncated)?)
}

//! The leader's decision about a write.

use std::sync::Arc;

use quipu_node::Route;
use quipu_partition::{Slot, SlotCheck};
use quipu_runtime::Deadline;
use quipu_types::Offset;
use quipu_types::stream::{Appended, StreamError, Write};
use tokio::sync::OwnedMutexGuard;

use crate::error::StreamsError;
use crate::index::Index;
use crate::metrics;
use crate::streams::Streams;

/// What to do with a write that is not rejected.
#[derive(Debug)]
pub enum Decision {
    /// The stream already has the events.
    Duplicate(Appended),
    /// Append [`Write::batch`] for `head` with `check`, and decide again if apply refuses it.
    Propose {
        head: u64,
        check: SlotCheck,
        /// Hold it until the append completes. It only spares others a check that would fail.
        lock: OwnedMutexGuard<()>,
    },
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
            let lock =
                Arc::clone(self.callers(route.partition).slots.lock().entry(slot).or_default());
            let lock = deadline.timeout(clock, lock.lock_owned()).await.ok();
            let lock = lock.filter(|_| !deadline.is_past(clock)).ok_or(StreamsError::Deadline)?;

            match self.compare(route, write, deadline).await {
                Ok((Some(earlier), ..)) => return Ok(Decision::Duplicate(earlier)),
                Ok((None, head, checked_at)) => {
                    return Ok(Decision::Propose {
                        head,
                        check: SlotCheck { slot, checked_at },
                        lock,
                    });
                }
                Err(StreamsError::Rejected(_)) => drop(lock),
                Err(error) => return Err(error),
            }

            // A deposed leader lacks the newest events, which may overturn a rejection. The second
            // comparison takes no lock, so that it does not wait for all other writers again.
            self.confirm(route.shard, deadline).await?;
            let compared = self.compare(route, write, deadline).await;
            if let Err(StreamsError::Rejected(StreamError::Conflict { .. })) = compared {
                metrics::count_conflict();
            }
            compared?;
        }
    }

    /// Returns the earlier result of a duplicate, the head, and the end of the index.
    async fn compare(
        self: &Arc<Self>,
        route: &Route,
        write: &Arc<Write>,
        deadline: Deadline,
    ) -> Result<(Option<Appended>, u64, Offset), StreamsError> {
        let write = Arc::clone(write);
        let compare = move |index: &Index, _| {
            let head = index.head(write.stream())?;
            let found: Result<Vec<_>, _> =
                write.ids().map(|id| index.find(write.stream(), id)).collect();
            Ok((write.decide(head, &found?)?, head.revision, index.end()))
        };
        self.look_up(route, deadline, compare).await
    }
}

//! The floor of a store's partition: the first offset of its oldest held stream.
//!
//! Apply knows no labels, so it cannot check a trim again. The floor is instead found in such a way
//! that no stream below it can be opened again. A leader allows a reopening only in the first half
//! of a hold. If the hold has ended when the search starts, that append was queued long before.
//! The search then waits for everything that is queued, however slow the disks are.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use quipu_indexes::StreamRows;
use quipu_node::error::RouteError;
use quipu_node::{Payload, Route, calls};
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_shard::{Outcome, PartitionControl};
use quipu_types::stream::Hold;
use quipu_types::{Offset, PartitionId, TimestampMs};

use crate::error::StreamsError;
use crate::streams::Streams;

impl Streams {
    /// Serves [`calls::STREAM_FLOOR`].
    pub fn serve_peers(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        self.node.on_call(calls::STREAM_FLOOR, move |node, payload| {
            let streams = weak.upgrade();
            async move {
                let streams = streams.ok_or("the node is shutting down")?;
                let (partition, to) =
                    <(PartitionId, Offset)>::decode(payload).ok_or("the payload is not a trim")?;
                match Box::pin(streams.floor(partition, to, node.commit_deadline())).await {
                    Ok(floor) => Ok(floor.encode()),
                    Err(error) => Err(error.to_string()),
                }
            }
        });
    }

    /// The floor of a partition that this node leads, if a trim to `to` would pass it. `to` must not
    /// exceed the high watermark.
    pub async fn floor(
        self: &Arc<Self>,
        partition: PartitionId,
        to: Offset,
        deadline: Deadline,
    ) -> Result<Option<Offset>, StreamsError> {
        let route = self.route_to_store(partition, deadline).await?;
        // Without a trusted time, no hold ends.
        let trusted_time = self.node.trusted_time().unwrap_or_default();
        let hold = self.hold(&route, trusted_time.min(self.node.cluster_time()));

        let inspect = |index: &StreamRows<'_>, handle: PartitionHandle| {
            Ok((handle.progress().log_start(), index.end(), index.has_labels()?))
        };
        let (start, end, has_labels) = self.look_up(&route, deadline, inspect).await?;
        if end < to {
            return Err(RouteError::NotReady.into());
        }
        if !has_labels {
            return Ok(None);
        }

        // Once retention has reached a held stream, its passes cost no commit.
        let first_record = start..start.plus(1).min(to);
        if let Some(floor) = self.first_held(&route, first_record, hold, deadline).await? {
            return Ok(Some(floor));
        }
        self.wait_for_queued_appends(&route, deadline).await?;
        self.first_held(&route, start..to, hold, deadline).await
    }

    pub(crate) fn hold(&self, route: &Route, now: TimestampMs) -> Hold {
        Hold::new(self.node.image().effective(&route.topic).lifetime().retention_ms, now)
    }

    /// Commits a command without an effect, which also confirms the leader.
    async fn wait_for_queued_appends(
        &self,
        route: &Route,
        deadline: Deadline,
    ) -> Result<(), StreamsError> {
        let shard = self.node.led_shard(route.shard)?;
        let command = PartitionControl::Trim { partition: route.partition, to: Offset::ZERO };
        match shard.control_as_leader(command, deadline).await {
            Ok(Outcome::Trimmed(_)) => Ok(()),
            Ok(_) => Err(RouteError::NotReady.into()),
            Err(_) => Err(StreamsError::Unconfirmed),
        }
    }

    async fn first_held(
        self: &Arc<Self>,
        route: &Route,
        mut offsets: Range<Offset>,
        hold: Hold,
        deadline: Deadline,
    ) -> Result<Option<Offset>, StreamsError> {
        loop {
            let search = move |index: &StreamRows<'_>, _: PartitionHandle| {
                index.first_held(offsets.clone(), hold).map_err(StreamsError::Index)
            };
            offsets = match self.look_up(route, deadline, search).await? {
                ControlFlow::Break(floor) => return Ok(floor),
                ControlFlow::Continue(rest) => rest,
            };
        }
    }
}

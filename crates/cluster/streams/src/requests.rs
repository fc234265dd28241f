//! The lookups for requests, and for the callers that send them.

use std::sync::Arc;

use quipu_indexes::StreamRows;
use quipu_node::Route;
use quipu_runtime::Deadline;
use quipu_types::TimestampMs;
use quipu_types::record::RecordHeader;
use quipu_types::stream::{Label, StreamError, Write, request};

use crate::error::StreamsError;
use crate::streams::Streams;

/// What can be said about a stream without showing an event.
#[derive(Debug)]
pub struct Status {
    /// The last revision, or 0 if the stream does not exist.
    pub head: u64,
    pub label: Option<Label>,
    /// Whether the stream was started by a request of the caller.
    pub is_own: bool,
}

impl Streams {
    /// The status of a stream for the principal `caller`. It sees every acknowledged write.
    pub async fn status(
        self: &Arc<Self>,
        route: &Route,
        stream: &str,
        caller: &str,
        deadline: Deadline,
    ) -> Result<Status, StreamsError> {
        self.confirm_leader(route.shard, deadline).await?;
        let stream = stream.to_owned();
        let starts = request::allowance(caller, request::START);
        let find = move |index: &StreamRows<'_>, _| {
            let head = index.head(&stream)?;
            if head.is_deleted {
                let deleted = StreamError::Deleted { stream: stream.clone() };
                return Err(StreamsError::Rejected(deleted));
            }

            let label = index.label(&stream)?;
            let is_own = index.used_units(&stream, &starts)? > 0;
            Ok(Status { head: head.revision, label, is_own })
        };
        self.look_up(route, deadline, find).await
    }
}

/// Decides whether a request may follow the revision `head`, and returns the headers that it gets.
/// Any other write gets none.
pub(crate) fn admit(
    index: &StreamRows<'_>,
    write: &Write,
    head: u64,
    now: TimestampMs,
) -> Result<Vec<RecordHeader>, StreamsError> {
    let Some(allowance) = write.allowance() else { return Ok(Vec::new()) };
    let labelled = index.labelled(write.stream())?;
    let used_units = index.used_units(write.stream(), allowance)?;
    Ok(write.admit_request(head, labelled.as_ref(), used_units, now)?)
}

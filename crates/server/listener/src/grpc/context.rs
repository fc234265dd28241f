//! The context passed to every handler.

use std::time::Duration;

use quipu_broker::{Caller, metrics};
use quipu_connections::ConnectionHandle;
use quipu_runtime::{Deadline, TaskGroup};
use quipu_types::TopicId;
use tonic::{Request, Status};

use crate::config::{CALL_TIMEOUT_DEFAULT, CALL_TIMEOUT_MAX};
use crate::memory::RequestMemory;
use crate::spans::{CompletedRequest, Spans};

/// The state that all connections share.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    pub(crate) memory: RequestMemory,
    pub(crate) spans: Spans,
    pub(crate) tasks: TaskGroup,
}

/// The state that the handler of one call needs.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) caller: Caller,
    pub(crate) memory: RequestMemory,
    pub(crate) spans: Spans,
    pub(crate) tasks: TaskGroup,
}

impl Shared {
    /// The context for one call, tied to its caller and its connection.
    pub(crate) fn context_for<T>(&self, request: &Request<T>) -> Result<Context, Status> {
        let Some(caller) = request.extensions().get::<Caller>().cloned() else {
            return Err(Status::internal("the call was not authenticated"));
        };
        let connection = request.extensions().get::<ConnectionHandle>().cloned();
        let memory = self.memory.for_connection(connection);
        Ok(Context { caller, memory, spans: self.spans.clone(), tasks: self.tasks.clone() })
    }
}

impl Context {
    /// Records the metrics and spans of a completed request on the given partitions.
    pub(crate) fn record_request(
        &self,
        request: CompletedRequest<'_>,
        partitions: impl Iterator<Item = (TopicId, u32)>,
    ) {
        metrics::request(request.api, request.code, request.duration);
        self.spans.add(self.caller.broker(), request, partitions);
    }

    /// The time since an earlier reading of the monotonic clock.
    pub(crate) fn elapsed_since(&self, started_at: Duration) -> Duration {
        self.caller.clock().monotonic().saturating_sub(started_at)
    }

    /// The deadline of a call whose request specifies `timeout_ms`; 0 means the default.
    pub(crate) fn deadline(&self, timeout_ms: u32) -> Deadline {
        Deadline::after(self.caller.clock(), call_timeout(timeout_ms))
    }
}

fn call_timeout(timeout_ms: u32) -> Duration {
    match timeout_ms {
        0 => CALL_TIMEOUT_DEFAULT,
        ms => Duration::from_millis(u64::from(ms)).min(CALL_TIMEOUT_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_without_a_timeout_gets_one_and_a_long_one_is_cut() {
        assert_eq!(call_timeout(0), CALL_TIMEOUT_DEFAULT);
        assert_eq!(call_timeout(1), Duration::from_millis(1));
        assert_eq!(call_timeout(u32::MAX), CALL_TIMEOUT_MAX);
    }
}

//! The context passed to every handler.

use std::time::Duration;

use quipu_broker::{Broker, metrics};
use quipu_connections::ConnectionHandle;
use quipu_runtime::{Deadline, TaskGroup};
use quipu_types::TopicId;
use tonic::Request;

use crate::config::{CALL_TIMEOUT_DEFAULT, CALL_TIMEOUT_MAX};
use crate::memory::RequestMemory;
use crate::spans::{CompletedRequest, Spans};

/// The state that handlers need. It is shared by all connections.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) broker: Broker,
    pub(crate) memory: RequestMemory,
    pub(crate) spans: Spans,
    pub(crate) tasks: TaskGroup,
}

impl Context {
    /// The context for one request, tied to that request's connection.
    pub(crate) fn of<T>(&self, request: &Request<T>) -> Self {
        let connection = request.extensions().get::<ConnectionHandle>().cloned();
        Self { memory: self.memory.of(connection), ..self.clone() }
    }

    /// Records the metrics and spans of a completed request on the given partitions.
    pub(crate) fn answered(
        &self,
        answered: CompletedRequest<'_>,
        partitions: impl Iterator<Item = (TopicId, u32)>,
    ) {
        metrics::request(answered.api, answered.code, answered.took);
        self.spans.add(&self.broker, answered, partitions);
    }

    /// The deadline of a call whose request specifies `timeout_ms`; 0 means the default.
    pub(crate) fn deadline(&self, timeout_ms: u32) -> Deadline {
        Deadline::after(self.broker.clock(), call_timeout(timeout_ms))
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

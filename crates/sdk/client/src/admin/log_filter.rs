//! The log filter of a running node.

use std::time::Duration;

use quipu_proto::v1;
use quipu_types::NodeId;

use super::Admin;
use crate::Result;
use crate::call::Target;

impl Admin {
    /// Adds a filter, such as `debug` or `quipu_consensus=trace`, to the configured `log.filter` of
    /// one node, and returns the whole filter in effect. It replaces the filter of an earlier call,
    /// and ends after `duration` (1 s to 24 h) or at a restart. An empty filter restores the
    /// configured one.
    ///
    /// # Errors
    /// `INVALID_CONFIG`, or if that node does not respond.
    pub async fn set_log_filter(
        &self,
        node: NodeId,
        filter: &str,
        duration: Duration,
    ) -> Result<String> {
        let action = format!("set the log filter of node {node}");
        let duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let request = v1::SetLogFilterRequest { filter: filter.to_owned(), duration_ms };
        let (response, _) = self.shared.call_on(Target::Only(node), action, request).await?;
        Ok(response.filter)
    }
}

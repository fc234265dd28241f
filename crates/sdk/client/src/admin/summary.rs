//! The messages of [`Admin::summaries`].

use std::time::Duration;

pub use quipu_proto::v1::{
    Chart, ChartRequest, GroupLoad, Rate, SummaryRequest, SummaryResponse, TopicLag, TopicLoad,
    Trouble,
};
use quipu_types::{Effect, NodeId};

use super::Admin;
use crate::call::Target;
use crate::{Error, Result, TimeoutError, refresh};

impl Admin {
    /// Queries all live nodes concurrently for the figures of the partitions and groups that they
    /// lead. Returns the responses, and the nodes that are down or did not respond within `wait`.
    ///
    /// # Errors
    /// If no node responds, or one rejects the request.
    pub async fn summaries(
        &self,
        request: SummaryRequest,
        wait: Duration,
    ) -> Result<(Vec<SummaryResponse>, Vec<u64>)> {
        // Query a node, because the set of live nodes may have changed since the last periodic
        // refresh.
        let (from, metadata) = refresh::from_any_node(&self.shared, Vec::new()).await?;
        self.shared.view.merge(&metadata, &from)?;

        let mut silent_nodes: Vec<u64> = metadata.nodes.iter().map(|node| node.node_id).collect();
        let nodes: Vec<NodeId> = self.shared.view.load().live_nodes().collect();
        let calls = nodes.into_iter().map(|node| {
            let call = self.shared.once(Target::Only(node), request.clone());
            async move { (node, tokio::time::timeout(wait, call).await) }
        });

        let mut responses = Vec::new();
        let mut last_error = None;
        for (node, result) in futures::future::join_all(calls).await {
            let Ok(result) = result else {
                // The call timed out.
                self.shared.view.mark_node_unresponsive(node);
                continue;
            };
            match result {
                Ok((response, _)) => {
                    silent_nodes.retain(|it| *it != node.get());
                    responses.push(response);
                }
                Err(error) if error.is_unavailable() => last_error = Some(error),
                Err(error) => return Err(error),
            }
        }

        if responses.is_empty() {
            let action = "summarize the cluster".to_owned();
            let effect = Effect::None;
            let timeout = TimeoutError { action, waited: wait, attempts: 1, effect, last: None };
            return Err(last_error.unwrap_or_else(|| Error::timeout(timeout)));
        }
        Ok((responses, silent_nodes))
    }
}

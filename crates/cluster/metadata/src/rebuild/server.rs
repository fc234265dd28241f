//! The server side of a rebuild request, which any node of the cluster can handle.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::Consensus;
use quipu_runtime::{Clock, Deadline};
use quipu_types::{NodeId, OperationError, ReplicaId, Retry, ShardId};

use super::request::{RebuildRequest, RebuildResponse};
use crate::calls;
use crate::command::{Command, NodeRebuild, Outcome};
use crate::error::MetadataError;
use crate::handle::Metadata;

/// Timeout for handling one request. The requesting node waits slightly longer.
pub(super) const HANDLER_TIMEOUT: Duration = Duration::from_secs(8);

/// Registers the handler for rebuild requests.
pub(crate) fn serve(consensus: &Arc<Consensus>, metadata: &Metadata, clock: &Clock) {
    calls::serve_confirmations(consensus, clock);

    // Use weak references, because `Consensus` owns the handler.
    let weak = Arc::downgrade(consensus);
    let metadata = metadata.downgrade();
    let clock = clock.clone();
    let handler = move |from: NodeId, payload: Bytes| {
        let weak = weak.clone();
        let metadata = metadata.clone();
        let clock = clock.clone();
        async move {
            let rebuild_request =
                RebuildRequest::decode(&payload).ok_or("the payload is not a rebuild request")?;
            let metadata = metadata.upgrade().ok_or("the node is shutting down")?;
            let rebuild_handler =
                RebuildHandler { consensus: weak, metadata, clock, from, rebuild_request };
            Ok(rebuild_handler.respond().await.encode())
        }
    };
    consensus.on_call(calls::REBUILD, Arc::new(handler));
}

/// One rebuild request, its sender, and the context needed to handle it.
struct RebuildHandler {
    consensus: Weak<Consensus>,
    metadata: Metadata,
    clock: Clock,
    from: NodeId,
    rebuild_request: RebuildRequest,
}

impl RebuildHandler {
    async fn respond(&self) -> RebuildResponse {
        let deadline = Deadline::after(&self.clock, HANDLER_TIMEOUT);
        match self.decide(deadline).await {
            Ok(Some(replica)) => RebuildResponse::Granted { replica },
            Ok(None) => RebuildResponse::Possible,
            Err(refused) => refused,
        }
    }

    /// Returns the node's new replica id, or `None` after a dry run. The error is the refusal to
    /// send.
    async fn decide(&self, deadline: Deadline) -> Result<Option<ReplicaId>, RebuildResponse> {
        // Start with a dry run in the metadata group. The local image may be stale, but it is
        // current once the dry run has returned.
        self.propose(None, deadline).await?;

        let image = self.metadata.image();
        let shards: BTreeSet<ShardId> =
            image.shards_on(self.from).map(|(shard, _)| shard).collect();
        // A test can plant a deliberate bug that skips this check.
        if !quipu_failpoint::is_planted("plant.rebuild.without-majority") {
            let Some(consensus) = self.consensus.upgrade() else {
                return Err(temporary_refusal("this node is stopping".to_owned()));
            };
            for shard in &shards {
                calls::confirm_majority(&consensus, &self.clock, *shard, self.from, deadline)
                    .await
                    .map_err(temporary_refusal)?;
            }
        }
        if !self.rebuild_request.is_in_earnest {
            return Ok(None);
        }

        quipu_failpoint::hit("metadata.rebuild.grant.before");
        let granted = self.propose(Some(shards), deadline).await?;
        quipu_failpoint::hit("metadata.rebuild.grant.after");
        Ok(granted)
    }

    async fn propose(
        &self,
        shards: Option<BTreeSet<ShardId>>,
        deadline: Deadline,
    ) -> Result<Option<ReplicaId>, RebuildResponse> {
        let RebuildRequest { directory, incarnation, .. } = self.rebuild_request;
        let request = NodeRebuild { node: self.from, directory, incarnation, shards };
        match self.metadata.propose(Command::RebuildNode(request), deadline).await {
            Ok(Outcome::NodeRebuilding { replica }) => Ok(replica),
            Ok(_) => Err(temporary_refusal(
                "the metadata group responded to a different request".to_owned(),
            )),
            Err(error) => {
                let is_final = matches!(&error, MetadataError::Refused(refusal)
                    if refusal.retry() == Retry::Never);
                Err(RebuildResponse::Refused { why: error.to_string(), is_final })
            }
        }
    }
}

fn temporary_refusal(why: String) -> RebuildResponse {
    RebuildResponse::Refused { why, is_final: false }
}

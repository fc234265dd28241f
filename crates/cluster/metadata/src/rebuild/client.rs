//! The client side of a rebuild request, run by a node that has opened only its identity.

use std::sync::Arc;
use std::time::Duration;

use quipu_consensus::{CallError, Consensus};
use quipu_runtime::{Clock, Deadline};
use quipu_types::{NodeId, ReplicaId};

use super::request::{RebuildRequest, RebuildResponse};
use super::server::HANDLER_TIMEOUT;
use crate::calls;
use crate::identity::Identity;

/// Pause between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(250);
/// Timeout of one request. It exceeds the handler's timeout so that the handler's error message is
/// not lost.
const REQUEST_TIMEOUT: Duration = HANDLER_TIMEOUT.saturating_add(Duration::from_secs(2));
/// How long a node keeps retrying, which is enough for an election to finish. Restarting the node
/// repeats the request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a node was not granted new replicas.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRebuilt {
    /// There is no other node to copy the data from.
    #[error("cluster.bootstrap lists no other node to rebuild this one from")]
    Alone,
    /// The cluster rejected the request.
    #[error("{0}")]
    Refused(String),
    /// No node approved the request in time.
    #[error("no majority of the metadata group responded within {} s: {why}", wait.as_secs())]
    NoAnswer {
        /// The last node's response, or the reason it did not respond.
        why: String,
        /// How long the request was retried.
        wait: Duration,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    DryRun,
    Rebuild,
}

/// Sends a node's rebuild requests to its peers.
#[derive(Debug)]
pub struct RebuildClient {
    identity: Identity,
    consensus: Arc<Consensus>,
    clock: Clock,
    peers: Vec<NodeId>,
}

impl RebuildClient {
    /// Prepares requests to the nodes in `bootstrap`. `consensus` must have no Raft group open.
    ///
    /// # Errors
    /// `Alone` if there is no other node.
    pub fn new(
        identity: Identity,
        consensus: Arc<Consensus>,
        clock: Clock,
        bootstrap: &[(NodeId, String)],
    ) -> Result<Self, NotRebuilt> {
        let own_id = identity.node();
        let peers: Vec<NodeId> =
            bootstrap.iter().map(|(node, _)| *node).filter(|node| *node != own_id).collect();
        if peers.is_empty() {
            return Err(NotRebuilt::Alone);
        }

        for peer in &peers {
            consensus.connect_peer(*peer);
        }
        Ok(Self { identity, consensus, clock, peers })
    }

    /// Dry run: checks whether the node could get new replicas, without changing anything.
    ///
    /// # Errors
    /// [`NotRebuilt`], whose message gives the reason.
    pub async fn dry_run(&self) -> Result<(), NotRebuilt> {
        self.send_with_retries(Mode::DryRun).await.map(drop)
    }

    /// Requests new replicas for the node. Returns its new replica id in the metadata group.
    ///
    /// # Errors
    /// [`NotRebuilt`]. The request may have been granted anyway, so the old replicas must not be
    /// opened after this call.
    pub async fn request_replicas(&self) -> Result<ReplicaId, NotRebuilt> {
        let replica = self.send_with_retries(Mode::Rebuild).await?;
        replica.ok_or_else(|| {
            NotRebuilt::Refused("the response was to a different request".to_owned())
        })
    }

    async fn send_with_retries(&self, mode: Mode) -> Result<Option<ReplicaId>, NotRebuilt> {
        let deadline = Deadline::after(&self.clock, RETRY_TIMEOUT);
        let mut last_reason = "no other node responded".to_owned();
        loop {
            for peer in &self.peers {
                match self.send_to_peer(*peer, mode).await {
                    Ok(RebuildResponse::Possible) => return Ok(None),
                    Ok(RebuildResponse::Granted { replica }) => return Ok(Some(replica)),
                    Ok(RebuildResponse::Refused { why, is_final: true }) => {
                        return Err(NotRebuilt::Refused(why));
                    }
                    Ok(RebuildResponse::Refused { why, is_final: false }) => {
                        update_reason(&mut last_reason, why)
                    }
                    Err(error) => {
                        tracing::debug!(node = %peer, %error, "no response");
                        if let Some(why) = self.rejection_reason() {
                            update_reason(&mut last_reason, why);
                        }
                    }
                }
            }

            if deadline.is_past(&self.clock) {
                return Err(NotRebuilt::NoAnswer { why: last_reason, wait: RETRY_TIMEOUT });
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn send_to_peer(&self, peer: NodeId, mode: Mode) -> Result<RebuildResponse, CallError> {
        let rebuild_request = RebuildRequest {
            directory: self.identity.directory(),
            incarnation: self.identity.incarnation(),
            should_commit: mode == Mode::Rebuild,
        };

        let deadline = Deadline::after(&self.clock, REQUEST_TIMEOUT);
        let call = self.consensus.call(peer, calls::REBUILD, rebuild_request.encode(), deadline);
        let response = RebuildResponse::decode(&call.await?);
        response.ok_or_else(|| CallError::Refused("its response has an unknown format".to_owned()))
    }

    /// Why a peer rejects this node, if any peer does.
    fn rejection_reason(&self) -> Option<String> {
        let mut peers = self.consensus.peers().into_iter();
        peers.find_map(|peer| Some(format!("node {}: {}", peer.node, peer.rejected_by?)))
    }
}

/// Stores the reason for waiting, and logs it if it differs from the previous one.
fn update_reason(last_reason: &mut String, why: String) {
    if *last_reason != why {
        tracing::warn!(%why, "this node is not rebuilt yet; retrying");
        *last_reason = why;
    }
}

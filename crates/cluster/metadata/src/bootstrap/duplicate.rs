//! Detects another process that is running as this node.
//!
//! A copy of a data directory contains only the votes and acknowledgements made before it was
//! copied. If a process on the copy voted alongside the original process, data acknowledged since
//! the copy could be lost. Before a member opens any replica, it therefore probes its own addresses
//! and checks whether the other nodes reject it. Nodes reject the second of two processes that have
//! the same node id.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_consensus::{PeerStatus, ProbeResult, Rejection};

use super::error::BootstrapError;
use super::phase::Phase;
use super::{Node, PERMANENT_REJECTION_AFTER};
use crate::replica::Images;

/// How long to wait for the first connection attempt to every other node.
const FIRST_ATTEMPTS_WAIT: Duration = Duration::from_secs(3);
/// Pause between two checks.
const PAUSE: Duration = Duration::from_millis(100);

impl Node {
    /// Waits until no other process responds as this node. The other nodes need a moment to notice
    /// that a previous process has exited.
    pub(super) async fn wait_until_no_duplicate(
        &self,
        images: &Images,
        phase: &mut Phase<'_>,
    ) -> Result<(), BootstrapError> {
        let begun = self.clock.monotonic();
        let passed = || self.clock.monotonic().saturating_sub(begun);
        while passed() < FIRST_ATTEMPTS_WAIT
            && !self.consensus.peers().iter().all(PeerStatus::is_tried)
        {
            tokio::time::sleep(PAUSE / 10).await;
        }

        while let Some(duplicate) = self.find_duplicate(images).await {
            match duplicate {
                DuplicateProcess::Responding(why) if passed() >= PERMANENT_REJECTION_AFTER => {
                    return Err(BootstrapError::Duplicate { why });
                }
                DuplicateProcess::Responding(why) => {
                    phase.enter(format!("waiting for another process: {why}"))
                }
                DuplicateProcess::Silent(address) => phase.enter(format!(
                    "waiting for another process: something accepts connections at this node's \
                     address {address} but does not respond; if it is a hung earlier process of \
                     this node, terminate it"
                )),
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    async fn find_duplicate(&self, images: &Images) -> Option<DuplicateProcess> {
        let peers = self.consensus.peers().into_iter();
        let mut rejections = peers.filter_map(|peer| peer.rejected_by);
        if let Some(why) = rejections.find(Rejection::is_duplicate) {
            return Some(DuplicateProcess::Responding(why));
        }

        let own = self.identity.node();
        let registered = images.image().nodes.get(&own).map(|record| record.address_peer.clone());
        let configured = self.settings.bootstrap.iter().filter(|(node, _)| *node == own);
        let configured = configured.map(|(_, address)| address.clone());
        let addresses: BTreeSet<String> = registered
            .into_iter()
            .chain(configured)
            .chain([self.settings.address_peer.clone()])
            .filter(|address| !address.is_empty())
            .collect();

        for address in addresses {
            match self.consensus.probe_own_address(address.clone()).await {
                ProbeResult::NoRival => {}
                ProbeResult::Silent => return Some(DuplicateProcess::Silent(address)),
                ProbeResult::Rival(why) => return Some(DuplicateProcess::Responding(why)),
            }
        }
        None
    }
}

/// Another process that occupies this node's id or address.
enum DuplicateProcess {
    /// The process identifies itself as this node, or another node reports that such a process
    /// exists.
    Responding(Rejection),
    /// The process at this address accepts connections but does not respond.
    Silent(String),
}

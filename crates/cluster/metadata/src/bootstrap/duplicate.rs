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
const FIRST_ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(3);
/// How often to check whether those attempts have finished.
const FIRST_ATTEMPTS_POLL: Duration = Duration::from_millis(10);
/// Pause between two checks for another process.
const PAUSE: Duration = Duration::from_millis(100);

impl Node {
    /// Waits until no other process responds as this node. The other nodes need a moment to notice
    /// that a previous process has exited.
    pub(super) async fn wait_until_no_duplicate(
        &self,
        images: &Images,
        phase: &mut Phase<'_>,
    ) -> Result<(), BootstrapError> {
        let started_at = self.clock.monotonic();
        let elapsed = || self.clock.monotonic().saturating_sub(started_at);
        while elapsed() < FIRST_ATTEMPTS_TIMEOUT
            && !self.consensus.peers().iter().all(PeerStatus::is_tried)
        {
            tokio::time::sleep(FIRST_ATTEMPTS_POLL).await;
        }

        while let Some(duplicate) = self.find_duplicate(images).await {
            match duplicate {
                DuplicateProcess::Responding(why) if elapsed() >= PERMANENT_REJECTION_AFTER => {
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
        let mut rejections = self.consensus.peers().into_iter().filter_map(|peer| peer.rejected_by);
        if let Some(why) = rejections.find(Rejection::is_duplicate) {
            return Some(DuplicateProcess::Responding(why));
        }

        for address in self.own_addresses(images) {
            match self.consensus.probe_own_address(address.clone()).await {
                ProbeResult::NoRival => {}
                ProbeResult::Silent => return Some(DuplicateProcess::Silent(address)),
                ProbeResult::Rival(why) => return Some(DuplicateProcess::Responding(why)),
            }
        }
        None
    }

    /// The peer addresses of this node: the advertised, the registered and the listed one.
    fn own_addresses(&self, images: &Images) -> BTreeSet<String> {
        let own_id = self.identity.node();
        let mut addresses = BTreeSet::from([self.settings.address_peer.clone()]);
        if let Some(record) = images.image().nodes.get(&own_id) {
            addresses.insert(record.address_peer.clone());
        }
        for (node, address) in &self.settings.bootstrap {
            if *node == own_id {
                addresses.insert(address.clone());
            }
        }
        addresses.retain(|address| !address.is_empty());
        addresses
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

//! Confirms that this node's metadata is up to date.
//!
//! A node learns of a change shortly after the controller makes it. Because of this delay, the
//! node's own image is not enough to conclude that a topic or a partition does not exist. Before
//! the node reports that or acts on it, it requests the controller's current version (a
//! linearizable read, Raft §6.4) and waits until its own image reaches that version.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_access::AccessError;
use quipu_metadata::{Image, wait_while};
use quipu_runtime::Deadline;
use quipu_types::{MetadataVersion, PartitionId, ShardId, TopicId};
use tokio::sync::Semaphore;

use crate::{Known, Node, Payload, calls};

/// Minimum interval between paced requests to the controller, regardless of the number of callers.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Timeout of a metadata refresh for read-only requests while there is no controller.
const READER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Timeout of a metadata refresh for read-only requests while there is a controller, but it lacks a
/// majority, or the metadata is stuck.
const READER_WAIT_MAX_WITH_CONTROLLER: Duration = Duration::from_secs(5);
/// Timeout of a confirmation.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How often a confirmation checks that it is only slow.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The metadata counts as stuck once confirmations have been late for this long without a new
/// image, for example because a disk hangs.
const STUCK_AFTER: Duration = Duration::from_secs(20);

/// A series of late confirmations, with times on the monotonic clock.
#[derive(Debug)]
pub(crate) struct Delay {
    version: MetadataVersion,
    first_at: Duration,
    last_at: Duration,
}

impl Delay {
    const fn new(version: MetadataVersion, now: Duration) -> Self {
        Self { version, first_at: now, last_at: now }
    }

    /// Adds a late confirmation, and returns how long the series has lasted.
    fn extend(&mut self, version: MetadataVersion, now: Duration) -> Duration {
        if version != self.version || now.saturating_sub(self.last_at) >= STUCK_AFTER {
            *self = Self::new(version, now);
        }
        self.last_at = now;
        now.saturating_sub(self.first_at)
    }
}

/// Allows one request to the controller at a time. The response to a request serves all callers
/// that arrived before that request was sent.
#[derive(Debug)]
pub(crate) struct Freshness {
    request_slot: Semaphore,
    is_paced: bool,
    /// When the last successful request was sent, on the monotonic clock, and its response.
    latest: Mutex<Option<(Duration, MetadataVersion)>>,
}

impl Default for Freshness {
    fn default() -> Self {
        Self { request_slot: Semaphore::new(1), is_paced: true, latest: Mutex::default() }
    }
}

impl Freshness {
    pub(crate) fn unpaced() -> Self {
        Self { is_paced: false, ..Self::default() }
    }
}

impl Node {
    /// The semaphore that allows one request to the controller at a time. While a test holds its
    /// permit, confirmations wait.
    #[cfg(feature = "sim")]
    pub fn confirmation_turn(&self) -> &Semaphore {
        &self.freshness.request_slot
    }

    /// Returns an image that contains all these topics, or that is confirmed to be recent enough to
    /// prove their absence.
    pub async fn image_with_topics(
        &self,
        topics: impl Iterator<Item = TopicId> + Clone,
        deadline: Deadline,
    ) -> Known {
        let is_known =
            |image: &Image| topics.clone().all(|topic| image.topic_by_id(&topic).is_some());
        self.image_in_which(is_known, deadline).await
    }

    /// Returns an image that places all these partitions, or that is confirmed to be recent enough
    /// to prove their absence.
    pub async fn image_with_partitions(
        &self,
        partitions: impl Iterator<Item = PartitionId> + Clone,
        deadline: Deadline,
    ) -> Known {
        let is_placed =
            |image: &Image| partitions.clone().all(|partition| image.shard_of(partition).is_some());
        self.image_in_which(is_placed, deadline).await
    }

    async fn image_in_which(
        &self,
        is_sufficient: impl Fn(&Image) -> bool,
        deadline: Deadline,
    ) -> Known {
        let image = self.image();
        if is_sufficient(&image) {
            return Known { image, is_confirmed: true };
        }
        let is_confirmed = self.confirm_image(deadline).await;
        Known { image: self.image(), is_confirmed }
    }

    /// Waits until this node's metadata is up to date, so that an admin read sees all earlier
    /// changes, made by any client through any node. If there is no controller, returns after a
    /// short wait, and the read uses the local image.
    ///
    /// # Errors
    /// `Unconfirmed` if the metadata is only slow or this node is stopping, so that a retry will see
    /// those changes.
    pub async fn confirm_for_reader(&self, deadline: Deadline) -> Result<(), AccessError> {
        let clock = &self.clock;
        let after = |wait: Duration| deadline.earlier(Deadline::after(clock, wait));
        let deadline_without_controller = after(READER_WAIT_MAX);
        let deadline_with_controller = after(READER_WAIT_MAX_WITH_CONTROLLER);
        let deadline_if_slow = after(WAIT_MAX);

        let mut confirm_by = deadline_if_slow;
        while !self.confirm_image(confirm_by).await {
            let is_slow = self.is_confirmation_slow();
            confirm_by = if is_slow { deadline_if_slow } else { deadline_with_controller };
            let has_controller = self.leader_of(ShardId::METADATA).is_some();
            let give_up_at = if has_controller { confirm_by } else { deadline_without_controller };
            if give_up_at.is_past(clock) {
                let can_retry = self.can_retry_confirm();
                return if can_retry { Err(AccessError::Unconfirmed) } else { Ok(()) };
            }
            tokio::time::sleep(INTERVAL_MIN).await;
        }
        Ok(())
    }

    /// After a failed confirmation, whether a client's retry can expect one: the metadata is only
    /// slow, or this node is stopping and the retry will reach another. The local image must then
    /// not decide against the request.
    pub fn can_retry_confirm(&self) -> bool {
        self.consensus.has_announced_stop() || self.is_confirmation_slow()
    }

    /// Records that a confirmation is late, and returns whether the metadata is only slow, rather
    /// than unavailable or stuck.
    fn is_confirmation_slow(&self) -> bool {
        let controller = self.leader_of(ShardId::METADATA);
        let is_reachable = controller.is_some_and(|node| self.consensus.is_alive(node));
        if !is_reachable || !self.can_commit(ShardId::METADATA) {
            return false;
        }

        let version = self.image().version;
        let now = self.clock.monotonic();
        let mut delay = self.confirmation_delay.lock();
        delay.get_or_insert_with(|| Delay::new(version, now)).extend(version, now) < STUCK_AFTER
    }

    /// Waits until the image contains every change made before the call. Returns whether it does.
    ///
    /// Dropping the future has no effect.
    pub async fn confirm_image(&self, deadline: Deadline) -> bool {
        self.confirm_through(&self.freshness, deadline).await
    }

    /// Like [`Self::confirm_image`], without a pause between requests, for operations that need a
    /// confirmation in normal use. Concurrent callers still share one request.
    pub async fn confirm_image_unpaced(&self, deadline: Deadline) -> bool {
        self.confirm_through(&self.unpaced_freshness, deadline).await
    }

    async fn confirm_through(&self, freshness: &Freshness, deadline: Deadline) -> bool {
        if self.metadata.catch_up_with_simulator() {
            return true;
        }

        let clock = &self.clock;
        let deadline = deadline.earlier(Deadline::after(clock, WAIT_MAX));
        let controller = self.leader_of(ShardId::METADATA);
        let can_finish =
            || self.leader_of(ShardId::METADATA) == controller && self.is_confirmation_slow();
        // This future is large and rarely needed. Box it so that it does not enlarge every
        // request's future.
        let confirm =
            Box::pin(wait_while(CHECK_INTERVAL, can_finish, self.confirm(freshness, deadline)));
        deadline.timeout(clock, confirm).await == Ok(Some(true))
    }

    async fn confirm(&self, freshness: &Freshness, deadline: Deadline) -> bool {
        let Some(version) = self.shared_version(freshness, deadline).await else { return false };
        let has_caught_up = self.metadata.wait_for(version, deadline).await;
        if has_caught_up {
            *self.confirmation_delay.lock() = None;
        }
        has_caught_up
    }

    /// The controller's version, from a request that was sent after this call.
    async fn shared_version(
        &self,
        freshness: &Freshness,
        deadline: Deadline,
    ) -> Option<MetadataVersion> {
        let called_at = self.clock.monotonic();
        let _permit =
            freshness.request_slot.acquire().await.expect("the semaphore is never closed");
        let latest = *freshness.latest.lock();
        if let Some((requested_at, version)) = latest {
            if requested_at >= called_at {
                return Some(version);
            }
            if freshness.is_paced {
                let elapsed = self.clock.monotonic().saturating_sub(requested_at);
                tokio::time::sleep(INTERVAL_MIN.saturating_sub(elapsed)).await;
            }
        }

        let requested_at = self.clock.monotonic();
        let version = self.controller_version(deadline).await?;
        *freshness.latest.lock() = Some((requested_at, version));
        Some(version)
    }

    /// Returns `None` after any failure. The image then counts as unconfirmed.
    async fn controller_version(&self, deadline: Deadline) -> Option<MetadataVersion> {
        if let Some(version) = self.own_confirmed_version(deadline).await {
            return Some(version);
        }
        let controller = self.leader_elsewhere(ShardId::METADATA)?;
        let call = self.consensus.call(controller, calls::METADATA_VERSION, Bytes::new(), deadline);
        MetadataVersion::decode(call.await.ok()?)
    }

    /// The version of this node's image, if this node is the leader of the metadata group and a
    /// quorum confirms its leadership.
    pub(crate) async fn own_confirmed_version(
        &self,
        deadline: Deadline,
    ) -> Option<MetadataVersion> {
        let group = self.consensus.group(ShardId::METADATA)?;
        group.leadership()?;
        group.ensure_linearizable(deadline).await.ok()?;
        Some(self.image().version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_restarts_with_a_new_image_and_after_a_gap() {
        let mut delay = Delay::new(MetadataVersion::new(1), Duration::ZERO);
        for (version, now, expected) in [(1, 15, 15), (1, 30, 30), (2, 31, 0), (2, 90, 0)] {
            let lasted = delay.extend(MetadataVersion::new(version), Duration::from_secs(now));
            assert_eq!(lasted.as_secs(), expected, "at {now} s");
        }
    }
}

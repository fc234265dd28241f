//! The handle that other crates use to read the image and to propose changes from any node.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quipu_consensus::{Consensus, ProposeError, Role};
use quipu_runtime::{Clock, Deadline};
use quipu_types::health::MissingVoters;
use quipu_types::{Effect, FormatLevel, MetadataVersion, NodeId, ShardId};
use tokio::sync::watch;

use crate::command::{Command, CommandResponse, NodeRegistration, Outcome};
use crate::error::MetadataError;
use crate::image::Image;
use crate::policy::{Policy, TopicPattern};
use crate::rebuild::replicas_left;
use crate::refusal::Refusal;
use crate::replica::Images;
use crate::state_machine::{self, State};
use crate::topic_config::Setting;
use crate::waiting::{NO_MAJORITY_TIMEOUT, wait_while};

mod commands;
mod kafka;
mod names;
mod queues;
mod replies;
mod topics;

/// Pause between attempts: much shorter than an election, much longer than a round trip.
const PAUSE: Duration = Duration::from_millis(25);
/// How often an attempt checks that its node is alive and has not been replaced as the leader. A
/// paused node keeps its connections open.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Every `OTHER_NODE_EVERY`-th attempt of a proposal goes to a connected peer in turn, instead of
/// to the last known leader, which may be stale.
const OTHER_NODE_EVERY: usize = 4;

/// A handle to the metadata of the cluster, usable on any node. Cheap to clone.
#[derive(Clone)]
pub struct Metadata {
    inner: Arc<Inner>,
}

struct Inner {
    images: Images,
    consensus: Arc<Consensus>,
    clock: Clock,
    /// Set by the simulator: the images that stand in for the metadata group.
    simulated: Option<Images>,
}

/// A weak reference to a [`Metadata`].
#[derive(Clone)]
pub(crate) struct WeakMetadata(Weak<Inner>);

impl WeakMetadata {
    pub(crate) fn upgrade(&self) -> Option<Metadata> {
        self.0.upgrade().map(|inner| Metadata { inner })
    }
}

/// A change of the policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyChange {
    /// Creates or replaces a policy.
    Set(Policy),
    /// Removes the policy of a pattern.
    Delete(TopicPattern),
}

impl fmt::Debug for Metadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metadata").field("images", &self.inner.images).finish_non_exhaustive()
    }
}

impl Metadata {
    pub(crate) fn new(images: Images, consensus: Arc<Consensus>, clock: Clock) -> Self {
        Self { inner: Arc::new(Inner { images, consensus, clock, simulated: None }) }
    }

    #[cfg(feature = "sim")]
    pub(crate) fn simulated(latest: Images, consensus: Arc<Consensus>, clock: Clock) -> Self {
        let images = Images::new(Image::clone(&latest.image()));
        Self { inner: Arc::new(Inner { images, consensus, clock, simulated: Some(latest) }) }
    }

    /// If a simulator stands in for the metadata group, adopts its latest image and returns true.
    pub fn catch_up_with_simulator(&self) -> bool {
        let Some(latest) = &self.inner.simulated else { return false };
        self.inner.images.publish(&latest.image());
        true
    }

    /// Returns a weak handle, for handlers that `Consensus` owns.
    pub(crate) fn downgrade(&self) -> WeakMetadata {
        WeakMetadata(Arc::downgrade(&self.inner))
    }

    /// The latest local image. Takes no lock.
    #[must_use]
    pub fn image(&self) -> Arc<Image> {
        self.inner.images.image()
    }

    /// Subscribes to new images. A slow reader skips to the latest.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<Image>> {
        self.inner.images.watch()
    }

    /// Whether this node leads the metadata group and has applied everything committed in earlier
    /// terms.
    #[must_use]
    pub fn is_controller(&self) -> bool {
        let group = self.inner.consensus.group(ShardId::METADATA);
        group.is_some_and(|group| group.status().borrow().role == Role::Leader { is_ready: true })
    }

    /// The nodes that are being rebuilt, each with the number of lost replicas that are not
    /// replaced yet, according to this node's view.
    #[must_use]
    pub fn rebuilding(&self) -> BTreeMap<NodeId, usize> {
        let image = self.image();
        let group = self.inner.consensus.group(ShardId::METADATA);
        let members = group.map(|group| group.members()).unwrap_or_default();
        image
            .nodes
            .keys()
            .map(|node| (*node, replicas_left(&image, &members, *node)))
            .filter(|(_, lost_replicas)| *lost_replicas > 0)
            .collect()
    }

    /// The last known leader of the metadata group.
    #[must_use]
    pub fn controller(&self) -> Option<NodeId> {
        self.inner.consensus.leader_hint(ShardId::METADATA).map(|hint| hint.node)
    }

    /// Forwards a change to the leader of the metadata group, retrying until the deadline. Retries
    /// are safe because every command is harmless when applied twice in a row, and a delayed attempt
    /// is never applied after a later one.
    ///
    /// Without a majority, it fails after [`NO_MAJORITY_TIMEOUT`].
    ///
    /// On return the local image reflects the outcome, unless the deadline passed first.
    ///
    /// Dropping the future does not cancel the change.
    ///
    /// # Errors
    /// The error's effect reports whether the change may have been applied.
    pub async fn propose(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<Outcome, MetadataError> {
        self.propose_with_retries(command, deadline).await.map_err(|failure| failure.error)
    }

    #[expect(clippy::result_large_err, reason = "a commit costs far more than the copy")]
    async fn propose_with_retries(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<Outcome, Failure> {
        let bytes = command.encode();
        // Whether an earlier attempt may have taken effect.
        let mut may_have_applied = false;
        let mut redirected_to = None;
        let mut attempt = 0;
        let majority_deadline = Deadline::after(&self.inner.clock, NO_MAJORITY_TIMEOUT);
        let lacks_majority =
            || majority_deadline.is_past(&self.inner.clock) && self.missing_voters().is_some();
        loop {
            let follows_redirect = redirected_to.is_some();
            if let Some(node) = redirected_to.take().or_else(|| self.candidate(attempt)) {
                let consensus = &self.inner.consensus;
                let may_lead =
                    || consensus.is_alive(node) && self.controller().is_none_or(|it| it == node);
                let can_finish = || may_lead() && !lacks_majority();
                let forward = consensus.forward(node, ShardId::METADATA, bytes.clone(), deadline);
                let reply = wait_while(LEADER_CHECK_INTERVAL, can_finish, forward).await;
                match reply.unwrap_or(Err(ProposeError::LeadershipLost)) {
                    Ok(reply) => {
                        return self.handle_response(&reply.0, may_have_applied, deadline).await;
                    }
                    Err(ProposeError::TooLarge { bytes, max }) => {
                        let error = MetadataError::TooLarge { bytes, max };
                        return Err(Failure { error, may_have_applied });
                    }
                    Err(error) => {
                        tracing::debug!(%node, %error, "a metadata change was not accepted; retrying");
                        may_have_applied |= error.effect() == Effect::Unknown;
                        redirected_to = named_leader(&error, node);
                    }
                }
            }

            if deadline.is_past(&self.inner.clock) || lacks_majority() {
                let error = self.deadline_error(may_have_applied);
                return Err(Failure { error, may_have_applied });
            }
            // Only the first redirect is followed immediately, because nodes may name each other.
            if redirected_to.is_none() || follows_redirect {
                tokio::time::sleep(PAUSE.min(deadline.remaining(&self.inner.clock))).await;
            }
            attempt += 1;
        }
    }

    /// The error for a change that no node accepted or responded to before the deadline.
    fn deadline_error(&self, may_have_applied: bool) -> MetadataError {
        let effect = if may_have_applied { Effect::Unknown } else { Effect::None };
        match self.missing_voters() {
            Some(missing) => MetadataError::NoMajority { missing, effect },
            None if may_have_applied => MetadataError::Deadline,
            None => MetadataError::ControllerUnavailable,
        }
    }

    /// The voters that the metadata group is missing for a quorum, as seen from this node. `None`
    /// if it has a quorum.
    #[must_use]
    pub fn missing_voters(&self) -> Option<MissingVoters> {
        let group = self.inner.consensus.group(ShardId::METADATA)?;
        let voters: Vec<NodeId> = group
            .members()
            .into_iter()
            .filter(|member| member.is_voter)
            .map(|member| member.node)
            .collect();
        MissingVoters::among(&voters, |node| self.inner.consensus.is_alive(node))
    }

    /// Chooses the node to send an attempt to, normally the last known leader. The local node may
    /// know a stale leader. It may also know no leader at all, for example when it is joining and
    /// the leader does not know its address yet. Some attempts therefore go to the other nodes in
    /// turn, which redirect the request to the leader.
    fn candidate(&self, attempt: usize) -> Option<NodeId> {
        let ignores_leader = (attempt + 1).is_multiple_of(OTHER_NODE_EVERY);
        if !ignores_leader && let Some(leader) = self.controller() {
            return Some(leader);
        }

        let mut peers = self.inner.consensus.peers();
        peers.retain(|peer| peer.is_connected);
        if peers.is_empty() {
            return None;
        }
        // The attempts that ignore the leader are `OTHER_NODE_EVERY` apart. With two or four peers,
        // `attempt` alone would select the same peer for all of them, so add the quotient.
        let turn = attempt + attempt / OTHER_NODE_EVERY;
        Some(peers[turn % peers.len()].node)
    }

    #[expect(clippy::result_large_err, reason = "a commit costs far more than the copy")]
    async fn handle_response(
        &self,
        reply: &[u8],
        may_have_applied: bool,
        deadline: Deadline,
    ) -> Result<Outcome, Failure> {
        let response = CommandResponse::decode(reply).map_err(|reason| Failure {
            error: MetadataError::Unreadable(reason),
            may_have_applied: true,
        })?;
        match response.result {
            Ok(outcome) => {
                // The change has succeeded, even if the local image does not show it in time.
                self.wait_for(response.version, deadline).await;
                Ok(outcome)
            }
            Err(refusal) => Err(Failure { error: refusal.into(), may_have_applied }),
        }
    }

    /// Waits until the local image has reached `version`. Returns whether it did before the
    /// deadline.
    pub async fn wait_for(&self, version: MetadataVersion, deadline: Deadline) -> bool {
        let mut images = self.watch();
        let new_enough_image = images.wait_for(|image| image.version >= version);
        deadline.timeout(&self.inner.clock, new_enough_image).await.is_ok_and(|image| image.is_ok())
    }

    /// Sets the policy that topics matching a pattern inherit, replacing any previous policy for
    /// that pattern.
    ///
    /// # Errors
    /// A refusal states what is wrong and what would be valid.
    pub async fn set_policy(
        &self,
        policy: Policy,
        deadline: Deadline,
    ) -> Result<Policy, MetadataError> {
        self.propose(Command::SetPolicy(policy), deadline).await?.try_into()
    }

    /// Removes the policy of a pattern and returns it.
    ///
    /// # Errors
    /// `UnknownPolicy` if there is no such policy. A retried deletion whose first attempt took
    /// effect counts as a success.
    pub async fn delete_policy(
        &self,
        pattern: TopicPattern,
        deadline: Deadline,
    ) -> Result<Policy, MetadataError> {
        let old_settings = self.image().policies.get(&pattern).map(<[Setting]>::to_vec);
        let command = Command::DeletePolicy { pattern: pattern.clone() };
        let unknown_policy =
            MetadataError::Refused(Refusal::UnknownPolicy { pattern: pattern.clone() });
        match (self.propose_with_retries(command, deadline).await, old_settings) {
            (Ok(outcome), _) => outcome.try_into(),
            // An earlier attempt deleted the policy.
            (Err(failure), Some(settings))
                if failure.may_have_applied && failure.error == unknown_policy =>
            {
                Ok(Policy { pattern, settings })
            }
            (Err(failure), _) => Err(failure.error),
        }
    }

    /// Dry run of a policy change against the local image. Returns the resulting image and the
    /// affected policy.
    ///
    /// # Errors
    /// The refusal that the metadata group would return.
    pub fn preview_policy(&self, change: PolicyChange) -> Result<(Image, Policy), MetadataError> {
        let (state, outcome) = self.apply_to_copy(match change {
            PolicyChange::Set(policy) => Command::SetPolicy(policy),
            PolicyChange::Delete(pattern) => Command::DeletePolicy { pattern },
        })?;
        Ok((state.image, outcome.try_into()?))
    }

    /// Allows nodes to write the formats of `level`. Returns the previously finalized level.
    ///
    /// # Errors
    /// `LEVEL_UNSUPPORTED` lists the nodes that do not support the level.
    pub async fn finalize_level(
        &self,
        level: FormatLevel,
        deadline: Deadline,
    ) -> Result<FormatLevel, MetadataError> {
        self.propose(Command::FinalizeLevel { level }, deadline).await?.try_into()
    }

    /// Dry run of [`Self::finalize_level`] against the local image.
    ///
    /// # Errors
    /// The refusal that the metadata group would return.
    pub fn preview_finalize_level(&self, level: FormatLevel) -> Result<FormatLevel, MetadataError> {
        self.dry_run(Command::FinalizeLevel { level })?.try_into()
    }

    /// Returns the outcome that a command would have.
    fn dry_run(&self, command: Command) -> Result<Outcome, MetadataError> {
        let (_, outcome) = self.apply_to_copy(command)?;
        Ok(outcome)
    }

    /// Applies a command to a copy of the image.
    fn apply_to_copy(&self, command: Command) -> Result<(State, Outcome), MetadataError> {
        let image = Image::clone(&self.image());
        let version = image.version;
        let mut state = State { image, ..State::default() };
        // The image lacks the id counters. Derive `next_shard` from it, so that a shard that the
        // command creates does not get the id of an existing one.
        if let Some(last) = state.image.shards.keys().max() {
            state.next_shard = last.get() + 1;
        }

        let outcome = state_machine::apply(&mut state, version, command)?;
        Ok((state, outcome))
    }

    /// Registers this node's start with the cluster. On success, the local image includes the
    /// registration, and is therefore newer than any image that the node saw before it restarted.
    /// With an older image, the node would open a former replica and delete its successor's data.
    ///
    /// # Errors
    /// A refusal is final: it means that the data directory is not the one that the cluster has on
    /// record.
    pub async fn register_node(
        &self,
        registration: NodeRegistration,
        deadline: Deadline,
    ) -> Result<(), MetadataError> {
        let node = registration.node;
        let incarnation = registration.incarnation;
        let outcome = self.propose(Command::RegisterNode(registration), deadline).await?;
        if outcome != Outcome::Registered {
            return Err(replies::unexpected());
        }

        let is_applied =
            self.image().nodes.get(&node).is_some_and(|it| it.incarnation >= incarnation);
        if is_applied { Ok(()) } else { Err(MetadataError::Deadline) }
    }
}

/// A failure, and whether any attempt may have taken effect.
struct Failure {
    error: MetadataError,
    may_have_applied: bool,
}

/// The leader that the error redirects to, unless it is the node that was just tried.
fn named_leader(error: &ProposeError, tried_node: NodeId) -> Option<NodeId> {
    match error {
        ProposeError::NotLeader { leader } => leader.filter(|node| *node != tried_node),
        ProposeError::LeadershipLost
        | ProposeError::TooLarge { .. }
        | ProposeError::Invalid { .. }
        | ProposeError::Deadline
        | ProposeError::Stopped => None,
    }
}

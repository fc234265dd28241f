//! One classic group: its members, their sessions, and its phase.

mod join;
mod save;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quipu_types::TopicName;

use super::consumer;
use super::description::{Description, MemberDescription, Phase};
use super::member::{FIXED_BYTES, Member, Status};
use super::rejection::Rejection;
use super::request::{Generation, Output, Removal};
use crate::MemberId;
use crate::member::user_of;

/// The member id in a request, and the instance id if the request has one.
type Sender<'a> = (&'a MemberId, Option<&'a str>);

/// A classic group.
///
/// Every `now` is a time on one monotonic clock. The caller calls [`Self::expire`] periodically,
/// and [`Self::take_outputs`] after each input.
#[derive(Clone, Debug, Default)]
pub struct Group {
    phase: Phase,
    generation: Generation,
    protocol_type: String,
    protocol: String,
    /// The leader of the current generation. `None` before the first generation.
    leader: Option<MemberId>,
    members: BTreeMap<MemberId, Member>,
    /// The static members by instance id.
    instances: BTreeMap<String, MemberId>,
    /// The sum of [`Member::bytes`].
    member_bytes: usize,
    /// The ids that new members may join with, and when each reservation expires.
    reserved_ids: BTreeMap<MemberId, Duration>,
    /// When members must have joined, if the group is preparing, or else must have synced.
    deadline: Duration,
    /// During the first rebalance, the time until which the group waits for further members.
    delay_end: Option<Duration>,
    last_change: String,
    changed_at: Duration,
    outputs: Vec<Output>,
}

impl Group {
    /// Extends a member's session.
    ///
    /// # Errors
    /// `UnknownMember`, `FencedInstance`, `IllegalGeneration`, or `RebalanceInProgress` if the
    /// member must rejoin. In the last case the session is still extended.
    pub fn heartbeat(
        &mut self,
        now: Duration,
        sender: Sender<'_>,
        generation: Generation,
    ) -> Result<(), Rejection> {
        self.extend_session(now, sender, generation)?;
        if self.phase == Phase::Preparing { Err(Rejection::RebalanceInProgress) } else { Ok(()) }
    }

    /// Checks that a member may commit positions, and extends its session. Members may commit while
    /// the group is preparing, because they do so before they release their partitions.
    ///
    /// # Errors
    /// `UnknownMember`, `FencedInstance`, `IllegalGeneration`, or `RebalanceInProgress` if the
    /// generation has no assignment yet.
    pub fn check_commit(
        &mut self,
        now: Duration,
        sender: Sender<'_>,
        generation: Generation,
    ) -> Result<(), Rejection> {
        self.extend_session(now, sender, generation)?;
        if self.phase == Phase::Completing { Err(Rejection::RebalanceInProgress) } else { Ok(()) }
    }

    /// Removes a member, or cancels the reservation of its id.
    ///
    /// # Errors
    /// `UnknownMember` or `FencedInstance`.
    pub fn leave(&mut self, now: Duration, sender: Sender<'_>) -> Result<(), Rejection> {
        self.check_instance(sender)?;
        let (member, _) = sender;
        if self.members.contains_key(member) {
            self.remove(now, vec![(member.clone(), Removal::Left)]);
            return Ok(());
        }
        self.reserved_ids.remove(member).ok_or(Rejection::UnknownMember)?;
        Ok(())
    }

    /// Removes the static member that has this instance id.
    ///
    /// # Errors
    /// `UnknownMember`.
    pub fn remove_instance(&mut self, now: Duration, instance: &str) -> Result<(), Rejection> {
        let member = self.instances.get(instance).cloned().ok_or(Rejection::UnknownMember)?;
        self.leave(now, (&member, None))
    }

    /// Removes all members. They find out with their next request, and join as new members.
    pub fn fence(&mut self, now: Duration) {
        let removals = self.members.keys().map(|id| (id.clone(), Removal::Fenced)).collect();
        self.remove(now, removals);
    }

    /// Applies all timeouts that have passed.
    pub fn expire(&mut self, now: Duration) {
        self.reserved_ids.retain(|_, expiry| now < *expiry);

        let mut removals = Vec::new();
        for (id, member) in &self.members {
            if let Some(removal) = self.missed_timeout(member, now) {
                removals.push((id.clone(), removal));
            }
        }
        self.remove(now, removals);
        self.complete_join_if_ready(now);
    }

    /// The timeout for which a member must be removed, if it has missed one.
    fn missed_timeout(&self, member: &Member, now: Duration) -> Option<Removal> {
        if member.silent_for(now) >= member.session_timeout {
            return Some(Removal::SessionExpired);
        }
        if now < self.deadline {
            return None;
        }

        let is_static = member.instance.is_some();
        match member.status {
            Status::Idle if self.phase == Phase::Preparing && !is_static => {
                Some(Removal::JoinOverdue)
            }
            Status::Joined => Some(Removal::SyncOverdue),
            Status::Joining(_) | Status::Syncing(_) | Status::Idle => None,
        }
    }

    /// Restarts the sessions and the rebalance timeout. The caller does this after it was paused
    /// and could not receive requests.
    pub fn restart_timers(&mut self, now: Duration) {
        for member in self.members.values_mut() {
            member.last_seen = now;
        }
        self.restart_deadline(now);
    }

    /// Returns the outputs of all inputs since the last call.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    #[must_use]
    pub const fn phase(&self) -> Phase {
        self.phase
    }

    #[must_use]
    pub const fn generation(&self) -> Generation {
        self.generation
    }

    /// The kind of group, such as `consumer`.
    #[must_use]
    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// The hosts of the members that have this id or this instance id.
    #[must_use]
    pub fn hosts_of(&self, member: Option<&MemberId>, instance: Option<&str>) -> Vec<String> {
        let instance_holder = instance.and_then(|instance| self.instances.get(instance));
        [member, instance_holder]
            .into_iter()
            .flatten()
            .filter_map(|id| self.members.get(id))
            .map(|member| member.host.clone())
            .collect()
    }

    /// Whether a member belongs to another user.
    #[must_use]
    pub fn has_other_user(&self, user: &str) -> bool {
        self.members.values().any(|member| user_of(&member.host) != user)
    }

    /// The number of members.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Whether the sessions of all members have ended, so that [`Self::expire`] would remove them.
    #[must_use]
    pub fn is_expired(&self, now: Duration) -> bool {
        self.members.values().all(|member| member.silent_for(now) >= member.session_timeout)
    }

    /// The topics that the members subscribe to. `None` unless all members are consumers.
    #[must_use]
    pub fn subscribed_topics(&self) -> Option<BTreeSet<TopicName>> {
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            topics.extend(self.topics_of(member)?);
        }
        Some(topics)
    }

    /// The encoded subscription of a member in the current protocol, if it is a consumer.
    #[must_use]
    pub fn subscription_of(&self, member: &MemberId) -> Option<Bytes> {
        if self.protocol_type != consumer::PROTOCOL_TYPE {
            return None;
        }
        self.members.get(member)?.metadata(&self.protocol).cloned()
    }

    /// The topics of a consumer. All its protocols name the same topics.
    fn topics_of(&self, member: &Member) -> Option<BTreeSet<TopicName>> {
        let is_consumer = self.protocol_type == consumer::PROTOCOL_TYPE;
        if !is_consumer {
            return None;
        }
        let protocol = member.protocols.first()?;
        consumer::subscribed_topics(&protocol.metadata).map(BTreeSet::from_iter)
    }

    /// The memory that the group counts for. It is zero if the group has neither members nor
    /// reserved ids, and the caller may then drop the group.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.member_bytes + self.reserved_ids.len() * FIXED_BYTES
    }

    /// A copy of its state.
    #[must_use]
    pub fn describe(&self, now: Duration) -> Description {
        let members = self.members.iter().map(|(id, member)| MemberDescription {
            id: id.clone(),
            instance: member.instance.clone(),
            client: member.client.clone(),
            host: member.host.clone(),
            metadata: member.metadata(&self.protocol).cloned().unwrap_or_default(),
            assignment: member.assignment.clone(),
            silent: member.silent_for(now),
            session_timeout: member.session_timeout,
        });

        Description {
            phase: self.phase,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            last_change: self.last_change.clone(),
            unchanged_for: now.saturating_sub(self.changed_at),
            members: members.collect(),
        }
    }

    /// Checks that a request is from a member of the current generation, and extends its session.
    fn extend_session(
        &mut self,
        now: Duration,
        sender: Sender<'_>,
        generation: Generation,
    ) -> Result<(), Rejection> {
        self.check_instance(sender)?;
        let (id, _) = sender;
        let member = self.members.get_mut(id).ok_or(Rejection::UnknownMember)?;
        debug_assert_ne!(self.phase, Phase::Empty, "an empty group has no members");
        if generation != self.generation {
            return Err(Rejection::IllegalGeneration);
        }
        member.last_seen = now;
        Ok(())
    }

    /// Checks that the sender holds the instance id that it names.
    fn check_instance(&self, (member, instance): Sender<'_>) -> Result<(), Rejection> {
        let Some(instance) = instance else { return Ok(()) };
        let holder = self.instances.get(instance).ok_or(Rejection::UnknownMember)?;
        if holder != member {
            return Err(Rejection::FencedInstance);
        }
        Ok(())
    }

    /// Checks that `freed` bytes may be replaced by `added` bytes. A change that does not grow the
    /// group is always allowed, so that groups can still rebalance on a node that is full.
    fn check_bytes(&self, freed: usize, added: usize, bytes_max: usize) -> Result<(), Rejection> {
        if added > freed && self.bytes() + (added - freed) > bytes_max {
            return Err(Rejection::TooLarge { limit: bytes_max });
        }
        Ok(())
    }

    /// Removes members, and starts one rebalance for all of them.
    fn remove(&mut self, now: Duration, removals: Vec<(MemberId, Removal)>) {
        let Some((last, why)) = removals.last() else { return };
        let change = format!("member {last} {}", why.reason());

        for (id, why) in removals {
            let member = self.members.remove(&id).expect("callers name members, each once");
            self.member_bytes -= member.bytes();
            if let Some(instance) = &member.instance {
                self.instances.remove(instance);
            }
            reject_waiting(&mut self.outputs, member.status, Rejection::UnknownMember);
            self.outputs.push(Output::Removed(id, why));
        }

        self.rebalance(now, change);
    }

    /// Starts a rebalance after a change of the members, or continues the one in progress.
    fn rebalance(&mut self, now: Duration, change: String) {
        debug_assert_eq!(
            self.member_bytes,
            self.members.values().map(Member::bytes).sum::<usize>(),
            "the memory of every member is counted once"
        );
        debug_assert!(
            self.instances.values().all(|id| self.members.contains_key(id)),
            "an instance id is held by a member"
        );

        self.last_change = change;
        self.changed_at = now;
        if self.members.is_empty() {
            self.phase = Phase::Empty;
            self.delay_end = None;
        } else if self.phase != Phase::Preparing {
            self.phase = Phase::Preparing;
            self.restart_deadline(now);
            for member in self.members.values_mut() {
                match member.status {
                    Status::Syncing(_) => {
                        reject_waiting(
                            &mut self.outputs,
                            member.status,
                            Rejection::RebalanceInProgress,
                        );
                        member.status = Status::Idle;
                        member.last_seen = now;
                    }
                    Status::Joined => member.status = Status::Idle,
                    Status::Joining(_) | Status::Idle => {}
                }
            }
        }

        self.complete_join_if_ready(now);
    }

    fn restart_deadline(&mut self, now: Duration) {
        let timeout = self.members.values().map(|member| member.rebalance_timeout).max();
        self.deadline = now + timeout.unwrap_or_default();
    }
}

/// Rejects the request that a member is waiting for, if there is one.
fn reject_waiting(outputs: &mut Vec<Output>, status: Status, rejection: Rejection) {
    match status {
        Status::Joining(request) => outputs.push(Output::Joined(request, Err(rejection))),
        Status::Syncing(request) => outputs.push(Output::Synced(request, Err(rejection))),
        Status::Joined | Status::Idle => {}
    }
}

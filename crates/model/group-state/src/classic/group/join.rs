//! The first step of a rebalance: members join, and the group starts a generation.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quipu_types::{TopicName, limits};

use super::{Group, reject_waiting};
use crate::MemberId;
use crate::classic::consumer;
use crate::classic::description::Phase;
use crate::classic::member::{FIXED_BYTES, Member, Status};
use crate::classic::rejection::Rejection;
use crate::classic::request::{
    Identity, Join, Joined, JoinedMember, Output, Protocol, Removal, RequestId,
};

impl Group {
    /// Accepts a join request. Its response is an [`Output::Joined`] of this or a later input. The
    /// group does not grow beyond `bytes_max`.
    ///
    /// # Errors
    /// The request was rejected and has no output. No member was changed.
    pub fn join(
        &mut self,
        now: Duration,
        request: RequestId,
        join: Join,
        bytes_max: usize,
    ) -> Result<(), Rejection> {
        join.check()?;
        let id = join.identity.member().clone();
        let previous_id = self.previous_id(&join).clone();
        self.check_admission(&join, &previous_id)?;
        self.check_protocols(&previous_id, &join)?;

        if matches!(join.identity, Identity::Reserve(_)) && join.instance.is_none() {
            self.check_bytes(0, FIXED_BYTES, bytes_max)?;
            self.reserved_ids.insert(id.clone(), now + join.session_timeout);
            return Err(Rejection::MemberIdRequired { member: id });
        }

        let protocol_type = join.protocol_type.clone();
        let initial_delay = join.initial_delay;
        let can_skip_assignment = join.can_skip_assignment;
        let previous = self.store_member(&id, &previous_id, Member::new(join, now), bytes_max)?;
        let is_same_type = protocol_type == self.protocol_type;
        self.protocol_type = protocol_type;

        if let Some(previous) = &previous
            && previous_id != id
        {
            self.fence_replaced(&id, &previous_id, previous.status);
            let change = format!("member {id} replaced member {previous_id}");
            if is_same_type && self.keeps_assignment(&id, previous) {
                self.last_change = change;
                self.changed_at = now;
                self.resume(request, &id, previous_id, can_skip_assignment);
            } else {
                self.set_status(&id, Status::Joining(request));
                self.rebalance(now, change);
            }
            return Ok(());
        }

        let is_unchanged = is_same_type
            && previous.as_ref().is_some_and(|it| it.protocols == self.members[&id].protocols);
        // If an earlier request of the member is still waiting, reject it. The member has
        // reconnected, and no longer reads the old connection.
        let status = previous.as_ref().map_or(Status::Idle, |previous| previous.status);
        reject_waiting(&mut self.outputs, status, Rejection::RebalanceInProgress);

        // An unchanged member rejoins if it has lost the response. The leader also rejoins a stable
        // group to request a new assignment, for example because a topic has more partitions.
        let is_leader = self.leader.as_ref() == Some(&id);
        match self.phase {
            Phase::Completing if is_unchanged => {
                self.repeat_join_response(request, &id, Status::Joined)
            }
            Phase::Stable if is_unchanged && !is_leader => {
                self.repeat_join_response(request, &id, status)
            }
            Phase::Preparing if previous.is_some() => {
                self.set_status(&id, Status::Joining(request));
                self.complete_join_if_ready(now);
            }
            Phase::Empty | Phase::Preparing | Phase::Completing | Phase::Stable => {
                if self.phase == Phase::Empty || self.delay_end.is_some() {
                    self.delay_end = Some(now + initial_delay);
                }
                self.set_status(&id, Status::Joining(request));
                let verb = if previous.is_some() { "requested a rebalance" } else { "joined" };
                self.rebalance(now, format!("member {id} {verb}"));
            }
        }
        Ok(())
    }

    /// Starts a rebalance if `instance` leads a stable group of consumers, and an assigned topic has
    /// partitions above the assigned ones. The caller does this before a restarted static member
    /// joins, because a leader notices only the partitions that are added while it runs.
    pub fn rebalance_if_grown(
        &mut self,
        now: Duration,
        instance: &str,
        partition_count: impl Fn(&TopicName) -> usize,
    ) {
        if self.phase != Phase::Stable
            || self.protocol_type != consumer::PROTOCOL_TYPE
            || self.instances.get(instance) != self.leader.as_ref()
        {
            return;
        }

        let mut highest_assigned_indexes = BTreeMap::<TopicName, usize>::new();
        for member in self.members.values() {
            // The leader may send any bytes. A malformed assignment counts as empty.
            let partitions = consumer::assigned_partitions(&member.assignment);
            for (topic, indexes) in partitions.unwrap_or_default() {
                let Some(last) = indexes.iter().map(|index| index.get()).max() else { continue };
                let highest = highest_assigned_indexes.entry(topic).or_default();
                *highest = usize::try_from(last).unwrap_or(usize::MAX).max(*highest);
            }
        }

        let grown_topic = highest_assigned_indexes
            .into_iter()
            .find(|(topic, highest)| partition_count(topic).saturating_sub(1) > *highest);
        if let Some((topic, _)) = grown_topic {
            self.rebalance(now, format!("topic {topic} has more partitions"));
        }
    }

    /// The id under which the group knows the sender. It differs from the id in the request if a
    /// static member has restarted.
    fn previous_id<'a>(&'a self, join: &'a Join) -> &'a MemberId {
        let holder = join.instance.as_ref().and_then(|instance| self.instances.get(instance));
        holder.unwrap_or_else(|| join.identity.member())
    }

    /// Checks that the sender is a member or may become one.
    fn check_admission(&self, join: &Join, previous_id: &MemberId) -> Result<(), Rejection> {
        let id = join.identity.member();
        let claims_known_id = matches!(join.identity, Identity::Known(_));
        if claims_known_id {
            self.check_instance((id, join.instance.as_deref()))?;
        }
        if self.members.contains_key(previous_id) || self.reserved_ids.contains_key(id) {
            return Ok(());
        }

        if claims_known_id {
            return Err(Rejection::UnknownMember);
        }
        let limit = limits::GROUP_MEMBERS_MAX;
        if self.members.len() + self.reserved_ids.len() >= limit {
            return Err(Rejection::Full { limit });
        }
        Ok(())
    }

    /// Checks that all members would still have a protocol in common.
    fn check_protocols(&self, id: &MemberId, join: &Join) -> Result<(), Rejection> {
        let others =
            || self.members.iter().filter(|(other, _)| *other != id).map(|(_, member)| member);
        let is_common =
            |protocol: &Protocol| others().all(|other| other.metadata(&protocol.name).is_some());
        let reason = if others().next().is_some() && join.protocol_type != self.protocol_type {
            "the other members of the group have another protocol type"
        } else if !join.protocols.iter().any(is_common) {
            "the member supports no protocol that all other members of the group support"
        } else {
            return Ok(());
        };
        Err(Rejection::InconsistentProtocol { reason })
    }

    /// Adds or replaces a member, which keeps its assignment and its instance id. Returns the
    /// replaced member.
    fn store_member(
        &mut self,
        id: &MemberId,
        previous_id: &MemberId,
        mut member: Member,
        bytes_max: usize,
    ) -> Result<Option<Member>, Rejection> {
        let previous = self.members.get(previous_id);
        if let Some(previous) = previous {
            member.assignment = previous.assignment.clone();
            member.instance.clone_from(&previous.instance);
        }

        let previous_bytes = previous.map_or(0, Member::bytes);
        let reserved_bytes = if self.reserved_ids.contains_key(id) { FIXED_BYTES } else { 0 };
        self.check_bytes(previous_bytes + reserved_bytes, member.bytes(), bytes_max)?;

        self.reserved_ids.remove(id);
        self.member_bytes = self.member_bytes - previous_bytes + member.bytes();
        if let Some(instance) = &member.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        let previous = self.members.remove(previous_id);
        self.members.insert(id.clone(), member);
        Ok(previous)
    }

    /// Rejects the waiting request of a replaced static member, and passes on its leadership.
    fn fence_replaced(&mut self, id: &MemberId, previous_id: &MemberId, status: Status) {
        reject_waiting(&mut self.outputs, status, Rejection::FencedInstance);
        self.outputs.push(Output::Removed(previous_id.clone(), Removal::Replaced));
        if self.leader.as_ref() == Some(previous_id) {
            self.leader = Some(id.clone());
        }
    }

    /// Whether a restarted static member can continue with its assignment. It cannot while the
    /// group is completing, because the leader assigns to the previous id.
    ///
    /// Its metadata differs after every restart, because it lists the owned partitions, so only the
    /// topics are compared. Kafka does not compare them, and leaves an added topic unassigned.
    fn keeps_assignment(&self, id: &MemberId, previous: &Member) -> bool {
        let leader = self.leader.as_ref().and_then(|leader| self.members.get(leader));
        self.phase == Phase::Stable
            && leader.is_some_and(|leader| self.elect_protocol(leader) == self.protocol)
            && self.topics_of(previous) == self.topics_of(&self.members[id])
    }

    /// Responds to a restarted static member with the current generation. If the member is the
    /// leader, it must not compute a new assignment. A client that does not understand
    /// `skip_assignment` is told that `previous_id` leads, so that it acts as a follower.
    fn resume(
        &mut self,
        request: RequestId,
        id: &MemberId,
        previous_id: MemberId,
        can_skip_assignment: bool,
    ) {
        debug_assert_eq!(self.phase, Phase::Stable, "only a complete assignment is resumed");
        let mut response = self.join_response(id);
        if response.leader == *id && can_skip_assignment {
            response.skip_assignment = true;
        } else if response.leader == *id {
            response.leader = previous_id;
            response.members = Vec::new();
        }
        self.outputs.push(Output::Joined(request, Ok(response)));
    }

    fn set_status(&mut self, id: &MemberId, status: Status) {
        self.members.get_mut(id).expect("the member was stored").status = status;
    }

    fn repeat_join_response(&mut self, request: RequestId, id: &MemberId, status: Status) {
        self.set_status(id, status);
        self.outputs.push(Output::Joined(request, Ok(self.join_response(id))));
    }

    /// Starts the next generation if all members have joined and the initial delay is over. After
    /// the rebalance timeout, static members are included even if they have not joined.
    pub(super) fn complete_join_if_ready(&mut self, now: Duration) {
        let is_delayed = self.delay_end.is_some_and(|end| now < end.min(self.deadline));
        if self.phase != Phase::Preparing || is_delayed {
            return;
        }

        let mut requests = Vec::new();
        for (id, member) in &self.members {
            debug_assert!(
                matches!(member.status, Status::Joining(_) | Status::Idle),
                "a rebalance ends the requests of the previous generation"
            );
            if let Status::Joining(request) = member.status {
                requests.push((request, id));
            } else if member.instance.is_none() || now < self.deadline {
                return;
            }
        }
        let Some((_, first_to_join)) = requests.iter().min() else { return };

        // The leader stays if it has rejoined, because it may have cached the previous assignment.
        let leader = match self.leader.take() {
            Some(leader) if requests.iter().any(|(_, id)| **id == leader) => leader,
            _ => (*first_to_join).clone(),
        };
        self.protocol = self.elect_protocol(&self.members[&leader]);
        debug_assert!(
            self.members.values().all(|member| member.metadata(&self.protocol).is_some()),
            "every member supports the elected protocol"
        );
        self.leader = Some(leader);

        self.generation = self.generation.next();
        for (request, id) in requests {
            let response = self.join_response(id);
            self.outputs.push(Output::Joined(request, Ok(response)));
        }

        for member in self.members.values_mut().filter(|it| it.status != Status::Idle) {
            member.status = Status::Joined;
            member.last_seen = now;
        }
        self.phase = Phase::Completing;
        self.delay_end = None;
        self.restart_deadline(now);
    }

    /// Each member votes for its favorite among the protocols that all members support. The
    /// leader's preference breaks a tie.
    fn elect_protocol(&self, leader: &Member) -> String {
        let is_common = |name: &&str| self.members.values().all(|it| it.metadata(name).is_some());
        let candidates: Vec<&str> = protocol_names(leader).filter(is_common).collect();

        let votes: Vec<&str> = self
            .members
            .values()
            .filter_map(|member| protocol_names(member).find(|name| candidates.contains(name)))
            .collect();

        let vote_count = |candidate: &str| votes.iter().filter(|vote| **vote == candidate).count();
        // Unlike `max_by_key`, `min_by_key` returns the first of equal elements.
        let elected = candidates.iter().min_by_key(|candidate| Reverse(vote_count(candidate)));
        (*elected.expect("every join checks that a common protocol remains")).to_owned()
    }

    /// The response to a member's join in the current generation.
    fn join_response(&self, id: &MemberId) -> Joined {
        let leader = self.leader.clone().expect("every generation has a leader");
        let mut members = Vec::new();
        if *id == leader {
            for (id, member) in &self.members {
                members.push(JoinedMember {
                    id: id.clone(),
                    instance: member.instance.clone(),
                    metadata: member.metadata(&self.protocol).cloned().unwrap_or_default(),
                });
            }
        }

        Joined {
            member: id.clone(),
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader,
            skip_assignment: false,
            members,
        }
    }
}

/// The names of a member's protocols, in order of preference.
fn protocol_names(member: &Member) -> impl Iterator<Item = &str> {
    member.protocols.iter().map(|protocol| protocol.name.as_str())
}

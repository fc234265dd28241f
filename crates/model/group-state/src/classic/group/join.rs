//! The first step of a rebalance: members join, and the group starts a generation.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quipu_types::{TopicName, limits};

use super::{Group, rejected};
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
        let (id, previous_id) = self.identify(now, &join, bytes_max)?;

        let protocol_type = join.protocol_type.clone();
        let initial_delay = join.initial_delay;
        let can_skip = join.can_skip_assignment;
        let previous = self.store(&id, &previous_id, Member::new(join, now), bytes_max)?;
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
                self.resume(request, &id, previous_id, can_skip);
            } else {
                self.set_status(&id, Status::Joining(request));
                self.rebalance(now, change);
            }
            return Ok(());
        }

        let is_unchanged = is_same_type
            && previous.as_ref().is_some_and(|it| it.protocols == self.members[&id].protocols);
        // A member that sends a request on a new connection no longer reads the old one.
        let status = previous.as_ref().map_or(Status::Idle, |previous| previous.status);
        self.outputs.extend(rejected(status, Rejection::RebalanceInProgress));

        // An unchanged member rejoins if it has lost the response. The leader also rejoins a stable
        // group to request a new assignment, for example because a topic has more partitions.
        let is_leader = self.leader.as_ref() == Some(&id);
        match self.phase {
            Phase::Completing if is_unchanged => self.repeat_joined(request, &id, Status::Joined),
            Phase::Stable if is_unchanged && !is_leader => self.repeat_joined(request, &id, status),
            Phase::Preparing if previous.is_some() => {
                self.set_status(&id, Status::Joining(request));
                self.complete_join(now);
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

        let mut assigned = BTreeMap::<TopicName, usize>::new();
        for member in self.members.values() {
            let partitions = consumer::assigned_partitions(&member.assignment);
            for (topic, indexes) in partitions.unwrap_or_default() {
                let Some(last) = indexes.iter().map(|index| index.get()).max() else { continue };
                let highest = assigned.entry(topic).or_default();
                *highest = usize::try_from(last).unwrap_or(usize::MAX).max(*highest);
            }
        }

        let is_grown = |(topic, highest): &(TopicName, usize)| {
            partition_count(topic).saturating_sub(1) > *highest
        };
        if let Some((topic, _)) = assigned.into_iter().find(is_grown) {
            self.rebalance(now, format!("topic {topic} has more partitions"));
        }
    }

    /// Checks that the sender may be a member, and returns its new and its previous id. They differ
    /// if a static member has restarted.
    fn identify(
        &mut self,
        now: Duration,
        join: &Join,
        bytes_max: usize,
    ) -> Result<(MemberId, MemberId), Rejection> {
        let (Identity::Known(id) | Identity::New(id) | Identity::Reserve(id)) = &join.identity;
        let instance = join.instance.as_deref();
        if matches!(join.identity, Identity::Known(_)) {
            self.check_instance((id, instance))?;
        }

        let previous = instance.and_then(|instance| self.instances.get(instance)).unwrap_or(id);
        let previous = previous.clone();
        if !self.members.contains_key(&previous) && !self.reserved.contains_key(id) {
            if matches!(join.identity, Identity::Known(_)) {
                return Err(Rejection::UnknownMember);
            }
            let limit = limits::GROUP_MEMBERS_MAX;
            if self.members.len() + self.reserved.len() >= limit {
                return Err(Rejection::Full { limit });
            }
        }

        self.check_protocols(&previous, join)?;
        if matches!(join.identity, Identity::Reserve(_)) && instance.is_none() {
            self.check_bytes(0, FIXED_BYTES, bytes_max)?;
            self.reserved.insert(id.clone(), now + join.session_timeout);
            return Err(Rejection::MemberIdRequired { member: id.clone() });
        }
        Ok((id.clone(), previous))
    }

    /// Checks that all members would still have a protocol in common.
    fn check_protocols(&self, id: &MemberId, join: &Join) -> Result<(), Rejection> {
        let others = || self.members.iter().filter(|(other, _)| *other != id).map(|(_, it)| it);
        let is_common = |it: &Protocol| others().all(|other| other.metadata(&it.name).is_some());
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
    fn store(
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
        let reserved_bytes = if self.reserved.contains_key(id) { FIXED_BYTES } else { 0 };
        self.check_bytes(previous_bytes + reserved_bytes, member.bytes(), bytes_max)?;

        self.reserved.remove(id);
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
        self.outputs.extend(rejected(status, Rejection::FencedInstance));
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

    /// Responds to a restarted static member with the current generation. A leader must not assign
    /// again. If its client cannot be told so, the response names its previous id as the leader.
    fn resume(&mut self, request: RequestId, id: &MemberId, previous_id: MemberId, can_skip: bool) {
        debug_assert_eq!(self.phase, Phase::Stable, "only a complete assignment is resumed");
        let mut joined = self.joined(id);
        if joined.leader == *id && can_skip {
            joined.skip_assignment = true;
        } else if joined.leader == *id {
            joined.leader = previous_id;
            joined.members = Vec::new();
        }
        self.outputs.push(Output::Joined(request, Ok(joined)));
    }

    fn set_status(&mut self, id: &MemberId, status: Status) {
        self.members.get_mut(id).expect("the member was stored").status = status;
    }

    fn repeat_joined(&mut self, request: RequestId, id: &MemberId, status: Status) {
        self.set_status(id, status);
        self.outputs.push(Output::Joined(request, Ok(self.joined(id))));
    }

    /// Starts the next generation if all members have joined and the initial delay is over. After
    /// the rebalance timeout, static members are included even if they have not joined.
    pub(super) fn complete_join(&mut self, now: Duration) {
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
        let Some((_, first)) = requests.iter().min() else { return };

        // The leader stays, because it may have cached the previous assignment.
        let leader =
            self.leader.take().filter(|leader| requests.iter().any(|(_, id)| *id == leader));
        let leader = leader.unwrap_or_else(|| (*first).clone());
        self.protocol = self.elect_protocol(&self.members[&leader]);
        debug_assert!(
            self.members.values().all(|member| member.metadata(&self.protocol).is_some()),
            "every member supports the elected protocol"
        );
        self.leader = Some(leader);

        self.generation = self.generation.next();
        let joined = |(request, id)| Output::Joined(request, Ok(self.joined(id)));
        let responses: Vec<Output> = requests.into_iter().map(joined).collect();
        self.outputs.extend(responses);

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
        let candidates: Vec<&str> = names(leader).filter(is_common).collect();

        let favorites = self.members.values().map(names);
        let votes: Vec<&str> = favorites
            .filter_map(|mut names| names.find(|name| candidates.contains(name)))
            .collect();

        let count = |candidate: &str| votes.iter().filter(|vote| **vote == candidate).count();
        let elected = candidates.iter().min_by_key(|candidate| Reverse(count(candidate)));
        (*elected.expect("every join checks that a common protocol remains")).to_owned()
    }

    /// The response to a member's join in the current generation.
    fn joined(&self, id: &MemberId) -> Joined {
        let leader = self.leader.clone().expect("every generation has a leader");
        let listed = |(id, member): (&MemberId, &Member)| JoinedMember {
            id: id.clone(),
            instance: member.instance.clone(),
            metadata: member.metadata(&self.protocol).cloned().unwrap_or_default(),
        };
        let members =
            if *id == leader { self.members.iter().map(listed).collect() } else { Vec::new() };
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
fn names(member: &Member) -> impl Iterator<Item = &str> {
    member.protocols.iter().map(|protocol| protocol.name.as_str())
}

//! The permissions for consumer groups. [`Coordinator`] documents the operations and their errors.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_access::{AccessError, Action, Permission, Verdict};
use quipu_groups::classic::{
    ClassicCommit, Description, Generation, Identity, Join, Joined, MemberIds, SyncRequest, Synced,
    consumer,
};
use quipu_groups::heartbeat::{KafkaAssignment, KafkaGroup, KafkaHeartbeat};
use quipu_groups::transactions::Sender;
use quipu_groups::{
    Assignment, CommitCommand, CommitPosition, Coordinator, DescribedGroup, GroupError,
    GroupSummary, Heartbeat, HeartbeatOutcome, JoinCommand, Membership, Positions, Refusal,
    StoredOffset, TopicSelection,
};
use quipu_runtime::Deadline;
use quipu_types::dead_letters::is_named_for_dead_letters;
use quipu_types::{
    MetadataVersion, NodeId, PartitionId, ShardId, TopicId, TopicName, dead_letters,
};

use super::audit::AdminCall;
use super::commit_audit::Committing;
use super::{CLUSTER, Caller, Credential, Rights, allowed_items, merge_results};
use crate::error::RouteError;

pub(super) type Result<T, E = GroupError> = std::result::Result<T, E>;

pub(super) fn refused(error: AccessError) -> GroupError {
    RouteError::from(error).into()
}

/// A member's connection to its group, which ends when the member loses a permission.
#[derive(Debug)]
pub struct Member {
    caller: Caller,
    membership: Membership,
    group: String,
    /// The subscription as the client sent it.
    wanted: TopicSelection,
    /// The metadata version at which `wanted` was last limited to the allowed topics. In a later
    /// version, its patterns may match other topics.
    limited_at: MetadataVersion,
}

impl Rights<'_> {
    pub(super) fn may_see_group(&self, group: &str) -> bool {
        self.allows(Action::Join, group) || self.allows(Action::Inspect, CLUSTER)
    }

    pub(super) fn check_may_see_group(&self, group: &str) -> Result<(), AccessError> {
        let may_inspect = self
            .grants
            .as_ref()
            .is_some_and(|grants| grants.judge(Action::Inspect, CLUSTER).is_allowed());
        if may_inspect { Ok(()) } else { self.check(Action::Join, group) }
    }

    /// Whether the caller has `reset` or `forget` on a group, and so may change it without being a
    /// member. The rules count even with `auth.client = accept`.
    pub(super) fn may_administer(&self, group: &str) -> bool {
        let allows = |action| {
            self.grants.as_ref().is_some_and(|grants| grants.judge(action, group).is_allowed())
        };
        allows(Action::Reset) || allows(Action::Forget)
    }

    /// Whether the rules allow settling the dead letters in all these topics, even if they are not
    /// enforced yet.
    fn may_settle_dead_letters(&self, topics: &[TopicId]) -> bool {
        let Some(grants) = &self.grants else { return true };
        let may_read = |name| grants.judge(Action::Subscribe, name).is_allowed();
        grants.judge(Action::Join, dead_letters::GROUP).is_allowed()
            && topics.iter().all(|id| self.name_of(*id).is_some_and(may_read))
    }

    /// Whether the topic exists, and the caller lacks `subscribe` on it.
    fn is_unreadable(&self, topic: TopicId) -> bool {
        self.name_of(topic).is_some_and(|name| !self.allows(Action::Subscribe, name))
    }

    fn check_member(&self, group: &str, wanted: &TopicSelection) -> Result<(), AccessError> {
        self.check(Action::Join, group)?;
        for name in &wanted.topics {
            self.check_subscription(name.as_str())?;
        }
        Ok(())
    }

    /// The topics that a subscription names, directly or through an alias.
    fn subscribed_topics<'a>(
        &'a self,
        wanted: &'a TopicSelection,
    ) -> impl Iterator<Item = &'a str> {
        let names = &self.known.image.names;
        wanted.topics.iter().flat_map(move |name| names.topics_of(name)).map(TopicName::as_str)
    }
}

impl Caller {
    pub(super) fn groups(&self) -> &std::sync::Arc<Coordinator> {
        self.broker().groups()
    }

    /// Joins a group, or resumes a member of the same principal. Needs `join`, and `subscribe` on
    /// each named topic. A pattern matches only the topics that the caller may read.
    pub async fn join_group(&self, mut command: JoinCommand) -> Result<Member> {
        let group = command.group.clone();
        let wanted = command.subscription.wanted.clone();
        let limited_at = self.broker().image().version;
        command.subscription.wanted = self.allowed_selection(&group, &wanted).await?;

        // Workers register their dead-letter topics by committing offsets for this group without
        // joining it. A member of the group would block those commits.
        if group == dead_letters::GROUP {
            return Err(GroupError::Reserved { group: dead_letters::GROUP });
        }
        self.check_owner(&group, &command.member, command.subscription.instance.as_deref())?;

        self.add_owner(&mut command.subscription.host);
        let membership = self.groups().join_group(command).await?;
        let rights = self.rights().map_err(refused)?;
        membership.limit_release_time(|topic| rights.is_unreadable(topic));
        Ok(Member { caller: self.clone(), membership, group, wanted, limited_at })
    }

    /// Stores positions. Needs `join`, and `subscribe` on each topic, except to mark a partition as
    /// holding dead letters.
    pub async fn commit_offsets(
        &self,
        command: CommitCommand,
        deadline: Deadline,
    ) -> Result<Vec<Result<(), Refusal>>> {
        let topics: Vec<_> = command.positions.iter().map(|it| it.partition.topic).collect();
        let is_registration = command.group == dead_letters::GROUP
            && !topics.is_empty()
            && command.positions.iter().all(|it| it.offset == 0 && it.metadata.is_empty());
        if is_registration
            && !self.rights().is_ok_and(|rights| rights.may_settle_dead_letters(&topics))
        {
            return self.register_dead_letters(command, topics, deadline).await;
        }

        self.check_commit(&command).await?;
        let committing = Committing::native(self, &command);
        committing.finish(self.groups().commit_offsets(command, deadline).await)
    }

    pub(super) async fn check_commit(&self, command: &CommitCommand) -> Result<()> {
        self.require(Action::Join, &command.group).await.map_err(refused)?;
        if let Some((member, _)) = &command.member {
            self.check_owner(&command.group, member, None)?;
        }

        let topics: Vec<_> = command.positions.iter().map(|it| it.partition.topic).collect();
        for check in self.check_topics(Action::Subscribe, topics.into_iter()).await {
            // For a member, only a denial is an error. It commits only the partitions that it owns,
            // and their topic may be unknown because it was just deleted.
            if command.member.is_none() || matches!(check, Err(RouteError::Access(_))) {
                check?;
            }
        }
        Ok(())
    }

    /// Marks partitions as holding dead letters, which is done by storing the position 0. A worker
    /// may do this for a topic to which it may publish, and needs `join` only if the topic's name does
    /// not show its purpose. It cannot change a stored position.
    async fn register_dead_letters(
        &self,
        mut command: CommitCommand,
        topics: Vec<TopicId>,
        deadline: Deadline,
    ) -> Result<Vec<Result<(), Refusal>>> {
        let results = vec![Ok(()); topics.len()];
        self.require_topics(Action::Publish, topics.clone()).await?;
        let rights = self.rights().map_err(refused)?;
        if !topics.iter().all(|id| rights.name_of(*id).is_some_and(is_named_for_dead_letters)) {
            self.require(Action::Join, dead_letters::GROUP).await.map_err(refused)?;
        }

        let stored = self.groups().fetch_offsets(&command.group, None, deadline).await?;
        command.positions.retain(|new| stored.iter().all(|old| old.partition != new.partition));
        if !command.positions.is_empty() {
            command.only_forward = true;
            self.groups().commit_offsets(command, deadline).await?;
        }
        Ok(results)
    }

    /// Like [`Self::fetch_positions`], but waits while an open transaction has staged a position in
    /// one of the named partitions.
    pub async fn fetch_offsets(
        &self,
        group: &str,
        partitions: Option<&[PartitionId]>,
        deadline: Deadline,
    ) -> Result<Vec<StoredOffset>> {
        let Positions { stored, staged } =
            self.fetch_positions(group, partitions, deadline).await?;
        if partitions.is_some_and(|named| named.iter().any(|partition| staged.contains(partition)))
        {
            return self.groups().fetch_offsets(group, partitions, deadline).await;
        }
        Ok(stored)
    }

    /// Reads the stored positions in `partitions`, or all of them for `None`. Needs `join` or
    /// `inspect`, except for the group that tracks dead letters. Each named partition needs
    /// `describe`. A list of all positions omits the topics on which the caller lacks `describe`.
    pub async fn fetch_positions(
        &self,
        group: &str,
        partitions: Option<&[PartitionId]>,
        deadline: Deadline,
    ) -> Result<Positions> {
        if group != dead_letters::GROUP {
            self.require_to_see(group).await?;
        }

        if let Some(partitions) = partitions {
            // A hidden topic fails the request, because omitting its position would make a consumer
            // start again. An unknown topic is no error, because it may have been deleted.
            let topics: Vec<_> = partitions.iter().map(|it| it.topic).collect();
            for check in self.check_topics(Action::Describe, topics.into_iter()).await {
                if matches!(check, Err(RouteError::Access(_))) {
                    check?;
                }
            }
            return self.groups().fetch_positions(group, Some(partitions), deadline).await;
        }

        let Positions { mut stored, mut staged } =
            self.groups().fetch_positions(group, None, deadline).await?;
        let knows_all_topics = |rights: &Rights<'_>| {
            stored.iter().all(|it| rights.name_of(it.partition.topic).is_some())
        };
        let rights = self.rights_for(knows_all_topics).await.map_err(refused)?;

        stored.retain(|position| rights.allows_topic(Action::Describe, position.partition.topic));
        staged.retain(|partition| rights.allows_topic(Action::Describe, partition.topic));
        Ok(Positions { stored, staged })
    }

    /// The groups that this node coordinates and the caller may see, and the shards that it leads.
    ///
    /// # Errors
    /// If the credential has ended.
    pub fn list_groups(&self) -> Result<(Vec<GroupSummary>, Vec<ShardId>), AccessError> {
        let (mut groups, shards) = self.groups().list_groups();
        let rights = self.rights()?;
        groups.retain(|group| rights.may_see_group(group.name.as_str()));
        Ok((groups, shards))
    }

    /// Describes a group, without the topics that the caller may not see. Needs `join` or `inspect`.
    pub async fn describe_group(&self, group: &str, deadline: Deadline) -> Result<DescribedGroup> {
        self.require_to_see(group).await?;
        let description = self.groups().describe_group(group, deadline).await?;
        Ok(self.rights().map_err(refused)?.visible_group(description))
    }

    /// Sets positions manually. Needs `reset`, and `subscribe` on each topic.
    pub async fn reset_offsets(
        &self,
        group: &str,
        positions: &[CommitPosition],
        fence: bool,
        deadline: Deadline,
    ) -> Result<()> {
        let targets = positions.iter().map(|it| (it.partition, Some(it.offset)));
        let call = AdminCall::new("ResetOffsets", Action::Reset, group)
            .detail(self.partitions_text(targets));
        self.audited(call, async {
            self.require(Action::Reset, group).await.map_err(refused)?;
            let topics = positions.iter().map(|it| it.partition.topic).collect();
            self.require_topics(Action::Subscribe, topics).await?;
            self.groups().reset_offsets(group, positions, fence, deadline).await
        })
        .await
    }

    /// Deletes a group and its positions. Needs `forget`.
    pub async fn delete_group(&self, group: &str, deadline: Deadline) -> Result<()> {
        let call = AdminCall::new("DeleteGroup", Action::Forget, group);
        self.audited(call, async {
            self.require(Action::Forget, group).await.map_err(refused)?;
            self.groups().delete_group(group, deadline).await
        })
        .await
    }

    /// Deletes positions, with one result per partition. Needs `reset`, and `subscribe` on each
    /// topic.
    pub async fn delete_offsets(
        &self,
        group: &str,
        partitions: &[PartitionId],
        deadline: Deadline,
    ) -> Result<Vec<Result<()>>> {
        let targets = partitions.iter().map(|partition| (*partition, None));
        let call = AdminCall::new("DeleteOffsets", Action::Reset, group)
            .detail(self.partitions_text(targets));
        self.audited(call, async {
            self.require(Action::Reset, group).await.map_err(refused)?;
            let topics: Vec<_> = partitions.iter().map(|it| it.topic).collect();
            let checks = self.check_topics(Action::Subscribe, topics.into_iter()).await;
            let allowed = allowed_items(partitions.iter().copied(), &checks);
            let results = self.groups().delete_offsets(group, &allowed, deadline).await?;
            Ok(merge_results(checks, results, |_, error| Err(error.into())))
        })
        .await
    }

    /// The node that coordinates a group. Needs `inspect` or any permission on the group.
    pub async fn find_coordinator(&self, group: &str) -> Result<NodeId> {
        self.require_to_find(group).await?;
        self.groups().find_coordinator(group).await
    }

    pub(super) async fn require_to_find(&self, group: &str) -> Result<()> {
        let are_sufficient =
            |rights: &Rights<'_>| rights.may_see_group(group) || rights.may_administer(group);
        let rights = self.rights_for(are_sufficient).await.map_err(refused)?;
        if !rights.may_administer(group) {
            rights.check_may_see_group(group).map_err(refused)?;
        }
        Ok(())
    }

    /// The shards that host groups and transactions, on any node.
    pub fn coordinator_shards(&self) -> impl Iterator<Item = ShardId> {
        let shards: BTreeSet<ShardId> =
            self.broker().image().coordinator_shards.iter().copied().collect();
        shards.into_iter()
    }

    /// Whether [`Self::list_groups`] may omit groups that no other node lists.
    #[must_use]
    pub fn is_listing_incomplete(&self) -> bool {
        self.groups().is_listing_incomplete()
    }

    /// Like [`Self::describe_group`], in the terms of Kafka's classic protocol.
    pub async fn describe_as_classic(&self, group: &str) -> Result<Option<Description>> {
        self.require_to_see(group).await?;
        let description = self.groups().describe_as_classic(group)?;
        let rights = self.rights().map_err(refused)?;
        Ok(description.map(|it| rights.visible_classic_group(it)))
    }

    /// Kafka's `ConsumerGroupDescribe`, with the permissions of [`Self::describe_group`].
    pub async fn describe_as_kafka(&self, group: &str) -> Result<Option<KafkaGroup>> {
        self.require_to_see(group).await?;
        let description = self.groups().describe_as_kafka(group)?;
        let rights = self.rights().map_err(refused)?;
        Ok(description.map(|it| rights.visible_kafka_group(it)))
    }

    /// Kafka's `ConsumerGroupHeartbeat`, with the permissions of [`Self::join_group`].
    pub async fn heartbeat_kafka(&self, mut beat: KafkaHeartbeat) -> Result<KafkaAssignment> {
        let group = beat.group.clone();
        self.require(Action::Join, &group).await.map_err(refused)?;
        let is_join = beat.is_join();
        // Only a join can take an instance id.
        let instance = beat.instance.as_deref().filter(|_| is_join);
        self.check_owner(&group, &beat.member, instance)?;
        self.add_owner(&mut beat.host);

        let mut checked = self.groups().check_heartbeat(beat).await?;
        if let Some(wanted) = checked.wanted_mut() {
            *wanted = self.allowed_selection(&group, wanted).await?;
        }

        // A member gets one session to release the topics that it may no longer read. Neither its
        // rebalance timeout nor a repeated join may keep them from the other members.
        let rights = self.rights().map_err(refused)?;
        let owned = checked.owned_topics();
        let denied: Vec<_> = owned.into_iter().filter(|id| rights.is_unreadable(*id)).collect();
        if !denied.is_empty() {
            if is_join {
                self.require_topics(Action::Subscribe, denied).await?;
            } else {
                checked.let_session_expire();
            }
        }
        Box::pin(self.groups().heartbeat_kafka(checked)).await
    }

    /// Checks the member that Kafka's `OffsetFetch` names. Needs `join` or `inspect`.
    pub async fn check_kafka_member(&self, group: &str, member: &str, epoch: i32) -> Result<()> {
        self.require_to_see(group).await?;
        self.groups().check_kafka_member(group, member, epoch)
    }

    /// Kafka's `JoinGroup`. Needs `join`, and `subscribe` to share topics with others.
    pub async fn join_classic(&self, group: &str, mut join: Join) -> Result<Joined> {
        self.require(Action::Join, group).await.map_err(refused)?;
        if join.protocol_type == consumer::PROTOCOL_TYPE {
            for protocol in &join.protocols {
                let topics = consumer::subscribed_topics(&protocol.metadata).unwrap_or_default();
                self.require_to_share(group, &topics).await?;
            }
        }

        let (Identity::Known(id) | Identity::New(id) | Identity::Reserve(id)) = &join.identity;
        self.check_owner(group, id.as_str(), join.instance.as_deref())?;
        self.add_owner(&mut join.host);
        self.groups().join_classic(group, join).await
    }

    /// Kafka's `SyncGroup`. Needs `join`, and `subscribe` to share topics with others.
    pub async fn sync_classic(&self, group: &str, sync: SyncRequest) -> Result<Synced> {
        self.require(Action::Join, group).await.map_err(refused)?;
        self.check_classic_member(group, sync.member.as_str()).await?;
        self.groups().sync_classic(group, sync).await
    }

    /// Kafka's `Heartbeat`. Needs `join`, and `subscribe` to share topics with others.
    pub async fn heartbeat_classic(
        &self,
        group: &str,
        member: &MemberIds,
        generation: Generation,
    ) -> Result<()> {
        self.require(Action::Join, group).await.map_err(refused)?;
        self.check_classic_member(group, &member.member).await?;
        self.groups().heartbeat_classic(group, member, generation)
    }

    /// Kafka's `LeaveGroup`, with one result per member. Needs `join`, and `reset` or `forget` to
    /// remove a member of another principal.
    pub async fn leave_classic(
        &self,
        group: &str,
        members: &[MemberIds],
    ) -> Result<Vec<Result<()>>> {
        self.require(Action::Join, group).await.map_err(refused)?;
        if !self.rights().map_err(refused)?.may_administer(group) {
            for MemberIds { member, instance } in members {
                self.check_owner(group, member, instance.as_deref())?;
            }
        }
        self.groups().leave_classic(group, members).await
    }

    /// Kafka's `OffsetCommit`, with one result per position. Needs `join`, and `subscribe` on each
    /// topic.
    pub async fn commit_classic(
        &self,
        commit: ClassicCommit,
        deadline: Deadline,
    ) -> Result<Vec<Result<()>>> {
        self.commit_or_stage(commit, None, deadline).await
    }

    pub(super) async fn commit_or_stage(
        &self,
        mut commit: ClassicCommit,
        transaction: Option<&Sender>,
        deadline: Deadline,
    ) -> Result<Vec<Result<()>>> {
        self.require(Action::Join, &commit.group).await.map_err(refused)?;
        if let Some((ids, _)) = &commit.member {
            self.check_classic_member(&commit.group, &ids.member).await?;
        }

        let topics: Vec<_> = commit.positions.iter().map(|it| it.partition.topic).collect();
        let checks = self.check_topics(Action::Subscribe, topics.into_iter()).await;
        commit.positions = allowed_items(commit.positions, &checks);

        let committing = Committing::classic(self, &commit);
        let result = self.groups().commit_classic(commit, transaction, deadline).await;
        let results = committing.finish(result)?;
        Ok(merge_results(checks, results, |_, error| Err(error.into())))
    }

    /// Checks a request that would extend a classic member's session. A member that has lost
    /// `subscribe` must expire, or it would keep its partitions from the others.
    async fn check_classic_member(&self, group: &str, member: &str) -> Result<()> {
        self.check_owner(group, member, None)?;
        if self.gate.requires_login()
            && let Some(topics) = self.groups().classic_topics_of(group, member)
        {
            self.require_to_share(group, &topics).await?;
        }
        Ok(())
    }

    /// Requires `subscribe` if the group has a member of another principal. Otherwise the caller
    /// harms nobody, and its fetches fail with an error that names the topic, as in Kafka.
    async fn require_to_share(&self, group: &str, topics: &[TopicName]) -> Result<()> {
        let are_sufficient = |rights: &Rights<'_>| {
            topics.iter().all(|topic| rights.allows(Action::Subscribe, topic.as_str()))
        };
        let rights = self.rights_for(are_sufficient).await.map_err(refused)?;
        let user = self.principal().as_str();
        if are_sufficient(&rights) || !self.groups().has_other_classic_user(group, user) {
            return Ok(());
        }

        for topic in topics {
            rights.check(Action::Subscribe, topic.as_str()).map_err(refused)?;
        }
        Ok(())
    }

    pub(super) async fn require_to_see(&self, group: &str) -> Result<()> {
        let rights =
            self.rights_for(|rights| rights.may_see_group(group)).await.map_err(refused)?;
        rights.check_may_see_group(group).map_err(refused)
    }

    pub(super) async fn require_topics(&self, action: Action, topics: Vec<TopicId>) -> Result<()> {
        for check in self.check_topics(action, topics.into_iter()).await {
            check?;
        }
        Ok(())
    }

    /// Prefixes the `host` of an authenticated member with `principal@`, from which `check_owner`
    /// later reads the member's owner (`docs/formats/groups.md`).
    fn add_owner(&self, host: &mut String) {
        if self.credential() != Credential::None {
            *host = format!("{}@{host}", self.principal());
        }
    }

    /// Checks that neither the member id nor the instance id belongs to another principal's member.
    fn check_owner(&self, group: &str, member: &str, instance: Option<&str>) -> Result<()> {
        let is_foreign = |host: &String| {
            host.rsplit_once('@').is_some_and(|(owner, _)| owner != self.principal().as_str())
        };
        if !self.gate.requires_login()
            || !self.groups().hosts_of(group, member, instance).iter().any(is_foreign)
        {
            return Ok(());
        }

        let permission = Box::new(Permission { action: Action::Join, name: group.into() });
        let name = instance.unwrap_or(member);
        let reason =
            format!("member {name:.255} belongs to another principal until it leaves or times out");
        self.record_denial(&permission, Verdict::NoRule, &reason);
        let principal = self.principal().clone();
        Err(refused(AccessError::Denied { principal, permission, reason }))
    }

    /// Checks a subscription. Unless the caller may read all topics, its patterns are replaced by
    /// the names of the allowed topics that they match.
    async fn allowed_selection(
        &self,
        group: &str,
        wanted: &TopicSelection,
    ) -> Result<TopicSelection> {
        let are_sufficient = |rights: &Rights<'_>| {
            rights.allows(Action::Join, group)
                && rights
                    .subscribed_topics(wanted)
                    .all(|topic| rights.allows(Action::Subscribe, topic))
        };
        let rights = self.rights_for(are_sufficient).await.map_err(refused)?;
        rights.check_member(group, wanted).map_err(refused)?;

        // Every name starts with the empty prefix.
        if wanted.patterns.is_empty() || rights.allows_prefix(Action::Subscribe, "") {
            return Ok(wanted.clone());
        }

        let user = self.principal().as_str();
        let mut topics = self.groups().topics_matching(user, &wanted.patterns).await?;
        topics.retain(|topic| rights.allows(Action::Subscribe, topic.as_str()));
        topics.extend(wanted.topics.iter().cloned());
        topics.sort();
        topics.dedup();
        Ok(TopicSelection { topics, patterns: Vec::new() })
    }
}

impl Member {
    /// Handles a heartbeat.
    ///
    /// # Errors
    /// Any error ends the stream.
    pub async fn handle_heartbeat(&mut self, mut beat: Heartbeat) -> Result<HeartbeatOutcome> {
        let version = self.caller.broker().image().version;
        let may_match_others = self.caller.gate.requires_login()
            && !self.wanted.patterns.is_empty()
            && version != self.limited_at;
        if beat.leaving.is_none() && (beat.wanted.is_some() || may_match_others) {
            let wanted = beat.wanted.take().unwrap_or_else(|| self.wanted.clone());
            beat.wanted = Some(self.caller.allowed_selection(&self.group, &wanted).await?);
            self.wanted = wanted;
            self.limited_at = version;
        }

        if let Ok(rights) = self.caller.rights() {
            self.membership.limit_release_time(|topic| rights.is_unreadable(topic));
        }
        self.membership.handle_heartbeat(beat).await
    }

    /// Returns the member's assignment as soon as it changes. Cancel-safe.
    ///
    /// # Errors
    /// The member is no longer in the group, has lost a permission, or this node no longer
    /// coordinates the group.
    pub async fn next_assignment(&mut self) -> Result<Assignment> {
        let Self { caller, membership, group, wanted, .. } = self;
        let denial = caller.wait_until_denied(|rights| rights.check_member(group, wanted));
        tokio::select! {
            biased;
            error = denial => Err(refused(error)),
            assignment = membership.next_assignment() => assignment,
        }
    }

    /// The interval at which the member must send heartbeats.
    #[must_use]
    pub fn heartbeat_interval(&self) -> Duration {
        self.membership.heartbeat_interval()
    }

    /// The epoch that was last sent to the member.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.membership.epoch()
    }

    /// Ends the stream because the client closed the connection.
    pub fn client_left(self) {
        self.membership.client_left();
    }
}

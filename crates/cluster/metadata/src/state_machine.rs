//! Applies commands to the metadata. Pure: no clock, no randomness, no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_types::queue::QueueError;
use quipu_types::{MetadataVersion, NodeId, ReplicaId, ShardId, TopicId, TopicName, limits};

use crate::approval;
use crate::command::{Command, NewTopic, NodeRegistration, Outcome};
use crate::identity::Founder;
use crate::image::{Image, NodeRecord, NodeState, REPLICATION_DEFAULT, ShardRecord, TopicRecord};
use crate::placement::{self, Placed, Rule, Site};
use crate::policy::{Creation, POLICIES_MAX, Policy};
use crate::refusal::Refusal;
use crate::topic_config::{ConfigKey, InvalidConfig, Setting, TopicConfig};

mod archive;
mod invariants;
mod levels;
mod moves;
mod names;
mod nodes;
mod partition_moves;
mod queues;
mod rebuild;
mod restore;
#[cfg(test)]
mod tests;

/// The replicated state: the image, and the id counters, which are not exposed to readers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The part that is published on every node.
    pub image: Image,
    pub(crate) next_shard: u32,
    pub(crate) next_replica: u64,
}

impl Default for State {
    fn default() -> Self {
        Self {
            image: Image::default(),
            next_shard: ShardId::METADATA.get() + 1,
            next_replica: limits::REPLICA_ID_FIRST,
        }
    }
}

/// Applies one command. A refusal leaves the state as it was.
///
/// # Errors
/// [`Refusal`]: every replica rejects the command in the same way.
pub fn apply(
    state: &mut State,
    version: MetadataVersion,
    command: Command,
) -> Result<Outcome, Refusal> {
    if !cfg!(debug_assertions) {
        return execute(state, version, command);
    }

    let before = invariants::Summary::of(state);
    let result = execute(state, version, command);
    before.check_transition(invariants::Summary::of(state), version, result.is_err());
    result
}

/// Gives the image the new `version` after the `match`. The arms that return early handle commands
/// that may change nothing, and set the version themselves if they change something.
fn execute(
    state: &mut State,
    version: MetadataVersion,
    command: Command,
) -> Result<Outcome, Refusal> {
    restore::check_command(&state.image, &command)?;

    let outcome = match command {
        Command::FormCluster { cluster, founders, shards_per_node, level } => {
            let known = state.image.cluster;
            if state.image.is_formed() {
                return if known == cluster {
                    Ok(Outcome::Formed)
                } else {
                    Err(Refusal::WrongCluster { known, given: cluster })
                };
            }

            state.image.cluster = cluster;
            state.image.shards_per_node = shards_per_node;
            state.image.level = level;
            state.image.founders =
                founders.iter().map(|Founder { node, directory }| (*node, *directory)).collect();
            Outcome::Formed
        }
        Command::RegisterNode(registration) => register(&mut state.image, registration)?,
        Command::JoinNode { registration, replaces, confirmed } => {
            join(state, registration, &replaces, &confirmed)?
        }
        Command::CreateShards { replication_factor, rule } => {
            check_replication(&state.image, replication_factor)?;
            Outcome::ShardsCreated(create_shards(state, replication_factor, rule))
        }
        Command::CreateTopic { topic, rule, name_rule, down } => {
            return create_topic(state, version, topic, rule, &down, name_rule.as_deref());
        }
        Command::ChangeNames(change) => {
            names::change(&mut state.image, change)?;
            Outcome::NamesChanged
        }
        Command::DeleteTopic { name, id } => {
            let known = find_topic(&state.image, &name)?.id;
            if let Some(given) = id
                && given != known
            {
                return Err(Refusal::StaleTopicId { name, given, known });
            }
            names::check_unused(&state.image.names, &name)?;
            state.image.remove_topic(&name);
            Outcome::TopicDeleted { id: known }
        }
        Command::AlterTopic { name, set, reset } => {
            Outcome::TopicAltered(alter_topic(&mut state.image, &name, &set, &reset)?)
        }
        Command::ApproveTopic { topic, ticket } => {
            Outcome::TopicAltered(approval::approve(&mut state.image, topic, ticket)?)
        }
        Command::ChangeQueue { topic, name, change } => {
            Outcome::QueueChanged(queues::change(&mut state.image, topic, &name, &change)?)
        }
        Command::AddPartitions { topic, total, rule, down } => {
            return add_partitions(state, version, topic, total, rule, &down);
        }
        Command::SetPolicy(policy) => {
            if policy.settings.contains(&Setting::Archive(true)) {
                archive::check_location(&state.image)?;
            }
            Outcome::PolicySet(set_policy(&mut state.image, policy)?)
        }
        Command::DeletePolicy { pattern } => {
            if state.image.policies.get(&pattern).is_none() {
                return Err(Refusal::UnknownPolicy { pattern });
            }
            let removed = Arc::make_mut(&mut state.image.policies).remove(&pattern);
            Outcome::PolicyDeleted(removed.expect("the policy exists, as checked above"))
        }
        Command::SetNodeState { node, state: node_state } => {
            nodes::set_state(state, node, node_state)?
        }
        Command::Shrink { node } => nodes::shrink(state, node)?,
        Command::Scale { remove, keep, invited, lower_replication } => {
            nodes::scale(state, &remove, &keep, invited, lower_replication)?
        }
        Command::RemoveNode { node } => nodes::remove(&mut state.image, node)?,
        Command::RemoveShard { shard } => moves::remove_shard(&mut state.image, shard)?,
        // A dry run changes nothing.
        Command::RebuildNode(request) if request.shards.is_none() => {
            return rebuild::rebuild(state, &request);
        }
        Command::RebuildNode(request) => rebuild::rebuild(state, &request)?,
        Command::MoveReplicas(replica_move) => moves::begin(state, &replica_move)?,
        Command::SettleShard { shard, replicas, as_of } => {
            moves::settle(&mut state.image, shard, &replicas, as_of)?
        }
        Command::PlanMoves(planned) => moves::plan(&mut state.image, planned)?,
        Command::SetLeaderRacks(racks) => nodes::set_leader_racks(&mut state.image, racks)?,
        Command::MovePartitions { topic, to } => {
            return partition_moves::begin(&mut state.image, version, topic, &to);
        }
        Command::FinishPartitionMove { topic, partition, by } => {
            partition_moves::finish(&mut state.image, topic, partition, by)?
        }
        Command::SetReplication { topic, replication, rule, down } => {
            return partition_moves::set_replication(
                state,
                version,
                topic,
                replication,
                rule,
                &down,
            );
        }
        Command::ChangeAccess(changes) => {
            state.image.access = Arc::new(state.image.access.changed(changes)?);
            Outcome::AccessChanged
        }
        Command::ChangeSchemas(change) => {
            Outcome::SchemasChanged(Arc::make_mut(&mut state.image.schemas).apply(change)?)
        }
        Command::DrainNode { node, state: drained, counted } => {
            nodes::drain(state, node, drained, &counted)?
        }
        Command::ExpelNode { node } => nodes::expel(state, node)?,
        Command::AdvertiseKafka { node, addresses } => {
            nodes::advertise_kafka(&mut state.image, node, addresses)?
        }
        Command::Announce { announcements, day } => {
            let image = &mut state.image;
            let mut stored = std::mem::take(&mut image.announcements);
            Arc::make_mut(&mut stored).record(announcements, day, |name| {
                image.topic(name).is_some() || image.names.alias(name.as_str()).is_some()
            });
            image.announcements = stored;
            Outcome::Announced
        }
        Command::Restore(change) => restore::change(state, version, change)?,
        Command::RecordBackup { taken_at_ms } => {
            // Overwrite the stored time even if it is later. Otherwise a time from a clock that
            // once ran ahead would hide all following backups.
            state.image.last_backup_ms = Some(taken_at_ms);
            Outcome::BackupRecorded
        }
        Command::RecordAuditHead(head) => {
            nodes::check_known(&state.image, head.chain.node)?;
            crate::audit::record(&mut state.image.audit, head);
            Outcome::AuditHeadRecorded
        }
        Command::ChangeErasure(change) => {
            Outcome::ErasureChanged(crate::erasures::rounds::apply(&mut state.image, change)?)
        }
        Command::ChangeArchive(change) => {
            change.apply(&mut state.image.archive);
            Outcome::ArchiveChanged
        }
        Command::FinalizeLevel { level } => {
            return levels::finalize(&mut state.image, version, level);
        }
    };

    state.image.version = version;
    Ok(outcome)
}

fn find_topic<'a>(image: &'a Image, name: &TopicName) -> Result<&'a Arc<TopicRecord>, Refusal> {
    image.names.check_not_alias(name)?;
    image.topic(name).ok_or_else(|| Refusal::UnknownTopic { name: name.clone() })
}

fn find_topic_by_id(image: &Image, id: TopicId) -> Result<Arc<TopicRecord>, Refusal> {
    image.topic_by_id(&id).cloned().ok_or(Refusal::UnknownTopicId { id })
}

fn join(
    state: &mut State,
    new: NodeRegistration,
    replaces: &BTreeSet<NodeId>,
    confirmed: &BTreeSet<ShardId>,
) -> Result<Outcome, Refusal> {
    let image = &mut state.image;
    if let Some(node) = image.owner_of(new.directory) {
        register(image, NodeRegistration { node, ..new })?;
        return Ok(Outcome::Joined(node));
    }

    for node in image.hosts_at(&new.address_peer) {
        let is_confirmed = replaces.contains(&node)
            && image.used_shards_on(node).all(|shard| confirmed.contains(&shard));
        if !is_confirmed {
            return Err(Refusal::ShardsChanged { node });
        }
    }

    let node = (1..u64::MAX)
        .map(NodeId::new)
        .find(|id| image.known_directory(*id).is_none() && !image.is_shut_out(*id))
        .expect("few ids are in use");

    // Change a copy, because a refusal must leave the state as it was.
    let mut next = state.clone();
    register(&mut next.image, NodeRegistration { node, ..new })?;
    for old in replaces {
        if state.image.nodes.contains_key(old) {
            nodes::set_state(&mut next, *old, NodeState::Decommissioning)?;
            // Kafka clients must not see two brokers at one address.
            next.image.kafka.remove(old);
        } else if let Some(directory) = state.image.founders.get(old) {
            next.image.removed.insert(*old, *directory);
        }
    }
    *state = next;
    Ok(Outcome::Joined(node))
}

fn register(image: &mut Image, new: NodeRegistration) -> Result<Outcome, Refusal> {
    let node = new.node;
    if image.is_shut_out(node) {
        return Err(Refusal::NodeRemoved { node });
    }
    check_directory(image, &new)?;
    levels::check(image, &new)?;

    let known = image.nodes.get(&node);
    let state = known.map(|known| known.state).unwrap_or_default();
    let rebuilt = known.and_then(|known| known.rebuilt);
    let record = NodeRecord {
        state,
        rebuilt,
        address_client: new.address_client,
        address_peer: new.address_peer,
        directory: new.directory,
        incarnation: new.incarnation,
        start: new.starts.current(),
        rack: new.rack,
        version: new.version,
        levels: new.levels,
        has_archive: new.has_archive,
    };
    image.nodes.insert(node, record);
    Ok(Outcome::Registered)
}

/// Checks that a node id maps to one directory and a directory to one node id, and that the
/// directory is not an old copy. An old copy would lack recent votes and acknowledged entries.
fn check_directory(image: &Image, new: &NodeRegistration) -> Result<(), Refusal> {
    let node = new.node;
    let given = new.directory;
    if let Some(known) = image.known_directory(node)
        && known != given
    {
        return Err(Refusal::NodeIdTaken { node, known, given });
    }

    if let Some(latest) = image.nodes.get(&node)
        && !new.starts.follows(latest.incarnation, latest.start)
    {
        let known = latest.incarnation;
        let given = new.incarnation;
        return Err(Refusal::OldDirectory { node, known, given });
    }

    if let Some(owner) = image.owner_of(given)
        && owner != node
    {
        return Err(Refusal::DirectoryTaken { directory: given, known: owner, given: node });
    }
    Ok(())
}

fn check_replication(image: &Image, given: u8) -> Result<(), Refusal> {
    let nodes = image.hosts().count();
    let max = u8::try_from(nodes).unwrap_or(u8::MAX).min(limits::REPLICATION_MAX);
    if (1..=max).contains(&given) {
        return Ok(());
    }
    Err(Refusal::InvalidReplication { given, max, nodes })
}

/// Creates the missing shards with a replication factor.
fn create_shards(state: &mut State, replication_factor: u8, rule: Rule) -> Vec<ShardId> {
    debug_assert!(
        check_replication(&state.image, replication_factor).is_ok(),
        "there are enough nodes for the factor"
    );

    let mut created = Vec::new();
    for set in missing_shards(&state.image, replication_factor, rule) {
        created.push(add_shard(state, replication_factor, &set));
    }
    place_slices(&mut state.image);
    created
}

/// Distributes the coordinator slices over the first shards that have the default replication
/// factor. A slice is a hash bucket for consumer group names. The assignment is permanent.
fn place_slices(image: &mut Image) {
    if !image.coordinator_shards.is_empty() {
        return;
    }
    let shards: Vec<ShardId> =
        image.shards_with_factor(image.default_replication()).map(|(id, _)| id).collect();
    let slices = limits::COORDINATOR_SLICES;
    image.coordinator_shards =
        shards.into_iter().cycle().take(usize::try_from(slices).unwrap_or(0)).collect();
}

/// The nodes that may receive replicas.
pub(crate) fn sites(image: &Image) -> Vec<Site> {
    image.hosts().map(|(node, record)| Site { node, rack: record.rack.clone() }).collect()
}

/// The replica sets of the shards to create, so that every node leads its target number of shards
/// with a replication factor.
pub(crate) fn missing_shards(
    image: &Image,
    replication_factor: u8,
    rule: Rule,
) -> Vec<Vec<NodeId>> {
    let mut sets = placement::shards(
        rule,
        &sites(image),
        &placed(image),
        replication_factor,
        image.shards_per_node,
    );

    if !image.leader_racks.is_empty() {
        // The nodes of other racks lead no shards on purpose, which is no reason to create more.
        sets.truncate(image.shard_deficit(replication_factor));
        for set in &mut sets {
            image.prefer_leader_racks(set);
        }
    }
    sets
}

/// The replica sets of the existing shards.
pub(crate) fn placed(image: &Image) -> Vec<Placed> {
    image
        .shards
        .values()
        .map(|shard| Placed { replication_factor: shard.replication_factor, nodes: shard.nodes() })
        .collect()
}

pub(crate) fn add_shard(state: &mut State, replication_factor: u8, set: &[NodeId]) -> ShardId {
    debug_assert_eq!(
        set.len(),
        usize::from(replication_factor),
        "a new shard has the replicas of its factor"
    );
    let id = ShardId::new(state.next_shard);
    state.next_shard += 1;

    let mut replicas = Vec::with_capacity(set.len());
    for node in set {
        replicas.push((allocate_replica_id(state), *node));
    }
    state.image.insert_shard(id, ShardRecord::new(replicas, replication_factor));
    id
}

/// Allocates a replica id that is never reused.
fn allocate_replica_id(state: &mut State) -> ReplicaId {
    let id = ReplicaId::new(state.next_replica);
    state.next_replica += 1;
    id
}

fn create_topic(
    state: &mut State,
    version: MetadataVersion,
    new: NewTopic,
    rule: Rule,
    down: &BTreeSet<NodeId>,
    name_rule: Option<&str>,
) -> Result<Outcome, Refusal> {
    if let Some(existing) = state.image.topic(&new.name) {
        // The same id means a retry of a request whose response was lost.
        return if existing.id == new.id {
            Ok(Outcome::TopicCreated(TopicRecord::clone(existing)))
        } else {
            Err(Refusal::TopicExists { name: new.name })
        };
    }

    if !new.name.is_internal() {
        names::check_new(&state.image.names, &new.name, name_rule)?;
    }
    if state.image.topic_by_id(&new.id).is_some() {
        return Err(Refusal::TopicIdTaken { id: new.id });
    }

    let policy = state.image.policies.creation(new.name.as_str());
    let partition_count = match new.partitions {
        0 if new.config.contains(&Setting::Streams(true)) => {
            policy.partitions.unwrap_or(quipu_types::stream::PARTITIONS_DEFAULT)
        }
        0 => policy.partitions.unwrap_or(1),
        given => given,
    };
    check_partitions(&state.image, partition_count, 0)?;
    if state.image.shards.is_empty() {
        return Err(Refusal::NotFormed);
    }

    let chosen_replication = new.replication.or(policy.replication);
    let replication = chosen_replication.unwrap_or_else(|| state.image.default_replication());
    check_replication(&state.image, replication)?;
    Setting::check_for_topic(&new.config)?;

    let mut config = TopicConfig::for_replication(replication);
    config.min_insync = policy.min_insync(replication);
    for setting in &new.config {
        config.set(setting);
    }
    let mut own: BTreeSet<ConfigKey> = new.config.iter().map(Setting::key).collect();
    if !own.contains(&ConfigKey::Archive) {
        config.is_archived = policy.archives(config.cleanup);
    }
    config.derive_defaults(&mut own);

    config.check(replication)?;
    config.check_name(&new.name)?;
    if config.is_archived {
        archive::check_location(&state.image)?;
    }

    // All checks have passed, so the state may be modified from here on.
    let partitions = place_partitions(state, replication, partition_count, rule, down);
    let topic = TopicRecord {
        id: new.id,
        approval: approval::required(&state.image, &new.name, new.requested_by),
        name: new.name,
        partitions,
        partitions_first: partition_count,
        grown_to: Vec::new(),
        replication,
        lacks_nodes: chosen_replication.is_none() && replication < REPLICATION_DEFAULT,
        was_compacted: config.cleanup.is_compacted(),
        was_archived: config.is_archived,
        restoring: None,
        lineage: None,
        config,
        own,
        moves: BTreeMap::new(),
        arrived: BTreeMap::new(),
        queues: BTreeMap::new(),
        deleted_queues: Vec::new(),
    };
    state.image.insert_topic(Arc::new(topic.clone()));
    state.image.version = version;
    Ok(Outcome::TopicCreated(topic))
}

/// Increases a topic's partition count. Existing partitions stay on their shards.
fn add_partitions(
    state: &mut State,
    version: MetadataVersion,
    id: TopicId,
    total: u32,
    rule: Rule,
    down: &BTreeSet<NodeId>,
) -> Result<Outcome, Refusal> {
    let known = find_topic_by_id(&state.image, id)?;
    debug_assert!(known.restoring.is_none(), "a topic gains no partitions during its restore");
    let before = u32::try_from(known.partitions.len())
        .expect("the partition count is limited to TOPIC_PARTITIONS_MAX");

    check_partitions(&state.image, total, before)?;
    if known.config.is_store && total != before {
        return Err(Refusal::StorePartitions { name: known.name.clone(), existing: before });
    }
    if total < before {
        let name = known.name.clone();
        return Err(Refusal::FewerPartitions { name, given: total, existing: before });
    }

    let mut topic = TopicRecord::clone(&known);
    // A retry, or a request for the current count, leaves the version unchanged.
    if total > before {
        if state.image.shards_with_factor(topic.replication).next().is_none() {
            // No shard has the topic's replication factor, because the topic's shards were given
            // more replicas after it was created. New shards must be created, so check that there
            // are enough nodes.
            check_replication(&state.image, topic.replication)?;
        }
        let added = place_partitions(state, topic.replication, total - before, rule, down);
        topic.partitions.extend(added);
        topic.grown_to.push(total);
        state.image.insert_topic(Arc::new(topic.clone()));
        state.image.version = version;
    }
    Ok(Outcome::PartitionsAdded { topic, before })
}

/// Validates a topic's new partition count. `present` is its current count.
fn check_partitions(image: &Image, total: u32, present: u32) -> Result<(), Refusal> {
    if !(1..=limits::TOPIC_PARTITIONS_MAX).contains(&total) {
        return Err(Refusal::InvalidPartitions { given: total });
    }

    let existing = image.partitions_total();
    let max = usize::try_from(limits::CLUSTER_PARTITIONS_MAX).expect("32 bits fit in a usize");
    let given = total.saturating_sub(present);
    let added = usize::try_from(given).expect("32 bits fit in a usize");
    if existing + added > max {
        return Err(Refusal::TooManyPartitions { given, existing });
    }
    Ok(())
}

/// Chooses a shard with the replication factor for each of `count` partitions. Creates shards if
/// none has that factor.
///
/// A shard that has no majority without the nodes in `down` is chosen only if that is true of all.
fn place_partitions(
    state: &mut State,
    replication_factor: u8,
    count: u32,
    rule: Rule,
    down: &BTreeSet<NodeId>,
) -> Vec<ShardId> {
    if state.image.shards_with_factor(replication_factor).next().is_none() {
        create_shards(state, replication_factor, rule);
    }

    let image = &state.image;
    let (available, unavailable): (Vec<_>, Vec<_>) = image
        .shards_with_factor(replication_factor)
        .partition(|(_, record)| record.has_majority_on(|node| !down.contains(&node)));
    let candidates = if available.is_empty() { unavailable } else { available };

    let loads: Vec<(ShardId, usize)> =
        candidates.into_iter().map(|(shard, _)| (shard, image.partition_count(shard))).collect();
    placement::partitions(rule, &loads, count)
}

fn alter_topic(
    image: &mut Image,
    name: &TopicName,
    set: &[Setting],
    reset: &[ConfigKey],
) -> Result<TopicRecord, Refusal> {
    let known = find_topic(image, name)?;
    let mut topic = altered_topic(known, set, reset)?;

    // A node with an outdated image must not shorten the audit log.
    if name.as_str() == TopicName::AUDIT {
        topic.config.retention_ms = topic.config.retention_ms.max(known.config.retention_ms);
    }

    // Tools reset every key that they do not set, which must not undo a policy's `archive`.
    if known.config.is_archived && reset.contains(&ConfigKey::Archive) {
        let policy = image.policies.creation(name.as_str());
        topic.config.is_archived = policy.archives(topic.config.cleanup);
    }
    if topic.config.is_archived && !known.config.is_archived {
        archive::check_location(image)?;
    }

    image.insert_topic(Arc::new(topic.clone()));
    Ok(topic)
}

fn altered_topic(
    topic: &TopicRecord,
    set: &[Setting],
    reset: &[ConfigKey],
) -> Result<TopicRecord, Refusal> {
    if let Some(conflicting) = set.iter().find(|setting| reset.contains(&setting.key())) {
        return Err(InvalidConfig::SetAndReset { key: conflicting.key() }.into());
    }
    Setting::check_for_topic(set)?;

    let mut config = topic.config.clone();
    let defaults = TopicConfig::for_replication(topic.replication);
    for key in reset {
        config.set(&defaults.get(*key));
    }
    for setting in set {
        config.set(setting);
    }
    if config.is_store != topic.config.is_store {
        let rule = "it is fixed when a topic is created: create another topic";
        return Err(config.refuse(ConfigKey::Streams, rule.to_owned()).into());
    }

    let mut own = topic.own.clone();
    own.retain(|key| !reset.contains(key));
    own.extend(set.iter().map(Setting::key));
    config.derive_defaults(&mut own);

    archive::check_history(topic, &config)?;
    config.check(topic.replication)?;
    config.check_name(&topic.name)?;
    if config.cleanup.is_compacted() && !topic.queues.is_empty() {
        return Err(QueueError::Compacted { topic: topic.name.to_string() }.into());
    }

    let was_compacted = topic.was_compacted || config.cleanup.is_compacted();
    let was_archived = topic.was_archived || config.is_archived;
    Ok(TopicRecord { config, own, was_compacted, was_archived, ..topic.clone() })
}

/// Stores a policy. The policy is validated again, because the command may come from a different
/// release.
fn set_policy(image: &mut Image, policy: Policy) -> Result<Policy, Refusal> {
    let policy = Policy::new(policy.pattern, policy.settings)?;
    if let Some(replication) = Creation::of(&policy.settings).replication {
        check_replication(image, replication)?;
    }
    if image.policies.get(&policy.pattern).is_none() && image.policies.len() >= POLICIES_MAX {
        return Err(Refusal::TooManyPolicies);
    }

    Arc::make_mut(&mut image.policies).insert(policy.clone());
    Ok(policy)
}

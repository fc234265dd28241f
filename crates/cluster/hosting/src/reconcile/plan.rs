//! A pure function that determines which partitions a shard must open, reconfigure, close or
//! unseal.

use std::collections::BTreeMap;

use quipu_metadata::{Image, TopicConfig};
use quipu_shard::{HostedPartition, Ownership, PartitionConfig, PartitionControl, Stage};
use quipu_types::{MoveId, PartitionId, ShardId};

use crate::retention::segment_age_ms;

/// The commands that reconcile a shard with an image.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// Partitions to open. These are only candidates, because the image may be stale, and a
    /// partition that has already moved away would be recreated here, empty.
    pub(super) open: Vec<(PartitionId, PartitionConfig)>,
    /// Hosted partitions whose configuration has changed.
    pub(super) configure: Vec<(PartitionId, PartitionConfig)>,
    /// Partitions to close, each with the move by which it arrived in this shard, if any. These are
    /// only candidates, because the image may be stale.
    pub(super) close: Vec<(PartitionId, Option<MoveId>)>,
    /// Partitions to unseal, each with the move for which it was sealed. These are only candidates,
    /// because the image may be stale.
    pub(super) unseal: Vec<(PartitionId, MoveId)>,
}

impl Plan {
    /// Compares the partitions that the shard hosts, and their applied configurations, with the
    /// image.
    pub(super) fn make(
        image: &Image,
        shard: ShardId,
        hosted: &BTreeMap<PartitionId, HostedPartition>,
    ) -> Self {
        let hosted = hosted.iter().map(|(id, hosted)| (*id, (hosted.config, hosted.ownership)));
        Self::compare(image, shard, &hosted.collect())
    }

    fn compare(
        image: &Image,
        shard: ShardId,
        hosted: &BTreeMap<PartitionId, (PartitionConfig, Ownership)>,
    ) -> Self {
        let wanted: BTreeMap<PartitionId, PartitionConfig> = image
            .partitions_of(shard)
            .map(|(partition, topic)| (partition, config(&image.effective(topic))))
            .collect();

        let is_restoring = |id: &PartitionId| {
            image.topic_by_id(&id.topic).is_some_and(|topic| topic.restoring.is_some())
        };
        let mut plan = Self::default();
        for (partition, config) in &wanted {
            match hosted.get(partition) {
                None if is_restoring(partition) => {}
                None => plan.open.push((*partition, *config)),
                Some((applied, _)) if applied != config => {
                    plan.configure.push((*partition, *config));
                }
                Some(_) => {}
            }
        }

        for (&partition, (_, ownership)) in hosted {
            let current_move = image.move_of(partition);
            if wanted.contains_key(&partition) {
                // A seal whose move no longer exists was left by a cancelled move.
                if let Stage::Sealed(by) = ownership.stage
                    && current_move.is_none_or(|moving| moving.id != by)
                {
                    plan.unseal.push((partition, by));
                }
                continue;
            }

            // An incomplete copy that an earlier move left behind need not be closed, because the
            // new move replaces it when it starts.
            let is_arriving = current_move.is_some_and(|moving| {
                moving.to == shard
                    && (!ownership.is_open() || ownership.arrived_by == Some(moving.id))
            });
            if !is_arriving {
                plan.close.push((partition, ownership.arrived_by));
            }
        }
        plan
    }

    /// Whether the plan may be executed only with a confirmed, up-to-date image.
    pub(super) fn must_be_confirmed(&self) -> bool {
        !self.open.is_empty() || !self.close.is_empty() || !self.unseal.is_empty()
    }

    /// The part of the plan that is safe even if the image is stale.
    pub(super) fn safe_part(self) -> Self {
        Self { configure: self.configure, ..Self::default() }
    }

    /// All commands of the plan.
    pub(super) fn commands(self) -> Vec<PartitionControl> {
        let mut commands = Vec::new();
        // `Open` also reconfigures a hosted partition, and never lowers its epoch base.
        for (partition, config) in self.open.into_iter().chain(self.configure) {
            commands.push(PartitionControl::Open { partition, epoch_base: 0, config });
        }
        for (partition, arrived_by) in self.close {
            commands.push(PartitionControl::Close { partition, arrived_by });
        }
        for (partition, by) in self.unseal {
            commands.push(PartitionControl::Unseal { partition, by });
        }
        commands
    }
}

/// The part of a topic's configuration that apply needs.
#[must_use]
pub fn config(topic: &TopicConfig) -> PartitionConfig {
    let segment_bytes = topic.segment_bytes_in_effect();
    // Compaction merges small segments only in topics that do not delete old segments, so only
    // those topics may seal segments early. All other topics keep the configured segment age,
    // because a shorter age would create too many segments.
    let merges_segments = !topic.cleanup.is_deleted();
    let segment_age_ms = if merges_segments { segment_age_ms(topic) } else { topic.segment_ms };
    PartitionConfig { segment_bytes, segment_age_ms }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use quipu_metadata::placement::Rule;
    use quipu_metadata::state_machine::{self, State};
    use quipu_metadata::{
        Command, Founder, NewTopic, NodeRegistration, PartitionMove, Setting, TopicRecord,
    };
    use quipu_types::{
        ClusterId, DirectoryId, FormatLevel, Incarnation, LevelRange, MetadataVersion, NodeId,
        PartitionIndex, StartHistory, TopicId, TopicName,
    };

    use super::*;

    /// A cluster of one node with a topic of each configuration.
    fn image(topics: &[(&str, Option<&str>)]) -> Image {
        let mut state = State::default();
        let node = NodeId::new(1);
        let directory = DirectoryId::from_bytes([1; 16]);
        let cluster = ClusterId::from_bytes([1; 16]);
        let founders = vec![Founder { node, directory }];
        let mut commands = vec![Command::FormCluster {
            cluster,
            founders,
            shards_per_node: 1,
            level: FormatLevel::FIRST,
        }];
        commands.push(Command::RegisterNode(NodeRegistration {
            node,
            directory,
            incarnation: Incarnation::new(1),
            starts: StartHistory::default(),
            address_client: "n1:9192".to_owned(),
            address_peer: "n1:9292".to_owned(),
            rack: String::new(),
            version: "0".to_owned(),
            levels: LevelRange::default(),
            has_archive: false,
        }));
        commands.push(Command::CreateShards { replication_factor: 1, rule: Rule::LeastLoaded });
        for (name, segment_bytes) in topics {
            let settings = segment_bytes.iter();
            let settings = settings.map(|bytes| Setting::parse("segment-bytes", bytes));
            let topic = NewTopic {
                name: TopicName::new(name).expect("valid"),
                id: TopicId::from_bytes([name.as_bytes()[0]; 16]),
                partitions: 1,
                replication: Some(1),
                config: settings.collect::<Result<_, _>>().expect("valid"),
                requested_by: None,
            };
            commands.push(Command::CreateTopic {
                topic,
                rule: Rule::LeastLoaded,
                name_rule: None,
                down: BTreeSet::new(),
            });
        }
        for (version, command) in (1..).zip(commands) {
            let applied = state_machine::apply(&mut state, MetadataVersion::new(version), command);
            applied.expect("taken");
        }
        state.image
    }

    fn only_partition(image: &Image, name: &str) -> (PartitionId, ShardId) {
        let topic = image.topic(&TopicName::new(name).expect("valid")).expect("the topic exists");
        topic.placed().next().expect("one partition")
    }

    #[test]
    fn missing_partitions_are_opened_and_extra_ones_are_candidates_for_closing() {
        let image = image(&[("a", None)]);
        let (partition, shard) = only_partition(&image, "a");
        let unplaced = PartitionId::new(TopicId::from_bytes([9; 16]), partition.index);
        let hosted =
            BTreeMap::from([(unplaced, (PartitionConfig::default(), Ownership::default()))]);
        let plan = Plan::compare(&image, shard, &hosted);
        let opened: Vec<PartitionId> = plan.open.iter().map(|(partition, _)| *partition).collect();
        assert!(plan.must_be_confirmed());
        assert_eq!((opened, plan.close), (vec![partition], vec![(unplaced, None)]));
    }

    #[test]
    fn a_shard_in_line_needs_no_command_after_an_election() {
        for segment_bytes in [None, Some("2MiB")] {
            let image = image(&[("a", segment_bytes)]);
            let (partition, shard) = only_partition(&image, "a");
            let first = Plan::compare(&image, shard, &BTreeMap::new());
            let [(_, config)] = first.open[..] else { panic!("{first:?}") };
            let hosted = BTreeMap::from([(partition, (config, Ownership::default()))]);
            assert_eq!(Plan::compare(&image, shard, &hosted), Plan::default());
        }
    }

    #[test]
    fn a_changed_configuration_is_applied_even_if_it_is_the_default_again() {
        for (now, bytes) in [(Some("2MiB"), 2 << 20), (None, 128 << 20)] {
            let image = image(&[("a", now)]);
            let (partition, shard) = only_partition(&image, "a");
            let hosted = PartitionConfig { segment_bytes: 1 << 20, segment_age_ms: 604_800_000 };
            let hosted_here = BTreeMap::from([(partition, (hosted, Ownership::default()))]);
            let plan = Plan::compare(&image, shard, &hosted_here);
            let config = PartitionConfig { segment_bytes: bytes, ..hosted };
            assert_eq!(plan.configure, [(partition, config)]);
            assert!(
                !plan.must_be_confirmed(),
                "a configuration change is safe even with a stale image"
            );
        }
    }

    /// Returns the image with a move of the partition to a second shard in progress, and that move.
    fn moving(image: &Image, name: &str) -> (Image, PartitionMove) {
        let mut image = image.clone();
        let to = PartitionMove { id: MoveId::new(40), to: ShardId::new(99) };
        let topic = image.topic(&TopicName::new(name).expect("valid")).expect("the topic exists");
        let mut topic = TopicRecord::clone(topic);
        topic.moves.insert(PartitionIndex::new(0), to);
        image.insert_topic(Arc::new(topic));
        (image, to)
    }

    #[test]
    fn a_sealed_partition_is_unsealed_when_its_move_is_cancelled() {
        let image = image(&[("a", None)]);
        let (partition, shard) = only_partition(&image, "a");
        let (moving, to) = moving(&image, "a");
        let first = Plan::compare(&image, shard, &BTreeMap::new());
        let [(_, config)] = first.open[..] else { panic!("{first:?}") };
        let sealed = |by| Ownership { arrived_by: None, stage: Stage::Sealed(by) };
        let hosted = |by| BTreeMap::from([(partition, (config, sealed(by)))]);
        assert_eq!(Plan::compare(&moving, shard, &hosted(to.id)), Plan::default());
        for (image, by) in [(&image, to.id), (&moving, MoveId::new(39))] {
            let plan = Plan::compare(image, shard, &hosted(by));
            assert_eq!(plan.unseal, [(partition, by)]);
            assert!(plan.must_be_confirmed() && plan.close.is_empty());
        }
    }

    #[test]
    fn an_incoming_partition_is_kept_until_its_move_is_cancelled() {
        let image = image(&[("a", None)]);
        let (partition, _) = only_partition(&image, "a");
        let (moving, to) = moving(&image, "a");
        let ownership = Ownership { arrived_by: Some(to.id), stage: Stage::Receiving };
        let hosted = BTreeMap::from([(partition, (PartitionConfig::default(), ownership))]);
        assert_eq!(Plan::compare(&moving, to.to, &hosted), Plan::default());
        let plan = Plan::compare(&image, to.to, &hosted);
        assert_eq!(plan.close, [(partition, Some(to.id))]);
        // A copy from an earlier move that was cancelled at its last step.
        let adopted = Ownership { arrived_by: Some(MoveId::new(39)), stage: Stage::Open };
        let hosted = BTreeMap::from([(partition, (PartitionConfig::default(), adopted))]);
        let plan = Plan::compare(&moving, to.to, &hosted);
        assert_eq!(
            plan.close,
            [(partition, adopted.arrived_by)],
            "an adopted copy is not replaced automatically, so it must be closed"
        );
    }
}

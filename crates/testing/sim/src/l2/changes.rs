//! Changes to the current metadata of a run.

use std::sync::Arc;

use quipu_metadata::{Images, TopicRecord, sim};
use quipu_types::queue::{QueueChange, QueueId, QueueTopic};
use quipu_types::{MetadataVersion, PartitionId, TopicId};

use super::plan::PARTITIONS;

/// A queue without receivers, whose calls would make every node refresh its image.
pub(super) const UNREAD: &str = "unread";

/// Records that the target shard has adopted a partition.
pub(super) fn finish_move(latest: &Images, partition: PartitionId) {
    change(latest, partition.topic, |topic, _| {
        let moved = topic.moves.remove(&partition.index).expect("a move is adopted once");
        topic.partitions[partition.index.get() as usize] = moved.to;
        topic.arrived.insert(partition.index, moved.id);
    });
}

pub(super) fn change_queue(
    latest: &Images,
    topic: TopicId,
    name: &str,
    with_id: impl FnOnce(QueueId) -> QueueChange,
) {
    change(latest, topic, |topic, version| {
        let of =
            QueueTopic { name: topic.name.as_str(), partitions: PARTITIONS, is_compacted: false };
        with_id(QueueId::new(version))
            .apply(of, &mut topic.queues, &mut topic.deleted_queues, name)
            .expect("a valid change");
    });
}

/// Publishes the next image. `edit` gets its version, which serves as a new id.
pub(super) fn change(latest: &Images, topic: TopicId, edit: impl FnOnce(&mut TopicRecord, u64)) {
    let mut image = Arc::unwrap_or_clone(latest.image());
    image.version = MetadataVersion::new(image.version.get() + 1);
    let mut record = TopicRecord::clone(image.topic_by_id(&topic).expect("topics are fixed"));
    edit(&mut record, image.version.get());
    image.insert_topic(Arc::new(record));
    sim::publish(latest, &image);
}

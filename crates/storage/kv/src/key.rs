//! Every key that is ever stored.

use std::sync::Arc;

use quipu_types::schema::SchemaId;
use quipu_types::{PartitionId, PartitionIndex, ShardId, TopicId};

/// The key of a row. This enum documents every kind of row and how long that row is kept.
///
/// The first byte of a key is its kind. Kind numbers are stored on disk, so never reuse one. The
/// fields follow, with numbers in big-endian order so that keys sort by their fields:
///
/// | kind | byte 0 | then | bytes |
/// |---|---|---|---|
/// | [`Self::Version`] | 0 | | 1 |
/// | [`Self::ShardCheckpoint`] | 1 | shard u32 | 5 |
/// | [`Self::PartitionCheckpoint`] | 2 | shard u32, topic 16 bytes, index u32 | 25 |
/// | [`Self::Metadata`] | 3 | | 1 |
/// | [`Self::MetadataTopic`] | 4 | topic 16 bytes | 17 |
/// | [`Self::ConsumerGroup`] | 5 | shard u32, name | 5 + name |
/// | [`Self::ShardReplica`] | 6 | shard u32 | 5 |
/// | [`Self::MetadataSchema`] | 7 | id u32 | 5 |
/// | [`Self::MetadataSubject`] | 8 | name | 1 + name |
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key {
    /// The format version of the tables. The row is written when the tables are created and is
    /// never deleted. Only the store itself reads and writes it.
    Version,
    /// The applied position of a shard's state machine. Each checkpoint of the shard replaces the
    /// row. The row is kept until the replica is removed from the node.
    ShardCheckpoint(ShardId),
    /// One partition's state, written in the same batch as its shard's row. The row is deleted by a
    /// checkpoint after the partition was closed.
    PartitionCheckpoint(ShardId, PartitionId),
    /// Nodes, shards, counters, and the applied position of the metadata group's state machine.
    /// Each checkpoint of that state machine replaces the row. The row is kept as long as the node
    /// exists.
    Metadata,
    /// One topic, written in the same batch as [`Self::Metadata`]. The row is deleted by a
    /// checkpoint after the topic was deleted.
    MetadataTopic(TopicId),
    /// One consumer group, written in the same batch as its shard's row. The row is deleted by a
    /// checkpoint after the group was deleted. The row with an empty name is special: it holds the
    /// epoch at which new groups start, and is kept as long as the replica exists.
    ConsumerGroup(ShardId, Arc<str>),
    /// The id (big-endian) of the replica that a shard's local data belongs to. The row is written
    /// before any other data of the replica, and is kept until the replica has been removed from
    /// the node.
    ShardReplica(ShardId),
    /// One schema of the registry, written in the same batch as [`Self::Metadata`]. The row is
    /// deleted by a checkpoint after the schema's last version was deleted permanently.
    MetadataSchema(SchemaId),
    /// One subject of the registry, written in the same batch as [`Self::Metadata`]. The row is
    /// deleted by a checkpoint after the subject has lost all its versions and settings.
    MetadataSubject(Arc<str>),
}

/// Keys to scan: a kind, and the fields that are fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPrefix {
    /// Every [`Key::ShardCheckpoint`].
    ShardCheckpoints,
    /// Every [`Key::PartitionCheckpoint`] of a shard.
    PartitionCheckpoint(ShardId),
    /// Every [`Key::MetadataTopic`].
    MetadataTopics,
    /// Every [`Key::ConsumerGroup`] of a shard.
    ConsumerGroups(ShardId),
    /// Every [`Key::ShardReplica`].
    ShardReplicas,
    /// Every [`Key::MetadataSchema`].
    MetadataSchemas,
    /// Every [`Key::MetadataSubject`].
    MetadataSubjects,
}

/// Bytes that are not a valid key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stored key {bytes:02x?} is of an unknown kind or length")]
pub struct InvalidKey {
    bytes: Vec<u8>,
}

/// The first byte of each kind of key. These numbers are stored on disk, so never reuse one.
mod kind {
    pub(super) const VERSION: u8 = 0;
    pub(super) const SHARD_CHECKPOINT: u8 = 1;
    pub(super) const PARTITION_CHECKPOINT: u8 = 2;
    pub(super) const METADATA: u8 = 3;
    pub(super) const METADATA_TOPIC: u8 = 4;
    pub(super) const CONSUMER_GROUP: u8 = 5;
    pub(super) const SHARD_REPLICA: u8 = 6;
    pub(super) const METADATA_SCHEMA: u8 = 7;
    pub(super) const METADATA_SUBJECT: u8 = 8;
}

impl Key {
    /// The stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Version => vec![kind::VERSION],
            Self::ShardCheckpoint(shard) => with_shard(kind::SHARD_CHECKPOINT, *shard),
            Self::PartitionCheckpoint(shard, partition) => {
                let mut bytes = with_shard(kind::PARTITION_CHECKPOINT, *shard);
                bytes.extend(partition.topic.to_bytes());
                bytes.extend(partition.index.get().to_be_bytes());
                bytes
            }
            Self::Metadata => vec![kind::METADATA],
            Self::MetadataTopic(topic) => {
                let mut bytes = vec![kind::METADATA_TOPIC];
                bytes.extend(topic.to_bytes());
                bytes
            }
            Self::ConsumerGroup(shard, name) => {
                let mut bytes = with_shard(kind::CONSUMER_GROUP, *shard);
                bytes.extend(name.as_bytes());
                bytes
            }
            Self::ShardReplica(shard) => with_shard(kind::SHARD_REPLICA, *shard),
            Self::MetadataSchema(id) => {
                [&[kind::METADATA_SCHEMA][..], &id.get().to_be_bytes()[..]].concat()
            }
            Self::MetadataSubject(name) => {
                [&[kind::METADATA_SUBJECT][..], name.as_bytes()].concat()
            }
        }
    }

    /// Decodes a key from its stored form.
    ///
    /// # Errors
    /// [`InvalidKey`] if the bytes are not a key that this release writes.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidKey> {
        parse(bytes).ok_or_else(|| InvalidKey { bytes: bytes.to_vec() })
    }
}

impl KeyPrefix {
    /// The bytes with which all matching keys begin.
    pub(crate) fn encode(self) -> Vec<u8> {
        match self {
            Self::ShardCheckpoints => vec![kind::SHARD_CHECKPOINT],
            Self::PartitionCheckpoint(shard) => with_shard(kind::PARTITION_CHECKPOINT, shard),
            Self::MetadataTopics => vec![kind::METADATA_TOPIC],
            Self::ConsumerGroups(shard) => with_shard(kind::CONSUMER_GROUP, shard),
            Self::ShardReplicas => vec![kind::SHARD_REPLICA],
            Self::MetadataSchemas => vec![kind::METADATA_SCHEMA],
            Self::MetadataSubjects => vec![kind::METADATA_SUBJECT],
        }
    }
}

fn with_shard(kind: u8, shard: ShardId) -> Vec<u8> {
    let mut bytes = vec![kind];
    bytes.extend(shard.get().to_be_bytes());
    bytes
}

fn parse(bytes: &[u8]) -> Option<Key> {
    let (kind, rest) = bytes.split_first()?;
    match (*kind, rest.len()) {
        (kind::VERSION, 0) => Some(Key::Version),
        (kind::SHARD_CHECKPOINT, 4) => Some(Key::ShardCheckpoint(parse_shard(rest)?)),
        (kind::PARTITION_CHECKPOINT, 24) => {
            let topic = TopicId::from_slice(&rest[4..20])?;
            let index = PartitionIndex::new(u32::from_be_bytes(rest[20..].try_into().ok()?));
            Some(Key::PartitionCheckpoint(parse_shard(&rest[..4])?, PartitionId::new(topic, index)))
        }
        (kind::METADATA, 0) => Some(Key::Metadata),
        (kind::SHARD_REPLICA, 4) => Some(Key::ShardReplica(parse_shard(rest)?)),
        (kind::CONSUMER_GROUP, 4..) => {
            let name = std::str::from_utf8(&rest[4..]).ok()?;
            Some(Key::ConsumerGroup(parse_shard(&rest[..4])?, name.into()))
        }
        (kind::METADATA_TOPIC, 16) => Some(Key::MetadataTopic(TopicId::from_slice(rest)?)),
        (kind::METADATA_SCHEMA, 4) => {
            Some(Key::MetadataSchema(SchemaId::new(u32::from_be_bytes(rest.try_into().ok()?))))
        }
        (kind::METADATA_SUBJECT, 1..) => {
            Some(Key::MetadataSubject(std::str::from_utf8(rest).ok()?.into()))
        }
        _ => None,
    }
}

fn parse_shard(bytes: &[u8]) -> Option<ShardId> {
    Some(ShardId::new(u32::from_be_bytes(bytes.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_key() -> impl Strategy<Value = Key> {
        let partition = (any::<[u8; 16]>(), any::<u32>()).prop_map(|(topic, index)| {
            PartitionId::new(TopicId::from_bytes(topic), PartitionIndex::new(index))
        });
        prop_oneof![
            Just(Key::Version),
            any::<u32>().prop_map(|shard| Key::ShardCheckpoint(ShardId::new(shard))),
            (any::<u32>(), partition)
                .prop_map(|(shard, id)| Key::PartitionCheckpoint(ShardId::new(shard), id)),
            Just(Key::Metadata),
            any::<[u8; 16]>().prop_map(|topic| Key::MetadataTopic(TopicId::from_bytes(topic))),
            (any::<u32>(), "\\PC{0,20}")
                .prop_map(|(shard, name)| Key::ConsumerGroup(ShardId::new(shard), name.into())),
            any::<u32>().prop_map(|shard| Key::ShardReplica(ShardId::new(shard))),
            any::<u32>().prop_map(|id| Key::MetadataSchema(SchemaId::new(id))),
            "\\PC{1,20}".prop_map(|name| Key::MetadataSubject(name.into())),
        ]
    }

    proptest! {
        #[test]
        fn a_key_comes_back_from_its_bytes(key in any_key()) {
            prop_assert_eq!(Key::decode(&key.encode()), Ok(key));
        }

        #[test]
        fn the_order_of_bytes_is_the_order_of_keys(a in any_key(), b in any_key()) {
            prop_assert_eq!(a.encode().cmp(&b.encode()), a.cmp(&b));
        }

        #[test]
        fn bytes_are_a_key_or_refused_and_nothing_else(bytes in prop::collection::vec(0..9_u8, 0..30)) {
            if let Ok(key) = Key::decode(&bytes) {
                prop_assert_eq!(key.encode(), bytes);
            }
        }

        #[test]
        fn a_prefix_fits_the_keys_of_its_shard_alone(key in any_key(), shard in 0..3_u32) {
            let prefix = KeyPrefix::PartitionCheckpoint(ShardId::new(shard));
            let is_of_shard =
                matches!(key, Key::PartitionCheckpoint(of, _) if of == ShardId::new(shard));
            prop_assert_eq!(key.encode().starts_with(&prefix.encode()), is_of_shard);
        }
    }

    /// Spells out the bytes on disk. Any change here is a new format.
    #[test]
    fn the_layout_is_the_documented_one() {
        let topic = TopicId::from_bytes([0xab; 16]);
        let shard = ShardId::new(0x0102_0304);
        let partition = PartitionId::new(topic, PartitionIndex::new(7));
        assert_eq!(Key::Version.encode(), [0]);
        assert_eq!(Key::ShardCheckpoint(shard).encode(), [1, 1, 2, 3, 4]);
        let mut expected = vec![2, 1, 2, 3, 4];
        expected.extend([0xab; 16]);
        expected.extend([0, 0, 0, 7]);
        assert_eq!(Key::PartitionCheckpoint(shard, partition).encode(), expected);
        assert_eq!(Key::ShardReplica(shard).encode(), [6, 1, 2, 3, 4]);
        assert_eq!(Key::Metadata.encode(), [3]);
        assert_eq!(Key::MetadataSchema(SchemaId::new(0x0102)).encode(), [7, 0, 0, 1, 2]);
        assert_eq!(Key::MetadataSubject("ab".into()).encode(), [8, b'a', b'b']);
        let mut expected = vec![4];
        expected.extend([0xab; 16]);
        assert_eq!(Key::MetadataTopic(topic).encode(), expected);
    }
}

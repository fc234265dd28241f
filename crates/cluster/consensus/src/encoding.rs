//! The encoding of values that nodes exchange and never store: postcard, with bulk data after it.
//! See `docs/formats/peer-calls.md`.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A value that is sent to another node. The order of its fields and variants is part of the
/// protocol.
pub trait Payload: Serialize {
    /// Encodes the value as a whole payload.
    fn encode(&self) -> Bytes {
        self.encode_with(&[])
    }

    /// Encodes the value, and appends the parts of `bulk` as they are.
    fn encode_with(&self, bulk: &[Bytes]) -> Bytes {
        let value_bytes = postcard::serialized_size(self).expect("every length is known");
        let bulk_bytes: usize = bulk.iter().map(Bytes::len).sum();
        let mut bytes = Vec::with_capacity(value_bytes + bulk_bytes);

        postcard::to_extend(self, &mut bytes).expect("every length is known");
        for part in bulk {
            bytes.extend_from_slice(part);
        }
        bytes.into()
    }

    /// Decodes a whole payload. Returns `None` if it is invalid, or if bytes are left over.
    fn decode(bytes: Bytes) -> Option<Self>
    where
        Self: DeserializeOwned,
    {
        let (value, rest) = Self::decode_front(bytes)?;
        rest.is_empty().then_some(value)
    }

    /// Decodes the value at the start of a payload, and returns the rest without copying it.
    fn decode_front(bytes: Bytes) -> Option<(Self, Bytes)>
    where
        Self: DeserializeOwned,
    {
        let (value, rest) = postcard::take_from_bytes(&bytes).ok()?;
        Some((value, bytes.slice_ref(rest)))
    }
}

impl<T: Serialize + ?Sized> Payload for T {}

#[cfg(test)]
mod tests {
    use quipu_types::{Offset, PartitionId, PartitionIndex, Progress, ShardId, TopicId};

    use super::*;

    type Position = (PartitionId, Option<Offset>);

    fn position() -> Position {
        let partition = PartitionId::new(TopicId::from_bytes([9; 16]), PartitionIndex::new(3));
        (partition, Some(Offset::new(300)))
    }

    #[test]
    fn a_payload_has_the_documented_layout() {
        let bytes = Bytes::from([&[16][..], &[9; 16], &[3], &[1, 0xAC, 0x02]].concat());
        assert_eq!(position().encode(), bytes);
        assert_eq!(Position::decode(bytes), Some(position()));
    }

    #[test]
    fn a_truncated_or_padded_payload_is_rejected() {
        let bytes = position().encode();
        for length in 0..bytes.len() {
            assert_eq!(Position::decode(bytes.slice(..length)), None, "{length} bytes");
        }

        let padded = [&bytes[..], &[0]].concat();
        assert_eq!(Position::decode(padded.into()), None);
    }

    #[test]
    fn a_list_that_declares_more_items_than_it_has_allocates_nothing_for_them() {
        let count = u64::MAX;
        assert_eq!(Vec::<Position>::decode((count, position()).encode()), None);
    }

    #[test]
    fn bounds_that_start_after_their_end_are_rejected() {
        let low = Offset::new(4);
        let high = Offset::new(9);
        assert_eq!(Progress::decode((low, high).encode()), Some(Progress::new(low, high)));
        assert_eq!(Progress::decode((high, low).encode()), None);
    }

    #[test]
    fn decoded_bulk_data_is_a_slice_of_the_payload() {
        let payload = ShardId::new(4).encode_with(&["one ".into(), "two".into()]);

        let (shard, bulk) = ShardId::decode_front(payload.clone()).unwrap();
        assert_eq!(shard, ShardId::new(4));
        assert_eq!(bulk, "one two");
        assert_eq!(bulk.as_ptr(), payload[1..].as_ptr());
    }
}

//! The encoding of [`calls`](crate::calls): big-endian numbers in a fixed order, without framing.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_types::transaction::{ParticipantCommand, TransactionKey};
use quipu_types::{
    LogIndex, MetadataVersion, MoveId, NodeId, Offset, PartitionId, PartitionIndex, Progress,
    ShardId, TimestampMs, TopicId,
};

/// The payload of a call between nodes, or one of its fields.
pub trait Payload: Sized {
    /// Appends the value.
    fn put(&self, bytes: &mut BytesMut);

    /// Reads a value from the front; `None` if the bytes end early or are invalid.
    fn take(bytes: &mut Bytes) -> Option<Self>;

    /// The value as a whole payload.
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        self.put(&mut bytes);
        bytes.freeze()
    }

    /// Reads a whole payload; `None` also if bytes are left over.
    fn decode(mut bytes: Bytes) -> Option<Self> {
        let value = Self::take(&mut bytes)?;
        bytes.is_empty().then_some(value)
    }
}

/// Implements [`Payload`] for a struct: its fields, in the order in which they are named here.
#[macro_export]
macro_rules! impl_payload {
    ($name:ty { $($field:ident),+ }) => {
        impl $crate::Payload for $name {
            fn put(&self, bytes: &mut bytes::BytesMut) {
                $($crate::Payload::put(&self.$field, bytes);)+
            }

            fn take(bytes: &mut bytes::Bytes) -> Option<Self> {
                Some(Self { $($field: $crate::Payload::take(bytes)?),+ })
            }
        }
    };
}

/// Implements [`Payload`] by conversion to and from another payload.
macro_rules! encoded_as {
    ($($name:ty),+: |$value:ident| $put:expr, |$raw:pat_param| $take:expr) => {$(
        impl Payload for $name {
            fn put(&self, bytes: &mut BytesMut) {
                let $value = *self;
                $put.put(bytes);
            }

            fn take(bytes: &mut Bytes) -> Option<Self> {
                let $raw = Payload::take(bytes)?;
                $take
            }
        }
    )+};
}

encoded_as!(u32, u64, i64: |number| number.to_be_bytes(), |raw| Some(Self::from_be_bytes(raw)));
encoded_as!(LogIndex, MetadataVersion, MoveId, NodeId, Offset, PartitionIndex, ShardId:
    |id| id.get(), |raw| Some(Self::new(raw)));
encoded_as!(PartitionId: |id| (id.topic.to_bytes(), id.index),
    |(topic, index)| Some(Self::new(TopicId::from_bytes(topic), index)));
encoded_as!(Progress: |bounds| (bounds.log_start(), bounds.high_watermark()),
    |(start, end)| (start <= end).then(|| Self::new(start, end)));
// Encoded as the offset plus one; 0 stands for `None`.
encoded_as!(Option<Offset>: |offset| offset.map_or(0, |offset| offset.get().saturating_add(1)),
    |raw| Some(u64::checked_sub(raw, 1).map(Offset::new)));
// -1 stands for none.
encoded_as!(Option<TimestampMs>: |time| time.map_or(-1, TimestampMs::get),
    |raw| Some((raw >= 0).then(|| TimestampMs::new(raw))));

/// Implements [`Payload`] for types that have their own encoding.
macro_rules! self_encoded {
    ($($name:ty),+) => {$(
        impl Payload for $name {
            fn put(&self, bytes: &mut BytesMut) {
                <$name>::put(*self, bytes);
            }

            fn take(bytes: &mut Bytes) -> Option<Self> {
                <$name>::take(bytes)
            }
        }
    )+};
}

self_encoded!(ParticipantCommand, TransactionKey);

impl<const N: usize> Payload for [u8; N] {
    fn put(&self, bytes: &mut BytesMut) {
        bytes.put_slice(self);
    }

    fn take(bytes: &mut Bytes) -> Option<Self> {
        let mut array = [0; N];
        bytes.try_copy_to_slice(&mut array).ok().map(|()| array)
    }
}

impl<A: Payload, B: Payload> Payload for (A, B) {
    fn put(&self, bytes: &mut BytesMut) {
        self.0.put(bytes);
        self.1.put(bytes);
    }

    fn take(bytes: &mut Bytes) -> Option<Self> {
        Some((A::take(bytes)?, B::take(bytes)?))
    }
}

/// Raw bytes take up the rest of the payload, unchanged.
impl Payload for Bytes {
    fn put(&self, bytes: &mut BytesMut) {
        bytes.put_slice(self);
    }

    fn take(bytes: &mut Bytes) -> Option<Self> {
        Some(std::mem::take(bytes))
    }
}

/// A list takes up the rest of the payload, item by item.
impl<T: Payload> Payload for Vec<T> {
    fn put(&self, bytes: &mut BytesMut) {
        for item in self {
            item.put(bytes);
        }
    }

    fn take(bytes: &mut Bytes) -> Option<Self> {
        std::iter::from_fn(|| (!bytes.is_empty()).then(|| T::take(bytes))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check<T: Payload + PartialEq + std::fmt::Debug>(value: T, fields: &[&[u8]]) {
        let bytes = Bytes::from(fields.concat());
        assert_eq!(value.encode(), bytes);
        assert_eq!(T::decode(bytes.slice(1..)), None);
        assert_eq!(T::decode([&bytes[..], &[0]].concat().into()), None);
        assert_eq!(T::decode(bytes), Some(value));
    }

    #[test]
    fn payloads_have_fixed_layouts_and_reject_other_lengths() {
        let long = u64::to_be_bytes;
        let partition = PartitionId::new(TopicId::from_bytes([9; 16]), PartitionIndex::new(3));
        check(partition, &[&[9; 16], &[0, 0, 0, 3]]);
        check(Progress::new(Offset::new(4), Offset::new(9)), &[&long(4), &long(9)]);
        check((ShardId::new(4), NodeId::new(3)), &[&[0, 0, 0, 4], &long(3)]);
        check((MoveId::new(4), LogIndex::new(3)), &[&long(4), &long(3)]);
        check(MetadataVersion::new(7), &[&long(7)]);
        check(vec![None, Some(Offset::ZERO)], &[&long(0), &long(1)]);
        check(vec![None, Some(TimestampMs::new(0))], &[&[0xFF; 8], &long(0)]);
    }

    #[test]
    fn bounds_that_start_after_their_end_are_rejected() {
        assert_eq!(Progress::decode((9_u64, 4_u64).encode()), None);
    }
}

//! Tests of the codec, and the sample messages that they share.

mod bad_input;
mod batches;
mod frames;
mod second_codec;

use bytes::Bytes;

use crate::{Frame, KafkaError, Records, Uuid};

/// The frame without its length, after checking that length.
fn contents(frame: Frame) -> Bytes {
    let mut bytes = frame.into_bytes();
    let length = u32::from_be_bytes(bytes.split_to(4)[..].try_into().unwrap());
    assert_eq!(length as usize, bytes.len());
    bytes
}

/// A value in which every field differs from its default and from the fields next to it.
pub(crate) trait Sample {
    fn sample(sampler: &mut Sampler) -> Self;
}

/// Numbers the fields of a sample.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sampler {
    count: u8,
    /// Booleans take this bit of their number, so that any two of them differ in some variant.
    bit: u8,
    is_inverted: bool,
    has_nulls: bool,
}

impl Sampler {
    const FULL: Self = Self { count: 0, bit: 0, is_inverted: false, has_nulls: false };

    /// Together, the variants have each boolean true and false, and each `Option` set and null.
    fn variants() -> [Self; 5] {
        [
            Self::FULL,
            Self { is_inverted: true, ..Self::FULL },
            Self { bit: 1, ..Self::FULL },
            Self { bit: 2, ..Self::FULL },
            Self { has_nulls: true, ..Self::FULL },
        ]
    }

    fn next(&mut self) -> u8 {
        self.count = self.count % 127 + 1;
        self.count
    }
}

macro_rules! samples {
    ($($type:ty: |$number:ident| $value:expr,)+) => {$(
        impl Sample for $type {
            fn sample(sampler: &mut Sampler) -> Self {
                let $number = sampler.next();
                $value
            }
        }
    )+};
}

samples! {
    i8: |number| number.cast_signed(),
    i16: |number| 0x0100 + i16::from(number),
    i32: |number| 0x0102_0300 + i32::from(number),
    i64: |number| -0x0102_0304_0506_0700 - i64::from(number),
    // From number 60 on, the length takes two bytes as a varint.
    String: |number| format!("{number}{}", "é".repeat(usize::from(number) + 3)),
    Bytes: |number| vec![number; 100 + usize::from(number)].into(),
    Records: |number| Records(vec![vec![number; 3_000].into()]),
    Uuid: |number| Uuid::from_u128((0xABCD << 112) + u128::from(number)),
    // The first two codes are the unknown error and no error.
    KafkaError: |number| KafkaError::ALL[2 + usize::from(number) % (KafkaError::ALL.len() - 2)],
}

impl Sample for bool {
    fn sample(sampler: &mut Sampler) -> Self {
        ((sampler.next() >> sampler.bit) & 1 == 1) != sampler.is_inverted
    }
}

impl<T: Sample> Sample for Option<T> {
    fn sample(sampler: &mut Sampler) -> Self {
        (!sampler.has_nulls).then(|| T::sample(sampler))
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(sampler: &mut Sampler) -> Self {
        vec![T::sample(sampler), T::sample(sampler)]
    }
}

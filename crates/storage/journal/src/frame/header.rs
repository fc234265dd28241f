//! The frame header and the offsets of its fields. A header records the file and position at which
//! it was written, so that decoding can detect a misplaced frame.

use quipu_types::{EntryId, LogIndex, ShardId, Term};

use super::{FORMAT_VERSION, FrameMeta, HEADER_BYTES, Kind, MAGIC, frame_bytes};
use crate::{Damage, JournalFileId, JournalPosition, Payload};

/// Where each field starts.
pub(crate) mod offset {
    pub(crate) const MAGIC: usize = 0;
    pub(crate) const KIND: usize = 4;
    pub(crate) const FLAGS: usize = 5;
    pub(crate) const VERSION: usize = 6;
    pub(crate) const FILE: usize = 8;
    pub(crate) const POSITION: usize = 16;
    pub(crate) const DURABLE: usize = 24;
    pub(crate) const SHARD: usize = 32;
    pub(crate) const PAYLOAD_BYTES: usize = 36;
    pub(crate) const TERM: usize = 40;
    pub(crate) const INDEX: usize = 48;
    pub(crate) const PAYLOAD_CRC: usize = 56;
    pub(crate) const HEADER_CRC: usize = 60;
}

/// The header of one frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) meta: FrameMeta,
    pub(crate) version: u16,
    pub(crate) position: JournalPosition,
    /// The byte up to which the file was durable when this frame was written.
    pub(crate) durable_end: u64,
    pub(crate) payload_bytes: u32,
    pub(crate) payload_crc: u32,
}

impl Header {
    pub(crate) fn new(
        meta: FrameMeta,
        position: JournalPosition,
        durable_end: u64,
        payload: &Payload,
    ) -> Self {
        assert!(
            payload.len() <= crate::limits::PAYLOAD_BYTES_MAX,
            "a payload of {} bytes exceeds the limit",
            payload.len()
        );
        assert!(durable_end <= position.byte, "durable up to {durable_end}, writing at {position}");

        Self {
            meta,
            version: FORMAT_VERSION,
            position,
            durable_end,
            payload_bytes: u32::try_from(payload.len()).expect("checked against the bound"),
            payload_crc: payload.crc(),
        }
    }

    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        put(&mut bytes, offset::MAGIC, MAGIC);
        put(&mut bytes, offset::KIND, [self.meta.kind.number()]);
        put(&mut bytes, offset::FLAGS, [self.meta.flags]);
        put(&mut bytes, offset::VERSION, self.version.to_le_bytes());
        put(&mut bytes, offset::FILE, self.position.file.get().to_le_bytes());
        put(&mut bytes, offset::POSITION, self.position.byte.to_le_bytes());
        put(&mut bytes, offset::DURABLE, self.durable_end.to_le_bytes());
        put(&mut bytes, offset::SHARD, self.meta.shard.get().to_le_bytes());
        put(&mut bytes, offset::PAYLOAD_BYTES, self.payload_bytes.to_le_bytes());
        put(&mut bytes, offset::TERM, self.meta.id.term.get().to_le_bytes());
        put(&mut bytes, offset::INDEX, self.meta.id.index.get().to_le_bytes());
        put(&mut bytes, offset::PAYLOAD_CRC, self.payload_crc.to_le_bytes());

        let crc = crc32c::crc32c(&bytes[..offset::HEADER_CRC]);
        put(&mut bytes, offset::HEADER_CRC, crc.to_le_bytes());
        bytes
    }

    /// Reads the header of the frame that should start at `position`.
    pub(crate) fn decode(
        bytes: &[u8; HEADER_BYTES],
        position: JournalPosition,
    ) -> Result<Self, Damage> {
        if get::<4>(bytes, offset::MAGIC) != MAGIC {
            return Err(Damage::NoFrame);
        }

        let expected = u32::from_le_bytes(get(bytes, offset::HEADER_CRC));
        let found = crc32c::crc32c(&bytes[..offset::HEADER_CRC]);
        if found != expected {
            return Err(Damage::Header { expected, found });
        }

        let stored_position = JournalPosition {
            file: JournalFileId::new(u64::from_le_bytes(get(bytes, offset::FILE))),
            byte: u64::from_le_bytes(get(bytes, offset::POSITION)),
        };
        if stored_position != position {
            return Err(Damage::Misplaced);
        }

        let kind = Kind::from_number(bytes[offset::KIND])
            .ok_or(Damage::Contradiction("the kind is unknown"))?;
        Ok(Self {
            meta: FrameMeta {
                kind,
                flags: bytes[offset::FLAGS],
                shard: ShardId::new(u32::from_le_bytes(get(bytes, offset::SHARD))),
                id: EntryId::new(
                    Term::new(u64::from_le_bytes(get(bytes, offset::TERM))),
                    LogIndex::new(u64::from_le_bytes(get(bytes, offset::INDEX))),
                ),
            },
            version: u16::from_le_bytes(get(bytes, offset::VERSION)),
            position,
            durable_end: u64::from_le_bytes(get(bytes, offset::DURABLE)),
            payload_bytes: u32::from_le_bytes(get(bytes, offset::PAYLOAD_BYTES)),
            payload_crc: u32::from_le_bytes(get(bytes, offset::PAYLOAD_CRC)),
        })
    }

    /// Checks the payload against the header.
    pub(crate) fn check_payload(&self, payload: &[u8]) -> Result<(), Damage> {
        let found = crc32c::crc32c(payload);
        if found != self.payload_crc {
            return Err(Damage::Payload { expected: self.payload_crc, found });
        }
        Ok(())
    }

    /// The position of the first byte after the frame and its padding.
    pub(crate) fn end(&self) -> u64 {
        self.position.byte + frame_bytes(self.payload_bytes)
    }
}

fn put<const N: usize>(bytes: &mut [u8; HEADER_BYTES], at: usize, value: [u8; N]) {
    bytes[at..at + N].copy_from_slice(&value);
}

fn get<const N: usize>(bytes: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("every field is within the header")
}

//! The encoding of an entry's payload, used both in the journal and between nodes. See
//! `docs/formats/raft-entry.md`.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | kind: 0 blank, 1 command, 2 membership |
//! | … | the command, or the membership (see [`crate::membership`]) |

use bytes::{BufMut, Bytes, BytesMut};
use openraft::EntryPayload;
use quipu_journal::Payload as Stored;

use crate::membership;
use crate::state_machine::Payload;
use crate::type_config::{Command, Entry, LogId, Membership};

/// The kind byte of a blank entry. It is persisted, so never reuse the value.
const BLANK: u8 = 0;
/// The kind byte of a command. It is persisted, so never reuse the value.
const COMMAND: u8 = 1;
/// The kind byte of a membership. It is persisted, so never reuse the value.
const MEMBERSHIP: u8 = 2;

/// The bytes do not follow the format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("decode an entry of {bytes} bytes: {why}")]
pub(crate) struct Undecodable {
    bytes: usize,
    why: &'static str,
}

impl Undecodable {
    pub(crate) const fn new(bytes: usize, why: &'static str) -> Self {
        Self { bytes, why }
    }
}

/// A command in its stored form, ready to be proposed.
#[derive(Debug)]
pub struct Proposal(pub(crate) Stored);

impl Proposal {
    /// Lets `encode` append a command of `bytes` bytes directly to the entry, which saves a copy.
    pub fn new(bytes: usize, encode: impl FnOnce(&mut BytesMut)) -> Self {
        let mut encoded = BytesMut::with_capacity(1 + bytes);
        encoded.put_u8(COMMAND);
        encode(&mut encoded);
        Self(encoded.into())
    }

    /// The size of the command without its kind.
    pub(crate) fn bytes(&self) -> usize {
        self.0.len() - 1
    }
}

impl From<Bytes> for Proposal {
    fn from(command: Bytes) -> Self {
        Self::new(command.len(), |into| into.put_slice(&command))
    }
}

/// The stored form of an entry's payload; a command is shared, not copied.
pub(crate) fn encode(payload: &EntryPayload<Command, Membership>) -> Stored {
    match payload {
        EntryPayload::Blank => Bytes::from_static(&[BLANK]).into(),
        EntryPayload::Normal(command) => command.encoded.clone(),
        EntryPayload::Membership(members) => {
            let mut encoded = BytesMut::new();
            encoded.put_u8(MEMBERSHIP);
            membership::encode(members, &mut encoded);
            encoded.into()
        }
    }
}

/// Decodes an entry from its stored form. A command shares the bytes instead of copying them.
pub(crate) fn decode(id: LogId, encoded: Stored) -> Result<Entry, Undecodable> {
    let payload = match encoded.first() {
        Some(&BLANK) => EntryPayload::Blank,
        Some(&COMMAND) => EntryPayload::Normal(Command::stored(encoded)),
        Some(&MEMBERSHIP) => EntryPayload::Membership(membership::decode(&mut encoded.slice(1..))?),
        Some(_) => return Err(Undecodable::new(encoded.len(), "unknown kind")),
        None => return Err(Undecodable::new(0, "no kind")),
    };
    Ok(Entry { log_id: id, payload })
}

/// The payload as it is passed to a state machine.
pub(crate) fn payload(payload: &EntryPayload<Command, Membership>) -> Payload {
    match payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(command) => Payload::Command(command.encoded.slice(1..)),
        EntryPayload::Membership(_) => Payload::Membership(encode(payload).slice(1..)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use quipu_types::{EntryId, LogIndex, NodeId, Term};

    use super::*;
    use crate::type_config::{ReplicaLocation, log_id};

    fn id() -> LogId {
        log_id(EntryId::new(Term::new(3), LogIndex::new(9)))
    }

    #[test]
    fn the_bytes_are_those_of_the_table() {
        assert_eq!(Proposal::from(Bytes::from("abc")).0.as_ref(), b"\x01abc");
        assert_eq!(encode(&EntryPayload::Blank).as_ref(), b"\x00");
        let members = Membership::new(
            vec![BTreeSet::from([1])],
            BTreeMap::from([(1, ReplicaLocation { node: NodeId::new(7) })]),
        )
        .expect("the only voter has a node");
        let encoded = encode(&EntryPayload::Membership(members));
        let mut expected = vec![2, 1];
        expected.extend([1, 0, 0, 0]);
        expected.extend([1, 0, 0, 0]);
        expected.extend(1_u64.to_le_bytes());
        expected.extend([1, 0, 0, 0]);
        expected.extend(1_u64.to_le_bytes());
        expected.extend(7_u64.to_le_bytes());
        assert_eq!(encoded.as_ref(), expected);
    }

    #[test]
    fn a_payload_comes_back_and_damage_is_refused() {
        let members = Membership::new(
            vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])],
            BTreeMap::from(
                [1, 2, 3, 9].map(|id| (id, ReplicaLocation { node: NodeId::new(id + 10) })),
            ),
        )
        .expect("all voters have nodes");
        let encoded = encode(&EntryPayload::Membership(members.clone()));
        let back = decode(id(), encoded.clone()).expect("the entry was just encoded").payload;
        let EntryPayload::Membership(back) = back else { panic!("{back:?}") };
        assert_eq!(back, members);
        for cut in 1..encoded.len() {
            assert!(decode(id(), encoded.slice(..cut).into()).is_err(), "truncated at {cut}");
        }
        assert!(decode(id(), Bytes::from_static(b"\x07abc").into()).is_err());
        assert!(decode(id(), Bytes::new().into()).is_err());
        let command =
            decode(id(), Proposal::from(Bytes::from("xyz")).0).expect("the command decodes");
        assert_eq!(payload(&command.payload), Payload::Command(Bytes::from_static(b"xyz")));
    }
}

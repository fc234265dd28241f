//! The encoding of a membership. Integers are little endian.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | format version: 1 |
//! | 4 | number of voter sets: 1, or 2 during a membership change |
//! | per set: 4 + 8 n | number of voters, then their replica ids |
//! | 4 + 16 n | number of replicas with a node, then the replica id and node id of each |
//!
//! A *stored* membership is prefixed with the id of the entry that created it: 1 byte (0 for none,
//! 1 for present), followed if present by the term and the index, 8 bytes each.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_types::{EntryId, LogIndex, NodeId, Term};

use crate::entry::Undecodable;
use crate::type_config::{Membership, ReplicaLocation, StoredMembership, entry_id, log_id};

/// The format version. It is persisted, so never reuse a value.
const VERSION: u8 = 1;
/// The first byte of a stored membership that no entry has created.
const WITHOUT_ID: u8 = 0;
/// The first byte of a stored membership if an entry id follows.
const WITH_ID: u8 = 1;

/// Appends a membership.
pub(crate) fn encode(members: &Membership, out: &mut BytesMut) {
    out.put_u8(VERSION);
    out.put_u32_le(count(members.get_joint_config().len()));
    for set in members.get_joint_config() {
        out.put_u32_le(count(set.len()));
        for replica in set {
            out.put_u64_le(*replica);
        }
    }

    out.put_u32_le(count(members.nodes().count()));
    for (replica, location) in members.nodes() {
        out.put_u64_le(*replica);
        out.put_u64_le(location.node.get());
    }
}

fn count(len: usize) -> u32 {
    u32::try_from(len).expect("a Raft group has only a few members")
}

/// Decodes a membership, which must span the entire input.
pub(crate) fn decode(from: &mut Bytes) -> Result<Membership, Undecodable> {
    let total_bytes = from.len();
    let why = "membership is truncated or has an unknown version";
    read(from).ok_or_else(|| Undecodable::new(total_bytes, why))
}

fn read(from: &mut Bytes) -> Option<Membership> {
    if from.try_get_u8().ok()? != VERSION {
        return None;
    }

    let mut sets = Vec::new();
    for _ in 0..from.try_get_u32_le().ok()? {
        let mut set = BTreeSet::new();
        for _ in 0..from.try_get_u32_le().ok()? {
            set.insert(from.try_get_u64_le().ok()?);
        }
        sets.push(set);
    }

    let mut locations = BTreeMap::new();
    for _ in 0..from.try_get_u32_le().ok()? {
        let replica = from.try_get_u64_le().ok()?;
        let node = NodeId::new(from.try_get_u64_le().ok()?);
        locations.insert(replica, ReplicaLocation { node });
    }

    if from.has_remaining() {
        return None;
    }
    Membership::new(sets, locations).ok()
}

/// Encodes a membership with the id of the entry that created it. The state before the first
/// membership has no such entry.
pub(crate) fn encode_stored(stored: &StoredMembership) -> Bytes {
    let mut out = BytesMut::new();
    match stored.log_id() {
        None => out.put_u8(WITHOUT_ID),
        Some(id) => {
            out.put_u8(WITH_ID);
            out.put_u64_le(entry_id(id).term.get());
            out.put_u64_le(entry_id(id).index.get());
        }
    }
    encode(stored.membership(), &mut out);
    out.freeze()
}

/// The inverse of [`encode_stored`]. Empty input is the state before the first membership.
pub(crate) fn decode_stored(mut from: Bytes) -> Result<StoredMembership, Undecodable> {
    // The state before the first membership has no voters, so it is recognized by its bytes and
    // not validated as a membership.
    let initial = StoredMembership::default();
    if from.is_empty() || from == encode_stored(&initial) {
        return Ok(initial);
    }

    let truncated = Undecodable::new(from.len(), "stored membership is truncated");
    let id_flag = from.get_u8();
    if id_flag == WITHOUT_ID {
        return Ok(StoredMembership::new(None, decode(&mut from)?));
    }

    let term = from.try_get_u64_le().map_err(|_| truncated.clone())?;
    let index = from.try_get_u64_le().map_err(|_| truncated)?;
    let id = log_id(EntryId::new(Term::new(term), LogIndex::new(index)));
    Ok(StoredMembership::new(Some(id), decode(&mut from)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_membership_is_not_taken_for_the_initial_state() {
        let initial = encode_stored(&StoredMembership::default());
        let truncated = initial.slice(..initial.len() - 1);

        assert_eq!(decode_stored(initial), Ok(StoredMembership::default()));
        assert!(decode_stored(truncated).is_err());
    }
}

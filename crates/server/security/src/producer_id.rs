//! Ids for idempotent producers (KIP-98).
//!
//! An id is random, so that no restore of the cluster's state can issue it again. The id of a
//! caller that has logged in also has a tag, by which any node recognises its owner without stored
//! state. Source: `docs/adr/2026-12-28-producer-ids.md`.

use quipu_access::Principal;
use quipu_types::ProducerId;
use sha2::{Digest, Sha256};

/// Set in every id that has an owner. All lower bits of other ids are random.
const OWNED_BIT: i64 = 1 << 62;
/// The bits of an owned id that hold its *tag*, which is computed from the owner's name and the
/// id's other bits.
const TAG_MASK: i64 = (1 << 20) - 1;

/// Issues an id. If it has no owner, any caller may use it.
pub fn issue(owner: Option<&Principal>) -> ProducerId {
    let random = getrandom::u64().expect("the operating system provides random bytes");
    let id = random.cast_signed() & (OWNED_BIT - 1);
    ProducerId::new(owner.map_or(id, |owner| tagged(id, owner)))
}

/// Whether the id was issued to another principal.
pub fn is_foreign(id: ProducerId, principal: &Principal) -> bool {
    id.get() >= OWNED_BIT && id.get() != tagged(id.get(), principal)
}

fn tagged(id: i64, owner: &Principal) -> i64 {
    let untagged = (id | OWNED_BIT) & !TAG_MASK;
    let hash = Sha256::new().chain_update(untagged.to_be_bytes()).chain_update(owner.as_str());
    let [a, b, c, ..]: [u8; 32] = hash.finalize().into();
    untagged | (i64::from(u32::from_be_bytes([0, a, b, c])) & TAG_MASK)
}

#[cfg(test)]
mod tests {
    use quipu_types::NodeId;

    use super::*;

    fn principal(node: u64) -> Principal {
        Principal::node(Some(NodeId::new(node)))
    }

    #[test]
    fn an_id_belongs_to_the_principal_that_received_it() {
        let owner = principal(1);
        let other = principal(2);
        assert!(!is_foreign(issue(Some(&owner)), &owner));
        let id = ProducerId::new(tagged(0x1234_5678_9abc_def0, &owner));
        assert!(is_foreign(id, &other) && !is_foreign(id, &owner));
        assert!(is_foreign(ProducerId::new(id.get() - 1), &owner), "the next lower id");
    }

    #[test]
    fn any_caller_may_use_an_id_without_an_owner() {
        for id in [issue(None), ProducerId::new(1), ProducerId::new(-1)] {
            assert!(!is_foreign(id, &principal(1)), "{id}");
        }
        assert!((0..100).all(|_| issue(None).get() >= 0));
    }
}

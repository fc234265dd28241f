//! The heads of the audit log's chains. A reader needs them to notice that a chain's end was cut.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_audit::{ChainId, Head};

/// Maximum number of chains whose heads are kept for one node. A node starts a new chain only when
/// it has lost its audit file, so the limit is never reached by accident.
const CHAINS_PER_NODE_MAX: usize = 64;

/// The last reported record of each chain. The heads of a removed node are kept.
pub type AuditHeads = BTreeMap<ChainId, Head>;

/// Stores a head, unless the chain already has the same or a later one.
pub(crate) fn record(heads: &mut Arc<AuditHeads>, head: Head) {
    if heads.get(&head.chain).is_some_and(|known| known.seq >= head.seq) {
        return;
    }

    let heads = Arc::make_mut(heads);
    heads.insert(head.chain, head);
    let node_chains: Vec<ChainId> =
        heads.keys().filter(|chain| chain.node == head.chain.node).copied().collect();
    if node_chains.len() > CHAINS_PER_NODE_MAX {
        heads.remove(&node_chains[0]);
    }
}

#[cfg(test)]
mod tests {
    use quipu_audit::Hash;
    use quipu_types::{NodeId, TimestampMs};

    use super::*;
    use crate::Command;

    fn head(node: u64, started: i64, seq: u64) -> Head {
        let time = TimestampMs::new(started);
        let chain = ChainId { node: NodeId::new(node), started: time, random: 7 };
        Head { chain, seq, hash: Hash::ZERO, time }
    }

    #[test]
    fn a_head_only_advances_and_a_node_displaces_only_its_own_chains() {
        let mut heads = Arc::default();
        [5, 9, 7].into_iter().for_each(|seq| record(&mut heads, head(1, 0, seq)));
        (0..100).for_each(|started| record(&mut heads, head(2, started, 1)));
        assert_eq!(heads.values().take(2).collect::<Vec<_>>(), [&head(1, 0, 9), &head(2, 36, 1)]);
        assert_eq!(heads.len(), 1 + CHAINS_PER_NODE_MAX);
        let json = serde_json::to_string(&heads).unwrap();
        assert_eq!(serde_json::from_str::<Arc<AuditHeads>>(&json).unwrap(), heads);
        let command = Command::RecordAuditHead(head(1, 0, 9));
        assert_eq!(Command::decode(&command.encode()).unwrap(), command);
    }
}

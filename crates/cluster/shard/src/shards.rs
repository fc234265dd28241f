//! The shards of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use quipu_types::ShardId;

use crate::Shard;

/// Every shard with a replica on this node. Clones are handles to the same set.
#[derive(Clone, Debug, Default)]
pub struct Shards {
    shards: Arc<RwLock<BTreeMap<ShardId, Shard>>>,
}

impl Shards {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The shard of this id, if this node has a replica of it.
    #[must_use]
    pub fn get(&self, shard: ShardId) -> Option<Shard> {
        self.shards.read().get(&shard).cloned()
    }

    /// Adds a shard that was opened.
    pub fn insert(&self, shard: Shard) {
        self.shards.write().insert(shard.id(), shard);
    }

    /// Removes a shard from the set. The caller must close it.
    pub fn remove(&self, shard: ShardId) -> Option<Shard> {
        self.shards.write().remove(&shard)
    }

    /// Every shard, in order of id.
    #[must_use]
    pub fn all(&self) -> Vec<Shard> {
        self.shards.read().values().cloned().collect()
    }
}

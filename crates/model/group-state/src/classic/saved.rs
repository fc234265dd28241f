//! The replicated form of classic groups, from which a new coordinator continues them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::request::{Generation, Protocol, as_base64};
use crate::{GroupName, MemberId};

/// Maximum encoded size of one saved group. It is rewritten in each step of a rebalance.
const GROUP_BYTES_MAX: usize = 4 << 20;
/// Maximum encoded size of the saved groups of one shard. Every replica keeps them in memory.
const SHARD_BYTES_MAX: usize = 64 << 20;

/// A classic group without its sessions and its waiting requests. The default has no members, and
/// stands for a group whose members were too large to save.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedGroup {
    pub(super) generation: Generation,
    /// Whether the generation has its assignment, and no rebalance has started since.
    pub(super) is_stable: bool,
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    pub(super) leader: Option<MemberId>,
    pub(super) members: BTreeMap<MemberId, SavedMember>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SavedMember {
    pub(super) instance: Option<String>,
    pub(super) client: String,
    pub(super) host: String,
    pub(super) session_timeout_ms: u32,
    pub(super) rebalance_timeout_ms: u32,
    pub(super) protocols: Vec<Protocol>,
    #[serde(with = "as_base64")]
    pub(super) assignment: Bytes,
}

impl SavedGroup {
    /// The host of one of its members. `None` if the members were too large to save.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        self.members.values().next().map(|member| member.host.as_str())
    }

    /// Omits the members if the group exceeds the limit of one group.
    pub(super) fn limited(self) -> Self {
        // Adding up the opaque parts avoids encoding a group that is far too large.
        let mut opaque_bytes = 0;
        for member in self.members.values() {
            opaque_bytes += member.assignment.len();
            opaque_bytes += member.protocols.iter().map(|it| it.metadata.len()).sum::<usize>();
        }

        if opaque_bytes > GROUP_BYTES_MAX || self.encoded_bytes() > GROUP_BYTES_MAX {
            Self::default()
        } else {
            self
        }
    }

    fn encoded_bytes(&self) -> usize {
        serde_json::to_vec(self).expect("a saved group has a JSON form").len()
    }
}

/// The saved groups of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedGroups {
    groups: BTreeMap<GroupName, SavedGroup>,
    /// The encoded size of each group.
    sizes: BTreeMap<GroupName, usize>,
    /// The sum of `sizes`.
    bytes: usize,
}

impl SavedGroups {
    pub(crate) fn new(groups: BTreeMap<GroupName, SavedGroup>) -> Self {
        let sizes: BTreeMap<_, _> =
            groups.iter().map(|(name, group)| (name.clone(), group.encoded_bytes())).collect();
        Self { groups, bytes: sizes.values().sum(), sizes }
    }

    pub(crate) const fn all(&self) -> &BTreeMap<GroupName, SavedGroup> {
        &self.groups
    }

    /// Replaces or, with `None`, deletes a group. It is stored without its members if they exceed
    /// the limit of the shard. Returns whether a row was written or deleted.
    pub(crate) fn set(&mut self, name: &GroupName, group: Option<SavedGroup>) -> bool {
        let previous = self.groups.remove(name);
        self.bytes -= self.sizes.remove(name).unwrap_or(0);
        debug_assert_eq!(self.groups.is_empty(), self.bytes == 0, "every saved group is counted");

        let Some(mut group) = group else { return previous.is_some() };
        let mut bytes = group.encoded_bytes();
        if self.bytes + bytes > SHARD_BYTES_MAX {
            group = SavedGroup::default();
            bytes = group.encoded_bytes();
        }

        self.bytes += bytes;
        self.sizes.insert(name.clone(), bytes);
        self.groups.insert(name.clone(), group);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_size(bytes: usize) -> SavedGroup {
        SavedGroup { protocol: "x".repeat(bytes), ..SavedGroup::default() }
    }

    #[test]
    fn a_group_beyond_the_limit_of_the_shard_is_saved_without_members() {
        let [large, first, second] =
            ["large", "first", "second"].map(|name| GroupName::new(name).unwrap());
        let bytes = SHARD_BYTES_MAX - 3_000;
        let sizes = [(large.clone(), bytes)].into();
        let mut groups = SavedGroups { groups: [(large, of_size(0))].into(), sizes, bytes };
        for name in [&first, &first, &second] {
            assert!(groups.set(name, Some(of_size(2_000))));
        }
        assert_eq!(groups.all()[&first], of_size(2_000));
        assert_eq!(groups.all()[&second], SavedGroup::default());

        assert!(groups.set(&first, None) && !groups.set(&first, None));
        groups.set(&second, Some(of_size(2_000)));
        assert_eq!(groups.all()[&second], of_size(2_000));
    }
}

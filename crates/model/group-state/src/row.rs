//! The stored form of groups: one row per group, one per saved classic group, one per transactional
//! id, one for the epoch floor (the epoch at which new groups start), and a snapshot document that
//! contains all of these.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::classic::SavedGroup;
use crate::transactions::TransactionalId;
use crate::{Group, GroupEpoch, GroupName, InvalidGroupName};

/// The format version, the only one so far. It is stored on disk, so never reuse a number.
const VERSION: u32 = 1;
/// Precedes the name in the key of a saved classic group. A name has no control characters.
const CLASSIC_PREFIX: char = '\u{1}';
/// Precedes the name in the key of a transactional id.
const TRANSACTION_PREFIX: char = '\u{2}';

/// Identifies a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowKey {
    /// The epoch at which new groups start. It is 0 if the row is absent.
    Floor,
    /// A group.
    Group(GroupName),
    /// The members of a classic group. They have their own row, so that commits do not rewrite it.
    Classic(GroupName),
    /// A transactional id.
    Transaction(GroupName),
}

impl RowKey {
    /// Parses a key from its text.
    ///
    /// # Errors
    /// If the text is not empty and has no valid group name.
    pub fn new(text: &str) -> Result<Self, InvalidGroupName> {
        if let Some(id) = text.strip_prefix(TRANSACTION_PREFIX) {
            return GroupName::new(id).map(Self::Transaction);
        }
        match text.strip_prefix(CLASSIC_PREFIX) {
            Some(name) => GroupName::new(name).map(Self::Classic),
            None if text.is_empty() => Ok(Self::Floor),
            None => GroupName::new(text).map(Self::Group),
        }
    }

    /// The key's text, which has the group's name. The floor uses the empty string, which is not a
    /// valid group name.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Floor => String::new(),
            Self::Group(name) => name.as_str().to_owned(),
            Self::Classic(name) => format!("{CLASSIC_PREFIX}{}", name.as_str()),
            Self::Transaction(id) => format!("{TRANSACTION_PREFIX}{}", id.as_str()),
        }
    }
}

/// A row is damaged, or written by a newer release.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a consumer group row is damaged or was written by a newer release: {0}")]
pub struct InvalidRow(String);

/// The row of a group, of a saved classic group or of a transactional id.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GroupRow<T> {
    v: u32,
    pub(crate) group: T,
}

/// The row of the epoch floor, the epoch at which new groups start.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FloorRow {
    v: u32,
    pub(crate) floor: GroupEpoch,
}

/// The snapshot document, with the floor and all groups.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Document<T> {
    v: u32,
    pub(crate) floor: GroupEpoch,
    pub(crate) group: T,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) classic: BTreeMap<GroupName, SavedGroup>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) transactions: BTreeMap<GroupName, TransactionalId>,
}

pub(crate) fn encode_group(group: &impl Serialize) -> Bytes {
    encode(&GroupRow { v: VERSION, group })
}

pub(crate) fn encode_floor(floor: GroupEpoch) -> Bytes {
    encode(&FloorRow { v: VERSION, floor })
}

pub(crate) fn encode_document(
    floor: GroupEpoch,
    groups: &BTreeMap<GroupName, Group>,
    classic: BTreeMap<GroupName, SavedGroup>,
    transactions: BTreeMap<GroupName, TransactionalId>,
) -> Bytes {
    encode(&Document { v: VERSION, floor, group: groups, classic, transactions })
}

fn encode(row: &impl Serialize) -> Bytes {
    serde_json::to_vec(row).expect("groups have a JSON form").into()
}

/// Decodes a group row, the floor row or a snapshot document. The version is checked first, because
/// a newer release may use a different layout.
pub(crate) fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<T, InvalidRow> {
    #[derive(Deserialize)]
    struct Versioned {
        v: u32,
    }

    if let Ok(Versioned { v }) = serde_json::from_slice(bytes)
        && v != VERSION
    {
        return Err(InvalidRow(format!("version {v}, this release reads {VERSION}")));
    }
    serde_json::from_slice(bytes).map_err(|error| InvalidRow(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_of_a_group_is_a_name_of_a_group() {
        let name = GroupName::new("sms").unwrap();
        let named =
            [RowKey::Group, RowKey::Classic, RowKey::Transaction].map(|it| it(name.clone()));
        for key in named.into_iter().chain([RowKey::Floor]) {
            assert_eq!(GroupName::new(&key.text()).is_ok(), matches!(key, RowKey::Group(_)));
            assert_eq!(RowKey::new(&key.text()), Ok(key));
        }
        assert!(RowKey::new(".").is_err());
    }
}

//! Validation shared by requests. Each error names the path of the invalid field.

use std::collections::HashSet;
use std::hash::Hash;

use quipu_proto::v1;
use quipu_types::{Acks, PartitionIndex, TopicId, limits};

use super::refusal::Refusal;

/// Parses a topic id, which must have exactly 16 bytes.
pub(crate) fn topic_id(bytes: &[u8], field: impl FnOnce() -> String) -> Result<TopicId, Refusal> {
    TopicId::from_slice(bytes).ok_or_else(|| {
        Refusal::malformed(field(), format!("a topic id must have 16 bytes, got {}", bytes.len()))
    })
}

/// Checks that a request does not list more items than allowed.
pub(crate) fn count(items: usize, field: &str) -> Result<(), Refusal> {
    at_most(items, limits::REQUEST_PARTITIONS_MAX, field)
}

/// Checks the item count and removes duplicates, keeping first occurrences in order. A client
/// therefore cannot inflate a response by repeating a name.
pub(crate) fn deduplicate<T: Clone + Eq + Hash>(
    mut items: Vec<T>,
    field: &str,
) -> Result<Vec<T>, Refusal> {
    count(items.len(), field)?;
    let mut seen = HashSet::with_capacity(items.len());
    items.retain(|item| seen.insert(item.clone()));
    Ok(items)
}

/// Checks a value against a limit.
pub(crate) fn at_most(actual: usize, limit: usize, field: &str) -> Result<(), Refusal> {
    if actual <= limit {
        Ok(())
    } else {
        Err(Refusal::TooLarge { field: field.to_owned(), actual, limit })
    }
}

/// Parses an acknowledgement level. An unset level means quorum.
pub(crate) fn acks(found: i32) -> Result<Acks, Refusal> {
    match v1::Acks::try_from(found) {
        Ok(v1::Acks::Unspecified | v1::Acks::Quorum) => Ok(Acks::Quorum),
        Ok(v1::Acks::Leader) => Ok(Acks::Leader),
        Ok(v1::Acks::None) => Ok(Acks::None),
        Err(_) => Err(Refusal::Acks { found }),
    }
}

/// Wraps a partition index. The broker checks whether the topic has that partition.
pub(crate) const fn partition(index: u32) -> PartitionIndex {
    PartitionIndex::new(index)
}

/// Converts a byte count to `usize`.
pub(crate) fn bytes(count: u32) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_id_of_another_length_is_refused_with_its_path() {
        for length in [0, 1, 15, 17, 32] {
            let refused = topic_id(&vec![0; length], || "batches[3].topic_id".to_owned());
            let refused = refused.expect_err("not 16 bytes");
            assert_eq!(
                refused.to_string(),
                format!("batches[3].topic_id: a topic id must have 16 bytes, got {length}")
            );
        }
        assert!(topic_id(&[7; 16], || unreachable!("the topic id is valid")).is_ok());
    }

    #[test]
    fn unknown_acks_levels_are_refused() {
        for found in [-2, -1, 4, i32::MAX, i32::MIN] {
            assert_eq!(acks(found), Err(Refusal::Acks { found }));
        }
        assert_eq!(acks(0), Ok(Acks::Quorum));
        assert_eq!(acks(1), Ok(Acks::None));
        assert_eq!(acks(2), Ok(Acks::Leader));
        assert_eq!(acks(3), Ok(Acks::Quorum));
    }

    #[test]
    fn the_number_of_partitions_in_a_request_is_limited() {
        let limit = limits::REQUEST_PARTITIONS_MAX;
        assert_eq!(count(limit, "positions"), Ok(()));
        let refused = count(limit + 1, "positions").expect_err("one too many");
        assert_eq!(
            refused.to_string(),
            format!("positions: {} is above the limit of {limit}", limit + 1)
        );
    }
}

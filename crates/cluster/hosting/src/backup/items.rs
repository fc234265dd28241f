//! The contents of a view, as a list that is sent in pages.

use std::sync::Arc;

use quipu_metadata::schemas::SchemaRecord;
use quipu_metadata::{Image, TopicConfig, TopicRecord, restore};
use quipu_shard::{ViewedPartition, ViewedPosition};
use quipu_types::ShardId;
use quipu_types::schema::SchemaId;
use quipu_types::transaction::TransactionKey;

use super::views::View;

/// A page ends with the item that takes it beyond this size.
const PAGE_BYTES: usize = 2 << 20;
/// Estimated size of the fixed fields of any item.
const ITEM_BYTES: usize = 100;
/// Estimated size of a topic's name and settings.
const TOPIC_BYTES: usize = 1_000;
/// Size of the shard id that a topic has for each partition.
const PLACEMENT_BYTES: usize = 4;

/// One entry of a view.
#[derive(Clone, Debug)]
pub enum Item {
    /// A part of the cluster's settings.
    Settings(String),
    /// The id of an API token.
    Token(String),
    /// An erasure, as JSON.
    Erasure(String),
    /// A topic, its effective settings, and the encoded record from which a restore creates it. The
    /// encoded record is empty for a topic that is being restored, which a backup must omit.
    Topic(Arc<TopicRecord>, Box<TopicConfig>, String),
    Schema(SchemaId, Arc<SchemaRecord>),
    Partition(ShardId, ViewedPartition),
    Position(ViewedPosition),
    /// A transaction whose commit is decided, but may not have reached all participants.
    Committed(TransactionKey),
}

/// Consecutive entries of a view.
#[derive(Debug)]
pub struct Page {
    pub items: Vec<Item>,
    /// The index at which the next page starts, if there is one.
    pub next: Option<u64>,
}

impl Item {
    /// An estimate of its size in a response.
    fn bytes(&self) -> usize {
        ITEM_BYTES
            + match self {
                Self::Settings(text) | Self::Token(text) | Self::Erasure(text) => text.len(),
                Self::Topic(topic, _, saved) => {
                    TOPIC_BYTES + PLACEMENT_BYTES * topic.partitions.len() + saved.len()
                }
                Self::Schema(_, schema) => schema.bytes(),
                Self::Partition(_, partition) => partition.checkpoint.len(),
                Self::Position(position) => {
                    position.group.as_str().len() + position.committed.metadata.len()
                }
                Self::Committed(_) => 0,
            }
    }
}

pub(super) fn of_view(view: &View) -> Vec<Item> {
    let mut items = view.image.get().map(|image| of_image(image)).unwrap_or_default();
    for (id, shard) in &view.shards {
        items.extend(shard.partitions().map(|it| Item::Partition(*id, it)));
        let (positions, committed) = shard.coordinated();
        items.extend(positions.into_iter().map(Item::Position));
        items.extend(committed.into_iter().map(Item::Committed));
    }
    items
}

fn of_image(image: &Image) -> Vec<Item> {
    let mut items = Vec::from_iter(restore::saved_settings(image).into_iter().map(Item::Settings));
    items.extend(restore::valid_tokens(image).into_iter().map(Item::Token));
    for erasure in image.erasures.all() {
        items.push(Item::Erasure(serde_json::to_string(&**erasure).expect("it is stored as JSON")));
    }

    for topic in image.topics.values() {
        let config = Box::new(image.effective(topic));
        let saved =
            if topic.restoring.is_none() { restore::saved_topic(topic) } else { String::new() };
        items.push(Item::Topic(Arc::clone(topic), config, saved));
    }

    for (id, schema) in image.schemas.schemas() {
        items.push(Item::Schema(*id, Arc::clone(schema)));
    }
    items
}

pub(super) fn page(all_items: &[Item], from: usize) -> Page {
    let mut items = Vec::new();
    let mut page_bytes = 0;
    for item in all_items.iter().skip(from) {
        if page_bytes >= PAGE_BYTES {
            break;
        }
        page_bytes += item.bytes();
        items.push(item.clone());
    }

    let end = from + items.len();
    Page { items, next: (end < all_items.len()).then_some(end as u64) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cover_every_item_once_even_if_it_is_larger_than_a_page() {
        let all = [2 * PAGE_BYTES, 1, PAGE_BYTES, 1].map(|bytes| Item::Settings("x".repeat(bytes)));
        let pages = [0, 1, 3, usize::MAX].map(|from| page(&all, from));
        let found = pages.map(|page| (page.items.len(), page.next));
        assert_eq!(found, [(1, Some(1)), (2, Some(3)), (1, None), (0, None)]);
    }
}

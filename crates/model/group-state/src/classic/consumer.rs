//! The subscriptions and assignments of groups with the protocol type `consumer`.
//!
//! The group protocol treats both as opaque bytes. They are decoded only to show partition owners,
//! and encoded only to describe native groups to Kafka tools. Every version starts with these
//! fields, and later versions append others. Numbers are big-endian.
//!
//! | Value | Fields |
//! |---|---|
//! | subscription | version (16 bits), array of topic names, user data |
//! | assignment | version (16 bits), array of a topic name and an array of indexes (32 bits), user data |
//!
//! An array starts with its length in 32 bits, and a name with its length in 16 bits.
//!
//! Source: Kafka's `ConsumerProtocolSubscription.json` and `ConsumerProtocolAssignment.json`.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use quipu_types::{PartitionIndex, TopicName};

/// The protocol type of groups whose members are consumers.
pub const PROTOCOL_TYPE: &str = "consumer";

/// The version that is encoded.
const VERSION: i16 = 0;
/// The length that marks absent user data.
const NO_USER_DATA: i32 = -1;

/// Partition indexes by topic.
pub type Partitions = BTreeMap<TopicName, Vec<PartitionIndex>>;

/// The topics of a subscription, without invalid names. `None` if the bytes are malformed.
#[must_use]
pub fn subscribed_topics(mut bytes: &[u8]) -> Option<Vec<TopicName>> {
    let _version = bytes.try_get_i16().ok()?;
    let mut topics = Vec::new();
    for _ in 0..bytes.try_get_u32().ok()? {
        let name = read_name(&mut bytes)?;
        if let Ok(topic) = TopicName::readable(name) {
            topics.push(topic);
        }
    }
    Some(topics)
}

/// The partitions of an assignment, without topics that have invalid names. `None` if the bytes are
/// malformed.
#[must_use]
pub fn assigned_partitions(mut bytes: &[u8]) -> Option<Partitions> {
    let _version = bytes.try_get_i16().ok()?;
    let mut partitions = Partitions::new();
    for _ in 0..bytes.try_get_u32().ok()? {
        let name = read_name(&mut bytes)?;
        let mut indexes = Vec::new();
        for _ in 0..bytes.try_get_u32().ok()? {
            indexes.push(PartitionIndex::new(bytes.try_get_u32().ok()?));
        }
        if let Ok(topic) = TopicName::readable(name) {
            partitions.entry(topic).or_default().extend(indexes);
        }
    }
    Some(partitions)
}

/// Encodes a subscription in version 0.
#[must_use]
pub fn subscription(topics: &[TopicName]) -> Bytes {
    let mut bytes = Vec::new();
    bytes.put_i16(VERSION);
    write_count(&mut bytes, topics.len());
    for topic in topics {
        write_name(&mut bytes, topic);
    }
    bytes.put_i32(NO_USER_DATA);
    bytes.into()
}

/// Encodes an assignment in version 0.
#[must_use]
pub fn assignment(partitions: &Partitions) -> Bytes {
    let mut bytes = Vec::new();
    bytes.put_i16(VERSION);
    write_count(&mut bytes, partitions.len());
    for (topic, indexes) in partitions {
        write_name(&mut bytes, topic);
        write_count(&mut bytes, indexes.len());
        for index in indexes {
            bytes.put_u32(index.get());
        }
    }
    bytes.put_i32(NO_USER_DATA);
    bytes.into()
}

fn read_name<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = bytes.try_get_u16().ok()?;
    let (name, rest) = bytes.split_at_checked(usize::from(length))?;
    *bytes = rest;
    std::str::from_utf8(name).ok()
}

fn write_name(bytes: &mut Vec<u8>, topic: &TopicName) {
    let name = topic.as_str().as_bytes();
    bytes.put_u16(u16::try_from(name.len()).expect("a topic name has at most 249 bytes"));
    bytes.put_slice(name);
}

fn write_count(bytes: &mut Vec<u8>, count: usize) {
    bytes.put_i32(i32::try_from(count).expect("a cluster has far fewer partitions"));
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x02\0\x04fees\0\x01x\xff\xff\xff\xff";
    const ASSIGNMENT: &[u8] =
        b"\0\0\0\0\0\x01\0\x04fees\0\0\0\x02\0\0\0\0\0\0\0\x07\xff\xff\xff\xff";

    fn topic(name: &str) -> TopicName {
        TopicName::new(name).unwrap()
    }

    #[test]
    fn subscriptions_and_assignments_have_the_layout_of_kafka() {
        let topics = vec![topic("fees"), topic("x")];
        assert_eq!(subscription(&topics), SUBSCRIPTION);
        assert_eq!(subscribed_topics(SUBSCRIPTION), Some(topics));
        let partitions =
            Partitions::from([(topic("fees"), [0, 7].map(PartitionIndex::new).into())]);
        assert_eq!(assignment(&partitions), ASSIGNMENT);
        assert_eq!(assigned_partitions(ASSIGNMENT), Some(partitions));
    }

    #[test]
    fn later_versions_are_read_and_invalid_topic_names_are_skipped() {
        let bytes = b"\0\x09\0\0\0\x02\0\x03a b\0\x01x and further fields";
        assert_eq!(subscribed_topics(bytes), Some(vec![topic("x")]));
    }

    #[test]
    fn truncated_bytes_and_huge_lengths_are_malformed() {
        for end in 0..SUBSCRIPTION.len() - 4 {
            assert_eq!(subscribed_topics(&SUBSCRIPTION[..end]), None, "{end} bytes");
        }
        for end in 0..ASSIGNMENT.len() - 4 {
            assert_eq!(assigned_partitions(&ASSIGNMENT[..end]), None, "{end} bytes");
        }
        assert_eq!(subscribed_topics(b"\0\0\xff\xff\xff\xff\0\x01x"), None);
        assert_eq!(assigned_partitions(b"\0\0\0\0\0\x01\0\x01x\x7f\xff\xff\xff\0\0\0\0"), None);
    }
}

//! A cluster with one plain and one compacted partition, and one record in each batch.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quipu_runtime::Rng;
use quipu_types::erasure::{ErasedTopic, Erasure, Finding, KeyHashes, Place};
use quipu_types::record::{BatchBuilder, Record, ValidatedBatch};
use quipu_types::{ErrorCode, NodeId, Offset, PartitionId, PartitionIndex, TimestampMs, TopicId};
use tokio::sync::{Notify, Semaphore};

use crate::create::source::{Point, Source, View};
use crate::manifest::{Manifest, Partition, Topic, VERSION};
use crate::{Error, Observer, Result};

pub(super) const PLAIN: usize = 0;
pub(super) const COMPACTED: usize = 1;
pub(super) const TOMBSTONE_MS: i64 = 40;

#[derive(Clone, Default)]
pub(super) struct Log {
    start: usize,
    /// By offset, including those below `start`.
    batches: Vec<ValidatedBatch>,
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) now: i64,
    pub(super) erasures: Vec<Erasure>,
    logs: [Log; 2],
    points: BTreeMap<TimestampMs, [Log; 2]>,
    /// The erasures at the last backup point.
    reported: Vec<Erasure>,
}

fn id_of(topic: usize) -> PartitionId {
    PartitionId::new(TopicId::from_bytes([topic.try_into().unwrap(); 16]), PartitionIndex::new(0))
}

/// All records of the plain topic, or the current value of each key of the compacted one.
pub(super) fn contents(topic: usize, batches: &[ValidatedBatch]) -> Vec<(Offset, Record)> {
    let records = batches.iter().rev().flat_map(|it| it.records().unwrap()).map(Result::unwrap);
    let mut keys = BTreeSet::new();
    records
        .filter(|(_, it)| topic == PLAIN || keys.insert(it.key.clone()) && it.value.is_some())
        .collect()
}

impl Log {
    fn end(&self) -> Offset {
        Offset::new(self.batches.len() as u64)
    }

    /// Visits the newest record first.
    fn remove(&mut self, mut is_removed: impl FnMut(Offset, &Record) -> bool) {
        for batch in self.batches[self.start..].iter_mut().rev() {
            *batch = quipu_compression::erase(batch, &mut is_removed).unwrap();
        }
    }
}

impl Cluster {
    pub(super) fn change(&mut self, rng: &mut Rng) {
        let (key, plain) = (rng.below(6), &mut self.logs[PLAIN]);
        match rng.below(24) {
            0 => self.erase(key),
            1 => plain.start = plain.batches.len().min(plain.start + 3),
            // The disks are put back from a copy, which is later than the last erasure.
            2 => {
                let erased = self.erasures.last().map_or(0, |it| it.end(id_of(PLAIN)).get());
                let end = plain.end().get().saturating_sub(key).max(erased);
                plain.batches.truncate(plain.start.max(end.try_into().unwrap()));
            }
            3..5 => self.compact(),
            5 => self.now += TOMBSTONE_MS,
            6..14 => self.append(COMPACTED, key, rng.below(3) > 0),
            _ => self.append(PLAIN, key, true),
        }
    }

    pub(super) fn append(&mut self, topic: usize, key: u64, has_value: bool) {
        self.now += 1;
        let (timestamp, log) = (TimestampMs::new(self.now), &mut self.logs[topic]);
        let (key, value) = (Some(key.to_string().into()), has_value.then(|| "v".into()));
        let mut builder = BatchBuilder::new(timestamp);
        builder.push(&Record { timestamp, key, value, headers: Vec::new() }).unwrap();
        let stored =
            [&log.end().get().to_be_bytes(), &builder.finish_plain().bytes()[8..]].concat();
        log.batches.push(ValidatedBatch::parse(stored.into()).unwrap());
    }

    pub(super) fn trim(&mut self, topic: usize, start: usize) {
        self.logs[topic].start = start;
    }

    pub(super) fn compact(&mut self) {
        let (mut keys, expired) = (BTreeSet::new(), self.now - TOMBSTONE_MS);
        self.logs[COMPACTED].remove(|_, it| {
            !keys.insert(it.key.clone()) || it.value.is_none() && it.timestamp.get() < expired
        });
    }

    pub(super) fn erase(&mut self, key: u64) {
        let mut erasure = Erasure {
            id: self.erasures.last().map_or(1, |it| it.id + 1),
            completed: Some(TimestampMs::new(self.now)),
            keys: KeyHashes::new([0; 16], [key.to_string()]),
            ..Erasure::default()
        };
        for (topic, log) in self.logs.iter_mut().enumerate() {
            let (partition, node) = (id_of(topic), NodeId::new(1));
            let erased =
                ErasedTopic { name: "fees".parse().unwrap(), ends: vec![log.end()], archive: None };
            erasure.topics.insert(partition.topic, erased);
            log.remove(|offset, record| {
                let range = Some((offset, offset));
                let finding =
                    Finding { records: 1, range, ..Finding::new(partition, Place::Node(node)) };
                let is_erased = erasure.erases(partition, offset, record.key.as_deref());
                erasure.findings.extend(is_erased.then_some(finding));
                is_erased
            });
        }
        self.erasures.push(erasure);
    }

    /// What a restore of a backup must return.
    pub(super) fn expected(&self, backup: TimestampMs, topic: usize) -> Vec<(Offset, Record)> {
        let mut log = self.points[&backup][topic].clone();
        for erasure in &self.reported {
            log.remove(|offset, it| erasure.erases(id_of(topic), offset, it.key.as_deref()));
        }
        contents(topic, &log.batches[log.start..])
    }
}

pub(super) struct Connection {
    cluster: Rc<RefCell<Cluster>>,
    /// Each read needs a permit, and fails if this is closed.
    pub(super) reads: Semaphore,
    /// Notified when a read finds no permit.
    pub(super) blocked: Notify,
    /// If this is set, reads fail until the next backup point.
    pub(super) is_point_lost: Cell<bool>,
}

impl Connection {
    pub(super) fn new(cluster: &Rc<RefCell<Cluster>>, reads: u64) -> Rc<Self> {
        let reads = Semaphore::new(reads.try_into().unwrap());
        let cluster = Rc::clone(cluster);
        Rc::new(Self { cluster, reads, blocked: Notify::new(), is_point_lost: Cell::new(false) })
    }
}

impl Source for Rc<Connection> {
    type View = (Self, [Log; 2]);

    async fn begin(&self, _: &[String], _: &dyn Observer) -> Result<(Point, Self::View)> {
        self.is_point_lost.set(false);
        let cluster = &mut *self.cluster.borrow_mut();
        cluster.now += 1;
        let taken_at = TimestampMs::new(cluster.now);
        cluster.points.insert(taken_at, cluster.logs.clone());
        cluster.reported.clone_from(&cluster.erasures);
        let topics = cluster.logs.iter().enumerate().map(|(topic, log)| {
            let log_start = Offset::new(log.start as u64);
            Topic {
                id: id_of(topic).topic,
                name: topic.to_string(),
                tombstone_ms: (topic == COMPACTED).then_some(TOMBSTONE_MS.unsigned_abs()),
                partitions: vec![Partition { log_start, end: log.end(), ..Partition::default() }],
                ..Topic::default()
            }
        });
        let topics = topics.collect();
        let manifest = Manifest { version: VERSION, taken_at, topics, ..Manifest::default() };
        let point = Point { manifest, erasures: cluster.erasures.clone(), pause: Duration::ZERO };
        Ok((point, (Self::clone(self), cluster.logs.clone())))
    }
}

impl View for (Rc<Connection>, [Log; 2]) {
    fn bytes(&self, _: PartitionId) -> u64 {
        0
    }

    async fn read(&self, id: PartitionId, from: Offset, _: u32) -> Result<Vec<Bytes>> {
        let (connection, logs) = self;
        if connection.reads.forget_permits(1) == 0 {
            connection.blocked.notify_one();
            connection.reads.acquire().await.map_err(|_| Error::Interrupted)?.forget();
        }
        if connection.is_point_lost.get() {
            let text = "a node has restarted".to_owned();
            return Err(quipu_client::Error::local(ErrorCode::BackupPointLost, text).into());
        }
        let log = &logs[usize::from(id == id_of(COMPACTED))];
        let from = usize::try_from(from.get()).unwrap();
        assert!((log.start..log.batches.len()).contains(&from));
        Ok(log.batches[from..].iter().take(2).map(|it| it.bytes().clone()).collect())
    }

    async fn renew(&self) {}

    async fn finish(&self) -> Result<()> {
        Ok(())
    }

    async fn abandon(&self) {}
}

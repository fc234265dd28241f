//! The erasures of a cluster, and the rounds by which the nodes agree that one is complete.
//!
//! In a round, every node searches its replicas, reports what it found, erases that, and reports
//! that it is done. A replica may meanwhile copy records from one that is not clean yet, so an
//! erasure is complete only after a round in which nothing was found and nothing moved. Findings are
//! reported before they are erased, so that a crash cannot hide them.
//!
//! An upload may have read a record before its node erased it. The archive is therefore swept in
//! each round, and an erasure of an archived topic has at least two rounds: the last sweep then
//! starts after every node has waited for its uploads.

pub mod dead_letters;
pub mod rounds;
pub mod trims;

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_types::erasure::{Erasure, Finding, KeyHashes};
use quipu_types::{NodeId, Offset, OperationError, PartitionId, TimestampMs};
use serde::{Deserialize, Serialize};

const KEPT_MAX: usize = 100;
/// Maximum total number of keys, partitions and findings in the stored erasures. Beyond it, the
/// oldest erasures are dropped, because each checkpoint of the metadata writes all of them.
const ITEMS_MAX: usize = 120_000;

/// The last erasures. Only the newest can be incomplete. Names of fields are persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Erasures {
    /// The stored erasures, oldest first.
    kept: Vec<Arc<Erasure>>,
    /// Counts the rounds of all erasures.
    round: u64,
    /// The checksum [`Round::placement`] with which the nodes in `done` have reported.
    placement: u32,
    /// The nodes that have finished the current round.
    done: BTreeSet<NodeId>,
    /// Whether a node has found records in the current round, or an upload may have some.
    has_found: bool,
    #[serde(default, skip_serializing_if = "trims::Trims::is_empty")]
    pub trims: trims::Trims,
}

/// Identifies a round, and the placement of replicas under which a node searched in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Round {
    pub number: u64,
    /// A checksum of the places of all replicas.
    pub placement: u32,
}

/// A step of an erasure. Applying it again is harmless. Names are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum ErasureChange {
    /// Starts an erasure. Its `id` is ignored, because the state machine assigns one.
    Start(Box<Erasure>),
    Found {
        id: u64,
        findings: Vec<Finding>,
    },
    Done {
        node: NodeId,
        round: Round,
        now: TimestampMs,
    },
    /// A user has deleted the records below an offset.
    Trimmed {
        partition: PartitionId,
        before: Offset,
    },
}

/// Why an erasure was not started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError, Serialize, Deserialize)]
#[op(no_effect)]
pub enum ErasureRefusal {
    #[error(
        "erasure {id} is not complete, and only one runs at a time: wait for it with `quipu erase \
         show {id} --wait`"
    )]
    #[op(ErasureInProgress, id)]
    InProgress { id: u64 },
}

impl Erasures {
    /// The stored erasures, oldest first.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Erasure>> {
        self.kept.iter()
    }

    #[must_use]
    pub fn get(&self, id: u64) -> Option<&Arc<Erasure>> {
        self.all().find(|it| it.id == id)
    }

    /// The erasure that is not complete.
    #[must_use]
    pub fn open(&self) -> Option<&Arc<Erasure>> {
        self.kept.last().filter(|it| !it.is_complete())
    }

    /// Checks that an erasure may start. Returns the earlier one if the request is a repetition.
    ///
    /// # Errors
    /// [`ErasureRefusal`].
    pub fn admit(&self, keys: &KeyHashes) -> Result<Option<&Arc<Erasure>>, ErasureRefusal> {
        if let Some(earlier) = self.all().find(|erasure| erasure.keys == *keys) {
            return Ok(Some(earlier));
        }
        if let Some(open) = self.open() {
            return Err(ErasureRefusal::InProgress { id: open.id });
        }
        Ok(None)
    }

    /// Whether there is neither an erasure nor a trim.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty() && self.trims.is_empty()
    }

    fn start(&mut self, erasure: Erasure) {
        debug_assert!(self.open().is_none(), "only one erasure runs at a time");

        self.has_found = erasure.topics.values().any(|topic| topic.archive.is_some());

        let id = self.kept.last().map_or(0, |it| it.id).saturating_add(1);
        self.kept.push(Arc::new(Erasure { id, completed: None, findings: Vec::new(), ..erasure }));

        while self.kept.len() > KEPT_MAX || (self.kept.len() > 1 && self.item_count() > ITEMS_MAX) {
            self.kept.remove(0);
        }
    }

    /// The keys, partitions and findings of all erasures.
    fn item_count(&self) -> usize {
        let mut count = 0;
        for erasure in self.all() {
            count += erasure.keys.count() + erasure.findings.len();
            for topic in erasure.topics.values() {
                count += topic.ends.len();
                count += topic.archive.as_ref().map_or(0, |archive| archive.ends.len());
            }
        }
        count
    }

    fn add_findings(&mut self, id: u64, findings: Vec<Finding>) {
        let Some(newest) = self.kept.last_mut() else { return };
        if newest.id != id || newest.is_complete() {
            return;
        }
        let stored = &mut Arc::make_mut(newest).findings;

        self.has_found |= findings.iter().any(|finding| finding.records > 0);
        stored.extend(findings);
        let key = |finding: &Finding| (finding.partition, finding.place.node());
        stored.sort_by_key(key);
        stored.dedup_by(|new, old| {
            let is_same = key(new) == key(old);
            if is_same {
                old.merge(new);
            }
            is_same
        });
    }

    fn end_round(&mut self, now: TimestampMs) {
        debug_assert!(self.open().is_some(), "a round belongs to an open erasure");

        self.round = self.round.wrapping_add(1);
        self.done.clear();
        if !self.has_found
            && let Some(open) = self.kept.last_mut()
        {
            Arc::make_mut(open).completed = Some(now);
        }
        self.has_found = false;
    }
}

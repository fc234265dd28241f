//! The state of a faulty disk, and the outcome of each call.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use quipu_runtime::Rng;

use super::faults::{Counts, FaultDecision, Faults, Operation, input_output_error, power_is_cut};
use super::inode::{Inode, InodeId};
use super::names::Names;

#[derive(Debug)]
pub(super) struct State {
    pub(super) rng: Rng,
    pub(super) faults: Faults,
    pub(super) counts: Counts,
    pub(super) is_dead: bool,
    pub(super) names: Names,
    pub(super) inodes: BTreeMap<InodeId, Inode>,
    pub(super) next_inode: u64,
    pub(super) locked: BTreeSet<PathBuf>,
}

impl State {
    pub(super) fn successor(
        &self,
        rng: Rng,
        names: Names,
        inodes: BTreeMap<InodeId, Inode>,
    ) -> Self {
        Self {
            rng,
            faults: Faults { capacity_bytes: self.faults.capacity_bytes, ..Faults::default() },
            counts: Counts::default(),
            is_dead: false,
            names,
            inodes,
            next_inode: self.next_inode,
            locked: BTreeSet::new(),
        }
    }

    /// Counts a call and decides its outcome.
    pub(super) fn begin(&mut self, operation: Operation) -> io::Result<FaultDecision> {
        if self.is_dead {
            return Err(power_is_cut());
        }
        let decision = self.counts.count_and_decide(&self.faults, operation);
        self.is_dead = decision == FaultDecision::PowerCut;
        Ok(decision)
    }

    /// Runs a directory change, subject to the planned faults.
    pub(super) fn change_names<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        match self.begin(Operation::DirChange)? {
            FaultDecision::Proceed => change(self),
            FaultDecision::Fail => Err(input_output_error()),
            FaultDecision::PowerCut => {
                // The change may have been in progress when the power failed. The caller sees the
                // power cut, whatever the result of the change.
                let _ = change(self);
                Err(power_is_cut())
            }
        }
    }

    /// Bytes of all files that have a name.
    pub(super) fn used_bytes(&self) -> u64 {
        let named_inodes = self.names.files().filter_map(|id| self.inodes.get(&id));
        named_inodes.map(|inode| to_u64(inode.len())).sum()
    }

    /// The size that a file of size `from` can reach when it tries to grow to `to`, given the
    /// disk's capacity.
    pub(super) fn growth_limit(&self, from: usize, to: usize) -> usize {
        let Some(capacity) = self.faults.capacity_bytes else { return to };
        if to <= from {
            return to;
        }
        let free = capacity.saturating_sub(self.used_bytes());
        to.min(from.saturating_add(usize::try_from(free).unwrap_or(usize::MAX)))
    }
}

pub(super) fn to_u64(count: usize) -> u64 {
    u64::try_from(count).expect("a length in memory fits in 64 bits")
}

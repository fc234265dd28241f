//! The planned faults and when they occur.

use std::io;

/// Planned faults. Calls are counted from 1, starting when the faults are set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Maximum total size of all files. A write beyond it is partial and fails with `StorageFull`.
    pub capacity_bytes: Option<u64>,
    /// The number of the write that fails with `EIO` after writing part of its data.
    pub write_fails_at: Option<u64>,
    /// The number of the file flush that fails with `EIO`. Part of its data is never persisted.
    pub sync_fails_at: Option<u64>,
    /// The number of the read that fails with `EIO`.
    pub read_fails_at: Option<u64>,
    /// The number of the mutation (write, flush or directory change) during which the power fails.
    /// That call and all later ones fail.
    pub power_cut_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) mutations: u64,
    pub(super) writes: u64,
    pub(super) syncs: u64,
    pub(super) reads: u64,
    pub(super) bytes_read: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Read,
    Write,
    Sync,
    DirChange,
}

/// The outcome of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultDecision {
    Proceed,
    Fail,
    PowerCut,
}

impl Counts {
    pub(super) fn count_and_decide(
        &mut self,
        faults: &Faults,
        operation: Operation,
    ) -> FaultDecision {
        let is_failing = match operation {
            Operation::Read => count_call(&mut self.reads, faults.read_fails_at),
            Operation::Write => count_call(&mut self.writes, faults.write_fails_at),
            Operation::Sync => count_call(&mut self.syncs, faults.sync_fails_at),
            Operation::DirChange => false,
        };

        if operation != Operation::Read {
            let is_power_cut = count_call(&mut self.mutations, faults.power_cut_at);
            if is_power_cut {
                return FaultDecision::PowerCut;
            }
        }
        if is_failing { FaultDecision::Fail } else { FaultDecision::Proceed }
    }
}

/// Increments the counter and returns whether it has reached `fault_at`.
fn count_call(counter: &mut u64, fault_at: Option<u64>) -> bool {
    *counter += 1;
    fault_at == Some(*counter)
}

pub(super) fn input_output_error() -> io::Error {
    const EIO: i32 = 5;
    io::Error::from_raw_os_error(EIO)
}

pub(super) fn power_is_cut() -> io::Error {
    io::Error::other("the power is cut")
}

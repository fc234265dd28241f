//! An open file of a faulty disk.

use std::fmt;
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::faults::{FaultDecision, Operation, input_output_error, power_is_cut};
use super::inode::{Inode, InodeId};
use super::state::{State, to_u64};
use crate::{DiskFile, OpenMode};

pub(super) struct FaultyFile {
    state: Arc<Mutex<State>>,
    id: InodeId,
    mode: OpenMode,
}

impl FaultyFile {
    pub(super) fn new(state: Arc<Mutex<State>>, id: InodeId, mode: OpenMode) -> Self {
        Self { state, id, mode }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn check_writable(&self) -> io::Result<()> {
        match self.mode {
            OpenMode::Read => Err(io::ErrorKind::PermissionDenied.into()),
            OpenMode::ReadWrite | OpenMode::CreateNew => Ok(()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state();
        match state.begin(Operation::Sync)? {
            FaultDecision::Proceed => {
                state.inode(self.id).sync();
                Ok(())
            }
            FaultDecision::Fail => {
                let State { rng, inodes, .. } = &mut *state;
                inodes.get_mut(&self.id).expect("inodes are kept").sync_with_failure(rng);
                Err(input_output_error())
            }
            FaultDecision::PowerCut => Err(power_is_cut()),
        }
    }
}

impl State {
    fn inode(&mut self, id: InodeId) -> &mut Inode {
        self.inodes.get_mut(&id).expect("inodes are kept as long as the disk")
    }

    fn write(&mut self, id: InodeId, bytes: &[u8], at: usize) -> io::Result<()> {
        let decision = self.begin(Operation::Write)?;
        let length = self.inode(id).len();
        let limit = self.growth_limit(length, at + bytes.len());
        let fitting_bytes = limit.saturating_sub(at).min(bytes.len());

        match decision {
            FaultDecision::Fail => {
                let drawn = self.rng.below(to_u64(fitting_bytes) + 1);
                let written_bytes = usize::try_from(drawn).unwrap_or(fitting_bytes);
                self.inode(id).write(&bytes[..written_bytes], at);
                Err(input_output_error())
            }
            FaultDecision::PowerCut => {
                self.inode(id).write(&bytes[..fitting_bytes], at);
                Err(power_is_cut())
            }
            FaultDecision::Proceed => {
                self.inode(id).write(&bytes[..fitting_bytes], at);
                if fitting_bytes < bytes.len() {
                    Err(io::ErrorKind::StorageFull.into())
                } else {
                    Ok(())
                }
            }
        }
    }
}

impl DiskFile for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        Ok(to_u64(self.state().inode(self.id).len()))
    }

    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        let mut state = self.state();
        match state.begin(Operation::Read)? {
            FaultDecision::Proceed => {
                if state.inode(self.id).has_bad_sector(position(at)?, buf.len()) {
                    return Err(input_output_error());
                }
                let read_bytes = state.inode(self.id).read(buf, position(at)?);
                state.counts.bytes_read += to_u64(read_bytes);
                Ok(read_bytes)
            }
            FaultDecision::Fail | FaultDecision::PowerCut => Err(input_output_error()),
        }
    }

    fn write_all_at(&self, buf: &[u8], at: u64) -> io::Result<()> {
        self.check_writable()?;
        self.state().write(self.id, buf, position(at)?)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.check_writable()?;
        let mut state = self.state();
        match state.begin(Operation::Write)? {
            FaultDecision::Proceed => {
                state.inode(self.id).set_len(position(bytes)?);
                Ok(())
            }
            FaultDecision::Fail => Err(input_output_error()),
            FaultDecision::PowerCut => {
                state.inode(self.id).set_len(position(bytes)?);
                Err(power_is_cut())
            }
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }
}

impl fmt::Debug for FaultyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyFile").field("inode", &self.id.0).finish_non_exhaustive()
    }
}

/// Converts a file position to a memory index. A simulated file never comes near the limit.
fn position(at: u64) -> io::Result<usize> {
    usize::try_from(at).map_err(|_| io::ErrorKind::FileTooLarge.into())
}

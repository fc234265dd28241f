//! Acknowledges only the events that the reader of standard output has consumed. A pipe can hold
//! thousands of small events that the reader has not read yet. Acknowledging events as they are
//! printed would lose all of them if the reader exited.

use std::collections::VecDeque;
use std::io::stdout;

use quipu_client::Message;
use rustix::fs::FileType;

/// The size to which the pipe is set, the smallest possible. Events that are in the pipe when its
/// reader exits are delivered again.
const PIPE_BYTES: usize = 4 << 10;

/// Events that were printed and are not acknowledged yet.
pub(super) struct Printed<T> {
    is_pipe: bool,
    written_bytes: u64,
    /// Each event with the total number of bytes written up to its end.
    unacked: VecDeque<(u64, T)>,
}

impl Printed<Message> {
    /// Acknowledges the events that the reader has consumed.
    pub(super) fn ack_consumed(&mut self) {
        for message in self.take_consumed() {
            message.ack_later();
        }
    }
}

impl<T> Printed<T> {
    pub(super) fn new() -> Self {
        let is_pipe = rustix::fs::fstat(stdout())
            .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
        if is_pipe {
            // Failure is harmless, because a pipe of the default size works too.
            let _ = rustix::pipe::fcntl_setpipe_size(stdout(), PIPE_BYTES);
        }
        Self { is_pipe, written_bytes: 0, unacked: VecDeque::new() }
    }

    /// Records that an event was printed as `bytes` bytes.
    pub(super) fn add(&mut self, event: T, bytes: usize) {
        self.written_bytes += u64::try_from(bytes).unwrap_or(u64::MAX);
        self.unacked.push_back((self.written_bytes, event));
    }

    /// Removes the events that the reader has consumed.
    pub(super) fn take_consumed(&mut self) -> impl Iterator<Item = T> {
        // The query does not fail on an open pipe.
        let unread_bytes =
            if self.is_pipe { rustix::io::ioctl_fionread(stdout()).unwrap_or(0) } else { 0 };
        let consumed_bytes = self.written_bytes.saturating_sub(unread_bytes);
        std::iter::from_fn(move || {
            let (_, event) = self.unacked.pop_front_if(|(end, _)| *end <= consumed_bytes)?;
            Some(event)
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unacked.is_empty()
    }
}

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
    written: u64,
    /// Each event with the total number of bytes written up to its end.
    waiting: VecDeque<(u64, T)>,
}

impl Printed<Message> {
    /// Acknowledges the events that the reader has consumed.
    pub(super) fn settle(&mut self) {
        for message in self.taken() {
            message.ack_later();
        }
    }
}

impl<T> Printed<T> {
    pub(super) fn new() -> Self {
        let found = rustix::fs::fstat(stdout());
        let is_pipe =
            found.is_ok_and(|found| FileType::from_raw_mode(found.st_mode) == FileType::Fifo);
        if is_pipe {
            // Failure is harmless, because a pipe of the default size works too.
            let _ = rustix::pipe::fcntl_setpipe_size(stdout(), PIPE_BYTES);
        }
        Self { is_pipe, written: 0, waiting: VecDeque::new() }
    }

    /// Records that an event was printed as `bytes` bytes.
    pub(super) fn add(&mut self, event: T, bytes: usize) {
        self.written += u64::try_from(bytes).unwrap_or(u64::MAX);
        self.waiting.push_back((self.written, event));
    }

    /// Removes the events that the reader has consumed.
    pub(super) fn taken(&mut self) -> impl Iterator<Item = T> {
        let unread =
            if self.is_pipe { rustix::io::ioctl_fionread(stdout()).unwrap_or(0) } else { 0 };
        let taken = self.written.saturating_sub(unread);
        std::iter::from_fn(move || Some(self.waiting.pop_front_if(|(end, _)| *end <= taken)?.1))
    }

    pub(super) fn is_settled(&self) -> bool {
        self.waiting.is_empty()
    }
}

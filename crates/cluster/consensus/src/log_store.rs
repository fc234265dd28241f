//! openraft's log storage, implemented on the node's shared journal.
//!
//! All writes go through one ordered queue, so a Raft group's votes, entries, truncations and
//! purges reach the disk in call order. `append` returns once the entries are readable, and the
//! journal's thread invokes the callback after the flush. `save_vote` returns once the term and
//! the candidate of the vote are durable.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;

use futures::{Stream, TryStreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use quipu_journal::{FlushCallback, JournalEntry, RaftGroupJournal};
use quipu_runtime::run_blocking;
use quipu_types::{LogIndex, limits};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::bounds::Terms;
use crate::flushes::Flushes;
use crate::pending::Pending;
use crate::type_config::{Command, Entry, LogId, RaftVote, TypeConfig, entry_id, log_id};
use crate::{entry, vote};

mod size;
#[cfg(test)]
mod tests;

pub(crate) use size::LogSize;

/// Maximum size of one AppendEntries request and of one apply step. A session limits the bytes in
/// flight, so requests that are smaller than `PEER_APPEND_BYTES_MAX` let it send more of them
/// before it waits for a response.
const READ_BYTES_MAX: usize = 1 << 20;

const _: () = assert!(READ_BYTES_MAX <= limits::PEER_APPEND_BYTES_MAX);

/// The log of one Raft group. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    journal: RaftGroupJournal,
    /// The last vote submitted to the journal.
    vote: Arc<Mutex<Option<RaftVote>>>,
    log_size: Arc<Mutex<LogSize>>,
    pending: Pending,
}

impl LogStore {
    /// Opens the log of a recovered Raft group.
    pub(crate) fn open(journal: RaftGroupJournal, flushes: Flushes) -> io::Result<Self> {
        let vote = journal.state().vote.as_ref().map(vote::decode).transpose();
        Ok(Self {
            journal,
            vote: Arc::new(Mutex::new(vote.map_err(io::Error::other)?)),
            log_size: Arc::default(),
            pending: Pending::new(flushes),
        })
    }

    /// The replica's term, for validating the terms that peers send.
    pub(crate) fn terms(&self) -> Terms {
        Terms::new(Arc::clone(&self.vote), self.journal.clone(), self.pending.clone())
    }

    /// Counts a write as pending until the returned callback is called.
    fn track(&self, on_flushed: impl FnOnce(io::Result<()>) + Send + 'static) -> FlushCallback {
        let write = self.pending.flushes().begin_write();
        Box::new(move |result| {
            drop(write);
            on_flushed(result.map_err(io::Error::other));
        })
    }

    /// The tracker for the size of the log's tail.
    pub(crate) fn log_size(&self) -> Arc<Mutex<LogSize>> {
        Arc::clone(&self.log_size)
    }

    /// A cursor over the part of `range` that the log holds, which may be empty.
    fn cursor(&self, range: &impl RangeBounds<u64>) -> Cursor {
        let (start, end) = self.stored_range(range).unwrap_or_default();
        Cursor::new(&self.journal, start, end)
    }

    /// The part of a range that the log holds.
    fn stored_range(&self, range: &impl RangeBounds<u64>) -> Option<(LogIndex, LogIndex)> {
        let state = self.journal.state();
        let first = state.first?;
        let last = state.last?.index;

        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };

        let start = start.max(first.get());
        let end = end.min(last.get() + 1);
        (start < end).then(|| (LogIndex::new(start), LogIndex::new(end)))
    }
}

/// Reads at most [`READ_BYTES_MAX`], or one entry if that is larger. Entries that are not in
/// memory are read on the blocking pool, so that heartbeats and requests do not wait for the
/// disk.
async fn read(
    journal: &RaftGroupJournal,
    start: LogIndex,
    end: LogIndex,
) -> io::Result<Vec<Entry>> {
    let is_in_memory = journal.is_in_memory(start);
    let journal = journal.clone();
    let read = move || {
        let stored = journal.read(start, end, READ_BYTES_MAX).map_err(io::Error::other)?;
        stored.into_iter().map(decode).collect()
    };
    if is_in_memory {
        return read();
    }
    run_blocking(read).await.map_err(io::Error::other)?
}

fn not_in_log(index: LogIndex) -> io::Error {
    io::Error::other(format!("entry {index} is not in the log"))
}

fn decode(stored: JournalEntry) -> io::Result<Entry> {
    entry::decode(log_id(stored.id), stored.payload).map_err(io::Error::other)
}

fn encode(entry: &Entry) -> JournalEntry {
    JournalEntry { id: entry_id(&entry.log_id), payload: entry::encode(&entry.payload) }
}

/// Reads `next..end` in chunks.
pub(crate) struct Cursor {
    journal: RaftGroupJournal,
    next: LogIndex,
    end: LogIndex,
    /// Entries before `next` that were read but not returned yet.
    chunk: std::vec::IntoIter<Entry>,
}

impl Cursor {
    pub(crate) fn new(journal: &RaftGroupJournal, next: LogIndex, end: LogIndex) -> Self {
        Self { journal: journal.clone(), next, end, chunk: Vec::new().into_iter() }
    }

    async fn next(&mut self) -> io::Result<Option<Entry>> {
        if let Some(entry) = self.chunk.next() {
            return Ok(Some(entry));
        }
        if self.next >= self.end {
            return Ok(None);
        }

        let entries = read(&self.journal, self.next, self.end).await?;
        let Some(last) = entries.last() else {
            return Err(not_in_log(self.next));
        };

        self.next = entry_id(&last.log_id).index.next();
        self.chunk = entries.into_iter();
        Ok(self.chunk.next())
    }

    /// Replaces a placeholder with its entry. Calls must be in the order of the log.
    pub(crate) async fn load(&mut self, entry: Entry) -> io::Result<Entry> {
        if !matches!(&entry.payload, EntryPayload::Normal(command) if command.is_placeholder()) {
            return Ok(entry);
        }
        while let Some(stored) = self.next().await? {
            if stored.log_id == entry.log_id {
                return Ok(stored);
            }
        }
        Err(not_in_log(entry_id(&entry.log_id).index))
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    /// Yields placeholders for the commands beyond [`READ_BYTES_MAX`], and the state machine reads
    /// those again. openraft collects this stream, so they would put a whole backlog into memory.
    /// Other entries stay, because openraft responds to a change of members with its entry.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let entries = stream::try_unfold(self.cursor(&range), async |mut cursor| {
            Ok(cursor.next().await?.map(|entry| (entry, cursor)))
        });
        let mut bytes = 0;
        Box::pin(entries.map_ok(move |mut entry| {
            if let EntryPayload::Normal(command) = &mut entry.payload {
                bytes += command.encoded.len();
                if bytes > READ_BYTES_MAX {
                    *command = Command::placeholder();
                }
            }
            entry
        }))
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let mut cursor = self.cursor(&range);
        let mut entries = Vec::new();
        while let Some(entry) = cursor.next().await? {
            entries.push(entry);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        Ok(*self.vote.lock())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let entries = read(&self.journal, LogIndex::new(start), LogIndex::new(end)).await?;
        let is_purged =
            || self.journal.state().purged.is_some_and(|purged| start <= purged.index.get());
        // An empty read after a concurrent purge is not corruption. openraft tries again.
        if entries.is_empty() && start < end && !is_purged() {
            return Err(not_in_log(LogIndex::new(start)));
        }
        Ok(entries)
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<LogId>,
    ) -> Result<Vec<LogId>, io::Error> {
        // Returns the last entry of every term.
        let (first, last) = range.into_inner();
        let mut keys = Vec::new();
        let mut term = first.leader_id;
        for start in self.journal.term_starts().into_iter().map(log_id) {
            if start.leader_id > term && start <= last {
                keys.push(LogId { leader_id: term, index: start.index - 1 });
                term = start.leader_id;
            }
        }

        keys.push(last);
        Ok(keys)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.journal.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(log_id),
            last_log_id: state.last.or(state.purged).map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        quipu_failpoint::hit("consensus.vote.save.before");
        let _saving = self.pending.begin_vote();
        let started_at = Instant::now();
        let (done, flushed) = oneshot::channel();
        self.journal
            .save_vote(vote::encode(vote), self.track(move |result| drop(done.send(result))));
        let previous = self.vote.lock().replace(*vote);

        // That the candidate has won is no promise, so it may be lost in a crash. Waiting for the
        // flush would block the new leader's first heartbeats.
        let is_promise_durable =
            previous.is_some_and(|saved| !saved.committed && saved.leader_id == vote.leader_id);
        if is_promise_durable || quipu_failpoint::is_planted("plant.vote.before-flush") {
            return Ok(());
        }
        let saved = flushed.await.map_err(|_| io::Error::other("the journal is closed"))?;
        self.pending.end_vote(started_at.elapsed());
        quipu_failpoint::hit("consensus.vote.save.after");
        saved
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.journal.save_committed(vote::encode_committed(entry_id(&committed)));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let state = self.journal.state();
        let Some(encoded) = state.committed.as_ref() else { return Ok(None) };
        let saved = vote::decode_committed(encoded).map_err(io::Error::other)?;
        // Cap the committed mark at the journal's last entry, or openraft would try to read entries
        // that do not exist.
        let Some(last) = state.last else { return Ok(None) };
        let committed = if saved.index > last.index { last } else { saved };
        Ok(Some(log_id(committed)))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut hooks = Vec::new();
        let mut stored = Vec::new();
        for entry in entries {
            if let EntryPayload::Normal(command) = &entry.payload
                && let Some(hook) = command.take_hook()
            {
                hooks.push(hook);
            }
            stored.push(encode(&entry));
        }

        self.log_size.lock().append(&stored);
        self.journal.append(
            stored,
            self.track(move |result| {
                let is_flushed = result.is_ok();
                callback.io_completed(result);
                if is_flushed {
                    for hook in hooks {
                        hook();
                    }
                }
            }),
        );
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> Result<(), io::Error> {
        let last_kept = last_kept.map(|id| entry_id(&id).index);
        self.log_size.lock().truncate_after(last_kept);
        quipu_failpoint::hit("consensus.log.truncate.before");
        self.journal.truncate_after(last_kept);
        quipu_failpoint::hit("consensus.log.truncate.after");
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let upto = entry_id(&upto);
        self.log_size.lock().purge(upto.index);
        quipu_failpoint::hit("consensus.log.purge.before");
        self.journal.purge(upto);
        quipu_failpoint::hit("consensus.log.purge.after");
        Ok(())
    }
}

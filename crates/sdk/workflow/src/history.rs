//! Reads the stream of an instance.

use std::sync::Arc;

use quipu_client::stream::Page;
use quipu_client::{Error, ErrorCode, Record, Result, Retry, TimestampMs, TraceContext};
use tokio::time::Instant;

use crate::FlowState;
use crate::definition::Definition;
use crate::event::{FlowEvent, ID_HEADER, Stored, TENANT_HEADER, decode};
use crate::flow::Flow;
use crate::progress::Progress;

/// An instance, as it was read.
#[derive(Clone)]
pub(crate) struct History {
    pub(crate) key: String,
    pub(crate) tenant: Option<String>,
    /// The trace and the correlation id of its start.
    pub(crate) context: TraceContext,
    pub(crate) records: Vec<Record>,
    pub(crate) progress: Progress,
    /// The time of the read on the cluster's clock.
    pub(crate) read_time: TimestampMs,
    /// The time of the read on the local monotonic clock.
    pub(crate) read_instant: Instant,
}

/// What a load does if the definition of the instance was deleted, or an event is unreadable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingDefinition {
    /// Fail, unless the instance is terminated.
    Reject,
    /// Omit the steps or the event, which is enough to show the instance.
    Accept,
}

impl History {
    /// An estimate of the cluster's current time.
    pub(crate) fn now(&self) -> TimestampMs {
        let elapsed_ms = self.read_instant.elapsed().as_millis().try_into().unwrap_or(i64::MAX);
        TimestampMs::new(self.read_time.get().saturating_add(elapsed_ms))
    }

    pub(crate) fn get(&self, revision: u64) -> Option<&Record> {
        self.records.get(usize::try_from(revision.checked_sub(1)?).ok()?)
    }

    pub(crate) fn record(&self, revision: u64) -> &Record {
        self.get(revision).expect("the revision is in the history")
    }

    /// The revision of a record, unless it belongs to another instance that has had the same key.
    pub(crate) fn revision_of(&self, record: &Record) -> Option<u64> {
        let revision = record.revision()?;
        let own = self.get(revision)?;
        let is_same =
            own.offset == record.offset && own.header(ID_HEADER) == record.header(ID_HEADER);
        is_same.then_some(revision)
    }

    /// The event that answers the request with this revision.
    pub(crate) fn answer_to(&self, request: u64) -> Option<Stored> {
        let later = events(&self.records).filter(|it| it.revision() > Some(request));
        later.filter_map(|it| decode::<Stored>(it).ok()).find(|it| it.request == Some(request))
    }
}

/// The records that workers have written. The value of a request can imitate any of them.
fn events(records: &[Record]) -> impl DoubleEndedIterator<Item = &Record> {
    records.iter().filter(|it| it.request_subject().is_none())
}

/// Whether a load has failed for a reason that [`MissingDefinition::Accept`] ignores.
pub(crate) fn is_unreadable(error: &Error) -> bool {
    use ErrorCode::{HistoryTruncated, LevelUnsupported, UnknownFlow};
    matches!(error.code(), Some(HistoryTruncated | LevelUnsupported | UnknownFlow))
}

impl Flow {
    pub(crate) async fn load(&self, key: &str) -> Result<History> {
        self.load_with(key, MissingDefinition::Reject).await
    }

    pub(crate) async fn load_with(&self, key: &str, missing: MissingDefinition) -> Result<History> {
        let page = self.read_from(key, 1).await?;
        let read_instant = Instant::now();
        let records = page.events;
        let first = records.first().ok_or_else(|| self.unknown_instance(key))?;

        let last: Option<Stored> = events(&records).next_back().and_then(|it| decode(it).ok());
        let (state, version) = last.map_or((FlowState::Pending, 0), |it| (it.state, it.version));
        let is_lenient = missing == MissingDefinition::Accept || state == FlowState::Terminated;

        let mut progress = match Box::pin(self.initial_progress(key, &records)).await {
            Ok(progress) => progress,
            Err(error) if is_lenient && is_unreadable(&error) => {
                self.progress_without_steps(key, version)
            }
            Err(error) => return Err(self.explain_undefined(key, state, version, error)),
        };
        for record in &records {
            match progress.read(record) {
                Err(_) if is_lenient => progress.revision += 1,
                result => result?,
            }
        }

        let tenant = first.header_text(TENANT_HEADER).map(str::to_owned);
        let context = first.trace_context();
        let key = key.to_owned();
        Ok(History { key, tenant, context, records, progress, read_time: page.now, read_instant })
    }

    /// Like [`Self::load`], but of a long history it reads only what this handle has not seen.
    pub(crate) async fn load_cached(&self, key: &str) -> Result<History> {
        let cached = self.0.instances.get(key).map(Arc::unwrap_or_clone);
        let history = Box::pin(self.load_after(key, cached)).await?;
        self.0.instances.put(&history);
        Ok(history)
    }

    /// Like [`Self::load`], but continues an earlier read if that is still valid.
    pub(crate) async fn load_after(&self, key: &str, earlier: Option<History>) -> Result<History> {
        if let Some(mut history) = earlier {
            match self.catch_up(&mut history).await {
                Ok(()) => return Ok(history),
                Err(error) if error.retry() != Retry::Never => return Err(error),
                Err(_) => self.0.instances.remove(key),
            }
        }
        self.load(key).await
    }

    /// Adds the records that were appended since `history` was read.
    pub(crate) async fn catch_up(&self, history: &mut History) -> Result<()> {
        if history.progress.start_revision.is_none() {
            // Another worker may have started the instance with another version.
            *history = Box::pin(self.load(&history.key)).await?;
            return Ok(());
        }

        // Read the last known record again, to prove that this is still the same stream.
        let page = self.read_from(&history.key, history.progress.revision).await?;
        let mut records = page.events.into_iter();
        if records.next().and_then(|it| history.revision_of(&it)).is_none() {
            return Err(self.expired_instance(&history.key));
        }

        history.read_time = page.now;
        history.read_instant = Instant::now();
        for record in records {
            history.progress.read(&record)?;
            history.records.push(record);
        }
        Ok(())
    }

    async fn read_from(&self, key: &str, revision: u64) -> Result<Page> {
        match self.call(self.client().streams().read_all(self.store(), key, revision)).await {
            Err(error) if error.code() == Some(ErrorCode::HistoryTruncated) => {
                Err(self.expired_instance(key))
            }
            result => result,
        }
    }

    /// An instance of the latest version without any record, and the cluster's time.
    pub(crate) async fn unstarted(&self, key: &str) -> Result<(Progress, TimestampMs)> {
        let (record, now) = self.latest().await?;
        let version = record.revision().unwrap_or(0);
        let id = record.header_text(ID_HEADER).unwrap_or_default();
        Ok((Progress::new(key, version, id, self.parse_cached(&record)?), now))
    }

    /// The state before the first of `records`.
    async fn initial_progress(&self, key: &str, records: &[Record]) -> Result<Progress> {
        let first: Option<Stored> = events(records).next().map(decode).transpose()?;
        match first {
            None => Ok(self.unstarted(key).await?.0),
            Some(Stored {
                event: FlowEvent::FlowStarted { definition: id, .. }, version, ..
            }) => {
                let definition = self.version(version, &id).await?;
                Ok(Progress::new(key, version, &id, definition))
            }
            // The instance has ended before it started.
            Some(Stored { version, .. }) => Ok(self.progress_without_steps(key, version)),
        }
    }

    /// Adds advice to an error that says that the definition of an instance is deleted.
    fn explain_undefined(&self, key: &str, state: FlowState, version: u64, error: Error) -> Error {
        let Some(code @ (ErrorCode::HistoryTruncated | ErrorCode::UnknownFlow)) = error.code()
        else {
            return error;
        };
        let id = self.id(key);
        let store = self.store();
        let text = format!(
            "{id} is {state}, and version {version} of its definition was deleted: see its events \
             with `quipu stream read {store} KEY`; if it is unfinished, end it with \
             `quipu flow terminate`, and undo its steps by hand"
        );
        Error::local(code, text)
    }

    fn progress_without_steps(&self, key: &str, version: u64) -> Progress {
        Progress::new(key, version, "", Arc::new(Definition::without_steps(self.name())))
    }

    pub(crate) fn unknown_instance(&self, key: &str) -> Error {
        let text = format!("flow {} has no instance with the key {key:?}", self.name());
        Error::local(ErrorCode::UnknownInstance, text)
    }

    fn expired_instance(&self, key: &str) -> Error {
        let text = format!("{} has expired: its history was removed", self.id(key));
        Error::local(ErrorCode::UnknownInstance, text)
    }
}

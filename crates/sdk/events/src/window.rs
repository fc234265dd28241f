//! Aggregates the events of a stream over fixed periods of record time.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::ops::AddAssign;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use quipu_client::{Error, Record};
use tokio::time::{Interval, MissedTickBehavior};

use crate::error::{BusError, StreamError};
use crate::event::Event;
use crate::stream::EventStream;

mod open;

use open::OpenWindows;
pub use open::Window;

/// Default grace period. It covers the usual differences between the clocks and the delivery times
/// of producers.
const GRACE: Duration = Duration::from_secs(5);
/// Interval for checking whether all partitions have been read far enough to close a window.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Divides a stream into consecutive windows of equal length. Create one with
/// [`EventStream::tumbling`].
///
/// - An event belongs to the window that contains the timestamp of its record. Windows are aligned
///   to 1970-01-01 UTC and are returned in order. Periods without events have no window.
/// - A window closes after an event later than its end plus the grace period has been read, and all
///   partitions have been read up to their ends at that moment. A partition that is read slowly
///   therefore loses no events, and an idle partition blocks no window. The remaining windows close
///   when the stream reaches [its end](EventStream::until).
/// - An event is *late* if its window is closed, or if an earlier record of its partition is later
///   than the window's end plus the grace period. It is counted in [`Window::late`], and not
///   aggregated. The first late event after each window is logged.
/// - A topic accepts timestamps up to one hour in the future. One such event makes the following
///   events late until their time reaches it. If the producers' clocks are unreliable, use a topic
///   with `timestamp-type = log-append`.
/// - The client finds new partitions within 30 s by default. Their first events may be late.
/// - In a compacted topic, a partition whose last record was removed blocks all windows until it
///   gets a new record.
/// - A replay returns the same windows. The exception is an event that was late only compared with
///   other partitions, which the replay aggregates.
/// - At most 1,000,000 windows are open. Beyond that, the oldest closes early.
#[derive(Debug)]
#[must_use = "call sum(), count() or fold()"]
pub struct Tumbling<E> {
    events: EventStream<E>,
    length: Duration,
    grace: Duration,
}

/// A stream of closed windows.
///
/// It yields the errors of its [`EventStream`]. After an invalid event it continues. After a failure
/// to read the topic it ends without the open windows, because they are incomplete.
#[must_use = "a stream reads nothing until it is polled"]
pub struct Windows<T>(BoxStream<'static, Result<Window<T>, StreamError>>);

/// The state behind [`Windows`].
struct Aggregation<E, T, F> {
    events: EventStream<E>,
    windows: OpenWindows<T>,
    add: F,
    /// The timer for `CHECK_INTERVAL`. It is created at the first poll, because it needs a runtime.
    checks: Option<Interval>,
    target: Option<Target>,
    has_ended: bool,
    /// Whether a late event was logged since the last window closed.
    has_logged_late: bool,
}

/// What an [`Aggregation`] handles next.
enum Input<E> {
    Event(E, Record),
    End,
    CheckDue,
}

/// Windows may close up to `time_ms` once the stream has read up to `end_offsets`.
struct Target {
    /// The latest record time that had been read when the end offsets were requested.
    time_ms: i64,
    /// The end offset of each partition, by partition index.
    end_offsets: BTreeMap<u32, u64>,
}

impl<E: Event> EventStream<E> {
    /// Divides the stream into windows of `length`, in whole milliseconds. With less than 1 ms, the
    /// result yields only an error.
    pub fn tumbling(self, length: Duration) -> Tumbling<E> {
        Tumbling { events: self, length, grace: GRACE }
    }
}

impl<E: Event> Tumbling<E> {
    /// How long after its end, in record time, a window still accepts events. Default: 5 s.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Adds up a value of each event. An overflow behaves as `+=` does for `T`.
    pub fn sum<T>(self, mut value: impl FnMut(&E) -> T + Send + 'static) -> Windows<T>
    where
        T: AddAssign + Default + Send + 'static,
    {
        self.fold(move |sum: &mut T, event| *sum += value(&event))
    }

    /// Counts the events.
    pub fn count(self) -> Windows<u64> {
        self.sum(|_| 1)
    }

    /// Calls `add` for each event with the value of its window, which starts as `T::default()`. The
    /// order of events from different partitions is not defined.
    pub fn fold<T>(self, add: impl FnMut(&mut T, E) + Send + 'static) -> Windows<T>
    where
        T: Default + Send + 'static,
    {
        let Self { events, length, grace } = self;
        let Some(windows) = OpenWindows::new(length, grace) else {
            let why = format!("the length of a window is {length:?}; it must be at least 1 ms");
            let error = StreamError::Read(Error::invalid(why).into());
            return Windows(stream::iter([Err(error)]).boxed());
        };

        let state = Aggregation {
            events,
            windows,
            add,
            checks: None,
            target: None,
            has_ended: false,
            has_logged_late: false,
        };
        let windows =
            stream::unfold(state, |mut state| async move { Some((state.next().await?, state)) });
        Windows(windows.fuse().boxed())
    }
}

impl<E: Event, T: Default, F: FnMut(&mut T, E)> Aggregation<E, T, F> {
    async fn next(&mut self) -> Option<Result<Window<T>, StreamError>> {
        loop {
            if let Some(window) = self.windows.pop_closed() {
                self.has_logged_late = false;
                return Some(Ok(window));
            }
            if self.has_ended {
                return self.windows.pop_oldest().map(Ok);
            }

            if let Err(error) = self.step().await {
                if let StreamError::Read(cause) = &error
                    && !matches!(cause, BusError::Client(Error::Undecodable(_)))
                {
                    self.has_ended = true;
                    self.windows.clear();
                }
                return Some(Err(error));
            }
        }
    }

    /// Reads one event, or checks whether windows can close.
    async fn step(&mut self) -> Result<(), StreamError> {
        let checks = self.checks.get_or_insert_with(|| {
            let mut checks = tokio::time::interval(CHECK_INTERVAL);
            checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            checks
        });

        // Both arms are cancel-safe.
        let input = tokio::select! {
            biased;
            _ = checks.tick(), if self.windows.has_due() => Input::CheckDue,
            item = poll_fn(|context| self.events.poll_event(context)) => match item.transpose()? {
                Some((event, record)) => Input::Event(event, record),
                None => Input::End,
            },
        };

        match input {
            Input::Event(event, record) => self.aggregate(event, &record),
            Input::End => self.has_ended = true,
            Input::CheckDue => {
                self.close_due_windows().await?;
                // A check that times out would otherwise be followed immediately by the next, and
                // the reader would not be polled during an outage.
                if let Some(checks) = &mut self.checks {
                    checks.reset();
                }
            }
        }
        Ok(())
    }

    /// Adds an event to its window, unless the event is late.
    fn aggregate(&mut self, event: E, record: &Record) {
        let Record { topic, partition, offset, timestamp, .. } = record;
        let timestamp_ms = timestamp.get();
        if let Some(value) = self.windows.admit(*partition, timestamp_ms) {
            (self.add)(value, event);
        } else if !self.has_logged_late {
            self.has_logged_late = true;
            let latest_ms = self.windows.latest_ms();
            tracing::warn!(%topic, partition, offset, timestamp_ms, latest_ms, "an event is too late for its window: check the clocks of the producers, or increase the grace period");
        }
    }

    /// Closes the windows that are due, if all partitions have been read far enough.
    async fn close_due_windows(&mut self) -> Result<(), BusError> {
        let target = match self.target.take() {
            Some(target) => target,
            None => match self.events.topic_ends().await {
                Ok(end_offsets) => Target { time_ms: self.windows.latest_ms(), end_offsets },
                // Retry at the next check. If the outage lasts too long, the reader fails.
                Err(error) if error.is_unavailable() => return Ok(()),
                Err(error) => return Err(error.into()),
            },
        };

        if self.events.has_read(&target.end_offsets) {
            self.windows.advance(target.time_ms);
        } else {
            self.target = Some(target);
        }
        Ok(())
    }
}

impl<T> Windows<T> {
    /// Returns the next window, or `None` at the end. Cancel-safe: dropping the future loses no
    /// event and no window.
    pub async fn next(&mut self) -> Option<Result<Window<T>, StreamError>> {
        self.0.next().await
    }
}

impl<T> Stream for Windows<T> {
    type Item = Result<Window<T>, StreamError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl<T> fmt::Debug for Windows<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Windows").finish_non_exhaustive()
    }
}

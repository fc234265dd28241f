//! A labelled stream is held while it is open, and for a time after it closes. No trim passes the
//! first event of a held stream.

use super::labelled::Labelled;
use super::{Phase, StreamError, Write};
use crate::TimestampMs;

/// How long a closed stream is held in a store without a retention time.
const UNLIMITED_HOLD_MS: u64 = 86_400_000;

/// Decides which streams of a store are held at one time.
#[derive(Clone, Copy, Debug)]
pub struct Hold {
    after_closing_ms: u64,
    now: TimestampMs,
}

impl Hold {
    #[must_use]
    pub fn new(retention_ms: Option<u64>, now: TimestampMs) -> Self {
        Self { after_closing_ms: retention_ms.unwrap_or(UNLIMITED_HOLD_MS), now }
    }

    /// Whether the stream is held.
    #[must_use]
    pub fn covers(self, stream: &Labelled) -> bool {
        self.was_open_within(stream, self.after_closing_ms)
    }

    fn was_open_within(self, stream: &Labelled, ms: u64) -> bool {
        stream.label.phase.is_open()
            || self.now.get() < stream.open_until.get().saturating_add_unsigned(ms)
    }

    /// Checks that a write neither ends an open stream, nor revives one that a trim may take.
    /// `is_truncated` means that the stream has events, but not its first.
    ///
    /// # Errors
    /// [`StreamError::Open`], [`StreamError::Expired`].
    pub fn check(
        self,
        write: &Write,
        current: Option<&Labelled>,
        is_truncated: bool,
    ) -> Result<(), StreamError> {
        if write.is_deletion() && current.is_some_and(|it| it.label.phase.is_open()) {
            return Err(StreamError::Open { stream: write.stream().to_owned() });
        }

        // The second half of the hold separates the last reopening from the first trim.
        let is_late =
            current.is_some_and(|it| !self.was_open_within(it, self.after_closing_ms / 2));
        let reopens_late = is_late && write.phase.is_some_and(Phase::is_open);
        if reopens_late || (is_truncated && write.phase.is_some()) {
            return Err(StreamError::Expired { stream: write.stream().to_owned() });
        }
        Ok(())
    }
}

impl Write {
    /// Whether [`Hold::check`] can reject it.
    #[must_use]
    pub fn affects_hold(&self) -> bool {
        self.is_deletion() || self.phase.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Offset;
    use crate::record::{Record, RecordHeader};
    use crate::stream::{Expected, ID_HEADER, Label};

    fn append(phase: Phase) -> Write {
        let label = Label { phase, due: None, text: String::new() };
        let headers = vec![RecordHeader::new(ID_HEADER, Some("1".into())), label.header()];
        Write::append("s".into(), Expected::Any, vec![Record { headers, ..Record::default() }])
            .unwrap()
    }

    #[test]
    fn a_stream_reopens_only_in_the_first_half_of_a_hold_that_later_events_do_not_extend() {
        let mut events = Vec::new();
        for (head, phase, at) in
            [(0, Phase::Open, 0), (1, Phase::Closed, 100), (2, Phase::Closed, 120)]
        {
            let batch = append(phase).batch(head, TimestampMs::new(at)).unwrap();
            let (_, event) = batch.records_of(batch.section()).next().unwrap().unwrap();
            events.push((Offset::new(head), event));
        }
        let stream = Labelled::fold(&events).unwrap();

        for (retention_ms, now, may_reopen, is_held) in [
            (Some(60), 129, true, true),
            (Some(60), 130, false, true),
            (Some(60), 159, false, true),
            (Some(60), 160, false, false),
            (None, 86_400_099, false, true),
            (None, 86_400_100, false, false),
        ] {
            let hold = Hold::new(retention_ms, TimestampMs::new(now));
            let allowed =
                Phase::ALL.map(|phase| hold.check(&append(phase), Some(&stream), false).is_ok());
            assert_eq!(allowed, [may_reopen, may_reopen, true], "{now}");
            assert_eq!(hold.covers(&stream), is_held, "{now}");
        }
    }
}

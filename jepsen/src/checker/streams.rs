//! Compares what the writers of each stream saw with the final log. As for queues, the order of calls
//! follows from the times in the notes.

use std::collections::{BTreeMap, HashMap};

use super::Anomaly;
use super::family::{Family, Seen};
use super::finding::Findings;
use super::run::Run;
use crate::history::{Event, Note, Phase, ServiceSeen, StreamStep};

/// The steps of each stream, with their lines.
#[derive(Debug, Default)]
pub(crate) struct Streams(BTreeMap<u64, Vec<(u64, StreamStep)>>);

impl Family for Streams {
    fn observed(&mut self, seen: &Seen<'_>, _run: &mut Run, out: &mut Findings) {
        if let Event::Service(ServiceSeen { note: Note::Stream { stream, step }, .. }) = seen.event
        {
            out.note("stream_appends", matches!(step, StreamStep::Appended { .. }).into());
            out.note("stream_conflicts", matches!(step, StreamStep::Conflict { .. }).into());
            self.0.entry(*stream).or_default().push((seen.now.line, step.clone()));
        }
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        if run.course.began(Phase::FinalReads).is_none() {
            return;
        }
        for (name, steps) in &self.0 {
            let mut stream = Stream::default();
            let mut report = |line: u64, found: Found| {
                if let Some((anomaly, why)) = found {
                    out.report(anomaly, &format!("stream {name}"), &[], &[line], || why);
                }
            };
            steps.iter().for_each(|(line, step)| report(*line, stream.learn(step)));
            stream.heads.sort_unstable();
            stream.heads.dedup_by(|later, earlier| later.1 <= earlier.1);
            steps.iter().for_each(|(line, step)| report(*line, stream.judge(step)));
        }
    }
}

type Found = Option<(Anomaly, String)>;

#[derive(Default)]
struct Stream {
    /// The revision of each event in the final log, and the last revision there.
    revisions: HashMap<u64, u64>,
    head: u64,
    /// The times at which writers learned of a head. Both ascend when calls are judged.
    heads: Vec<(i64, u64)>,
}

impl Stream {
    fn learn(&mut self, step: &StreamStep) -> Found {
        match *step {
            StreamStep::Stored { revision, event } => {
                let before = std::mem::replace(&mut self.head, revision);
                if let Some(other) = self.revisions.insert(event, revision) {
                    let why = format!("event {event} has the revisions {other} and {revision}");
                    return Some((Anomaly::RevisionTwice, why));
                }
                if revision.checked_sub(1) != Some(before) {
                    let anomaly = if revision > before {
                        Anomaly::RevisionHole
                    } else {
                        Anomaly::RevisionTwice
                    };
                    return Some((anomaly, format!("revision {revision} follows {before}")));
                }
            }
            StreamStep::Appended { ref events, first, at_ms, .. } => {
                self.heads.extend((first..=u64::MAX).take(events.len()).map(|it| (at_ms, it)));
            }
            StreamStep::Read { head, at_ms, .. } => self.heads.push((at_ms, head)),
            StreamStep::Conflict { .. } => {}
        }
        None
    }

    fn judge(&self, step: &StreamStep) -> Found {
        match *step {
            StreamStep::Appended { expected: Some(expected), first, .. }
                if first.checked_sub(1) != Some(expected) =>
            {
                Some((
                    Anomaly::ConflictMissed,
                    format!("an append expected {expected} and got revision {first}"),
                ))
            }
            StreamStep::Appended { ref events, first, .. } => self.lost(events, first),
            // A writer expects only a revision that it has read, so a true conflict has a higher one.
            StreamStep::Conflict { ref events, expected, actual } => {
                let why = if events.iter().any(|event| self.revisions.contains_key(event)) {
                    "was stored"
                } else if expected.is_none_or(|expected| actual <= expected) || actual > self.head {
                    "cannot have met that head"
                } else {
                    return None;
                };
                Some((
                    Anomaly::FalseConflict,
                    format!("an append with a conflict at {actual} {why}"),
                ))
            }
            StreamStep::Read { head, event, requested_ms, .. } => {
                let earlier = &self.heads[..self.heads.partition_point(|it| it.0 < requested_ms)];
                let known = earlier.last().map_or(0, |it| it.1).max(head);
                if head < known || event.is_none() && head > 0 {
                    return Some((Anomaly::StaleRead, format!("a read lacks revision {known}")));
                }
                self.lost(event.as_slice(), head)
            }
            StreamStep::Stored { .. } => None,
        }
    }

    fn lost(&self, events: &[u64], first: u64) -> Found {
        let mut places = events.iter().zip(first..=u64::MAX);
        let (event, at) = places.find(|(event, at)| self.revisions.get(event) != Some(at))?;
        Some((Anomaly::AppendLost, format!("event {event} is no longer at revision {at}")))
    }
}

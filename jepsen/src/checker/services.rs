//! Checks the services that run alongside the load. Each event must either be processed or become
//! an open dead letter. This must happen in time and within the allowed number of attempts.
//! Committed offsets must not regress, and a service must not stall without logging why.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::Anomaly;
use super::family::{Family, Moment, Seen};
use super::finding::Findings;
use super::run::{Run, RunTimeline};
use crate::history::{Event, Fault, Note, Partition, Phase, ServiceSeen};

/// How long a client may take after a pause to learn what happened during the pause, in
/// nanoseconds.
const RESUME_GRACE: u64 = 5_000_000_000;

/// Identifies an event by partition and offset.
type Place = (Partition, u64);

/// Checks all services.
#[derive(Debug, Default)]
pub(crate) struct Services {
    /// The time at which each event was acknowledged, by event number.
    stored: BTreeMap<u64, Moment>,
    services: BTreeMap<String, Service>,
}

/// One service; times are in nanoseconds.
#[derive(Debug, Default)]
struct Service {
    attempts: u64,
    wait_max: u64,
    silence: u64,
    /// The times at which the service published events.
    published: Vec<Moment>,
    places: HashMap<Place, u64>,
    /// For each process and event, the number of attempts and the time of the first attempt.
    tries: HashMap<(u64, Place), (u64, Moment)>,
    handled: HashMap<u64, Moment>,
    given_up: HashSet<u64>,
    positions: HashMap<Partition, (u64, Moment)>,
    /// For each process that has made no progress since its last warning, the time of the warning.
    warnings: HashMap<u64, u64>,
    /// The times at which the service made progress or logged a warning. The flag is true if a
    /// warning explains a stall that begins then.
    activity: Vec<(Moment, bool)>,
}

impl Family for Services {
    fn observed(&mut self, seen: &Seen<'_>, run: &mut Run, out: &mut Findings) {
        let Event::Service(ServiceSeen { name, note }) = seen.event else { return };
        let service = self.services.entry(name.clone()).or_default();
        let now = seen.now;
        match note {
            Note::Started { attempts, wait_max_ms, silence_ms } => {
                service.attempts = *attempts;
                service.wait_max = wait_max_ms.saturating_mul(1_000_000);
                service.silence = silence_ms.saturating_mul(1_000_000);
                return;
            }
            Note::Stored { event } => {
                self.stored.entry(*event).or_insert(now);
                service.published.push(now);
            }
            Note::Called { event, partition, offset } => {
                let place = (partition.clone(), *offset);
                service.places.insert(place.clone(), *event);
                service.called(name, seen, place, &run.course, out);
            }
            Note::Handled { event } => {
                service.handled.entry(*event).or_insert(now);
            }
            Note::GivenUp { partition, offset } => {
                let event = service.places.get(&(partition.clone(), *offset));
                service.given_up.extend(event);
                return;
            }
            Note::Position { partition, offset } => {
                service.moved(name, partition, *offset, now, out);
                return;
            }
            Note::Queue { .. } | Note::Stream { .. } | Note::Saga { .. } => return,
            Note::Transaction { .. } | Note::Read { .. } | Note::FinalLog { .. } => return,
            Note::Said { .. } => {}
        }
        service.acted(seen.process, now, matches!(note, Note::Said { .. }));
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        if run.course.began(Phase::FinalReads).is_none() {
            return;
        }
        for (name, service) in &self.services {
            let waits = service.waits(name, &self.stored, out);
            for (from, to) in &waits {
                service.judge(name, *from, *to, &run.course, out);
            }
            service.listen(name, &waits, out);
        }
    }
}

impl Service {
    /// Records progress or a warning. A recent warning remains valid until the same process makes
    /// progress. For example, a process that cannot leave its group warns that the others must wait
    /// for its session to expire, and the others may handle some more events before they do.
    fn acted(&mut self, process: u64, now: Moment, is_warning: bool) {
        self.warnings.retain(|of, at| *of != process && now.at.saturating_sub(*at) <= self.silence);
        if is_warning {
            self.warnings.insert(process, now.at);
        }
        self.activity.push((now, !self.warnings.is_empty()));
    }

    /// Checks a handler invocation for an event.
    fn called(
        &mut self,
        name: &str,
        seen: &Seen<'_>,
        place: Place,
        course: &RunTimeline,
        out: &mut Findings,
    ) {
        let now = seen.now;
        let (partition, offset) = &place;
        let position = self.positions.get(partition).filter(|(position, _)| offset < position);
        // A client that resumes after a pause processes its buffered events until it learns that
        // other members have processed them.
        let is_of_clients = |fault: &Fault| fault.nodes.is_empty() && !fault.is_of_bucket();
        let is_waking = || course.is_hit((now.at, now.at), RESUME_GRACE, is_of_clients);
        if let Some((position, since)) = position
            && !is_waking()
        {
            let (offsets, lines) = ([*offset, *position], [since.line, now.line]);
            out.report(Anomaly::RedeliveryOutside, &name, &offsets, &lines, || {
                format!(
                    "{partition}: offset {offset} was redelivered although position {position} \
                     was committed"
                )
            });
        }
        let known = self.tries.entry((seen.process, place.clone())).or_insert((0, now));
        let (tries, first) = known;
        *tries += 1;
        if *tries > self.attempts && !course.is_hit((first.at, now.at), RESUME_GRACE, |_| true) {
            let lines = [first.line, now.line];
            out.report(Anomaly::TooManyAttempts, &name, &[*offset], &lines, || {
                format!("{partition}: one process made {tries} attempts for offset {offset}")
            });
        }
    }

    fn moved(
        &mut self,
        name: &str,
        partition: &Partition,
        position: u64,
        now: Moment,
        out: &mut Findings,
    ) {
        let before = self.positions.insert(partition.clone(), (position, now));
        if let Some((before, since)) = before.filter(|(before, _)| position < *before) {
            let (offsets, lines) = ([before, position], [since.line, now.line]);
            out.report(Anomaly::CommitRegister, &name, &offsets, &lines, || {
                format!("{partition}: the position decreased from {before} to {position}")
            });
        }
    }

    /// Returns the start and end of each wait for pending work: for an event to be processed, or
    /// for the next event to be published.
    fn waits(
        &self,
        name: &str,
        stored: &BTreeMap<u64, Moment>,
        out: &mut Findings,
    ) -> Vec<(Moment, Moment)> {
        if self.attempts == 0 {
            return self.published.windows(2).map(|pair| (pair[0], pair[1])).collect();
        }
        let mut waits = Vec::new();
        for (event, since) in stored.iter().filter(|(event, _)| !self.given_up.contains(*event)) {
            match self.handled.get(event) {
                Some(handled) => waits.push((*since, *handled)),
                None => out.report(Anomaly::Unhandled, &name, &[], &[since.line], || {
                    format!(
                        "event {event} was acknowledged but was neither processed nor \
                         dead-lettered"
                    )
                }),
            }
        }
        waits
    }

    /// Checks one wait. Without node faults, work must continue promptly. If other members of the
    /// group are paused, it must continue once their sessions expire.
    fn judge(
        &self,
        name: &str,
        from: Moment,
        to: Moment,
        course: &RunTimeline,
        out: &mut Findings,
    ) {
        let (waited, span) = (to.at.saturating_sub(from.at), (from.at, to.at));
        if waited <= self.wait_max || !course.is_calm(span) {
            return;
        }
        // The next event of the service may be in the archive.
        if course.is_hit(span, 0, Fault::is_of_bucket) {
            return;
        }
        let stands_still = course.is_hit(span, 0, |fault| fault.nodes.is_empty());
        if waited > self.wait_max + if stands_still { self.silence } else { 0 } {
            out.report(Anomaly::LateWork, &name, &[], &[from.line, to.line], || {
                format!("the service continued only after {} ms", waited / 1_000_000)
            });
        }
    }

    /// Checks that a service never stalls silently, whatever the fault. While work is pending, the
    /// service must make progress, unless one of its processes has logged a warning.
    fn listen(&self, name: &str, waits: &[(Moment, Moment)], out: &mut Findings) {
        for pair in self.activity.windows(2) {
            let ((last, is_warned), (next, _)) = (pair[0], pair[1]);
            let waited = |(from, to): &(Moment, Moment)| {
                to.at.min(next.at).saturating_sub(from.at.max(last.at)) > self.silence
            };
            if !is_warned && next.at - last.at > self.silence && waits.iter().any(waited) {
                out.report(Anomaly::SilentWait, &name, &[], &[last.line, next.line], || {
                    format!(
                        "the service made no progress and logged no warning for {} ms",
                        (next.at - last.at) / 1_000_000
                    )
                });
            }
        }
    }
}

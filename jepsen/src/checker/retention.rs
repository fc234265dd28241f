//! Checks that the log start never decreases, that it advances only as the retention rules allow,
//! and that records below it stay deleted.

use std::collections::{BTreeSet, HashMap};

use super::Anomaly;
use super::family::{Completed, Completion, Family, Moment, Seen};
use super::finding::Findings;
use super::run::Run;
use super::timeline::Rising;
use crate::history::{
    Call, Event, Failure, Outcome, Partition, Polled, SizeSeen, TopicSettings, TrimCause, Trimmed,
};

/// The error code for a read outside the log.
const OUT_OF_RANGE: &str = "OFFSET_OUT_OF_RANGE";

/// How long records may outlive their age limit while nodes fail, in milliseconds. This allows time
/// for sealing segments and comparing clocks.
const LATE_MS: u64 = 180_000;

/// Checks log starts and deletions.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    settings: HashMap<String, TopicSettings>,
    // Log starts from linearizable responses.
    starts: HashMap<Partition, Rising>,
    // Log starts that each node has reported.
    shown: HashMap<(Partition, Option<u64>), Rising>,
    // The time since which a log has exceeded its size limit.
    above: HashMap<(Partition, Option<u64>), Moment>,
    // The highest log start requested by a delete-records call.
    requested: HashMap<Partition, u64>,
    archived: BTreeSet<Partition>,
}

impl Family for Retention {
    fn invoked(&mut self, open: &super::family::Open, _run: &mut Run, _out: &mut Findings) {
        if let Call::DeleteRecords { partition, before } = &open.call {
            let asked = self.requested.entry(partition.clone()).or_default();
            *asked = (*asked).max(*before);
        }
    }

    fn completed(&mut self, op: &Completed<'_>, run: &mut Run, out: &mut Findings) {
        match (&op.open.call, op.answer) {
            (
                Call::ListOffsets { partition } | Call::DeleteRecords { partition, .. },
                Completion::Ok(Outcome::Offsets { log_start, .. } | Outcome::Deleted { log_start }),
            ) => {
                self.start(partition, *log_start, op, out);
                self.stays(partition, *log_start, op, run, out);
                run.logs.get_mut(partition).raise_log_start(*log_start);
            }
            (Call::Poll { reads, .. }, Completion::Ok(Outcome::Polled { partitions })) => {
                for polled in partitions {
                    let asked = reads.iter().find(|(name, _)| *name == polled.partition);
                    self.read(polled, asked.map(|(_, from)| *from), op, run, out);
                }
            }
            (Call::Poll { reads, .. }, Completion::Fail(error)) if error.code == OUT_OF_RANGE => {
                if let [(partition, from)] = reads.as_slice() {
                    out_of_range(partition, *from, error, op, out);
                }
            }
            _ => {}
        }
    }

    fn observed(&mut self, seen: &Seen<'_>, run: &mut Run, out: &mut Findings) {
        match seen.event {
            Event::Topic(settings) => {
                self.settings.insert(settings.topic.clone(), settings.clone());
            }
            Event::Trimmed(trimmed) => {
                self.judge(trimmed, seen, run, out);
                self.show(&trimmed.partition, seen.node, seen.now, trimmed.log_start);
                run.logs.get_mut(&trimmed.partition).raise_log_start(trimmed.log_start);
            }
            Event::Size(size) => self.measure(size, seen, out),
            Event::Archive(state) => {
                self.archived.insert(state.partition.clone());
            }
            Event::Replica(state) => {
                self.show(&state.partition, seen.node, seen.now, state.log_start);
            }
            _ => {}
        }
    }

    /// Checks that releases have not moved a log start, which would excuse readers that skip.
    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        // With a wrong clock, the default retention time may have passed.
        if run.course.faults.iter().any(|(_, fault)| fault.name.contains("clock")) {
            return;
        }

        for partition in &self.archived {
            let log_start = run.logs.get(partition).map_or(0, |log| log.log_start);
            let requested = self.requested.get(partition).copied().unwrap_or_default();
            let has_retention = self.settings.contains_key(partition.topic());
            if log_start > requested && !has_retention {
                out.report(Anomaly::DeletedTooEarly, partition, &[log_start], &[], || {
                    format!("the log start rose to {log_start} without retention or a request")
                });
            }
        }
    }
}

impl Retention {
    fn show(&mut self, partition: &Partition, node: Option<u64>, now: Moment, log_start: u64) {
        if log_start > 0 {
            self.shown.entry((partition.clone(), node)).or_default().learn(now, log_start);
        }
    }

    fn start(
        &mut self,
        partition: &Partition,
        log_start: u64,
        op: &Completed<'_>,
        out: &mut Findings,
    ) {
        let known = self.starts.entry(partition.clone()).or_default();
        if let Some((since, before)) = known.before(op.open.invoked)
            && log_start < before
        {
            let lines = [since.line, op.done.line];
            out.report(Anomaly::LogStartWentBack, partition, &[before, log_start], &lines, || {
                format!("the log start decreased from {before} to {log_start}")
            });
        }
        known.learn(op.done, log_start);
        self.show(partition, op.open.node, op.done, log_start);
    }

    fn read(
        &mut self,
        polled: &Polled,
        asked: Option<u64>,
        op: &Completed<'_>,
        run: &Run,
        out: &mut Findings,
    ) {
        let name = &polled.partition;
        let by_node = self.shown.get(&(name.clone(), op.open.node));
        let mut known = by_node.and_then(|shown| shown.before(op.open.invoked));
        if run.course.in_final_reads() {
            let agreed = self.starts.get(name).and_then(|all| all.before(op.open.invoked));
            known = known.into_iter().chain(agreed).max_by_key(|(_, start)| *start);
        }
        if let Some((since, start)) = known {
            let lines = [since.line, op.open.invoked.line, op.done.line];
            let lowest = polled.batches.iter().map(|batch| batch.offset).min();
            if let Some(offset) = lowest.filter(|offset| *offset < start) {
                out.report(Anomaly::Resurrection, name, &[start, offset], &lines, || {
                    format!("offset {offset} was read although the log start was {start}")
                });
            } else if let Some(from) = asked.filter(|from| *from < start) {
                out.report(Anomaly::BelowStart, name, &[start, from], &lines, || {
                    format!(
                        "a fetch from offset {from} succeeded although the log start was {start}"
                    )
                });
            }
        }
        self.show(name, op.open.node, op.done, polled.log_start.unwrap_or_default());
    }

    /// Checks that the first retained record is not far past its age limit. If a clock fault
    /// occurred after the record was sent, the age is counted from the last such fault.
    fn stays(
        &self,
        partition: &Partition,
        log_start: u64,
        op: &Completed<'_>,
        run: &Run,
        out: &mut Findings,
    ) {
        let settings = self.settings.get(partition.topic());
        let Some(limit_ms) = settings.and_then(|settings| settings.retention_ms) else { return };
        let Some(log) = run.logs.get(partition) else { return };
        let first = log.slots.get(&log_start).and_then(|slot| log.append_at(slot));
        let Some(sent) = first.map(|append| append.invoked) else { return };
        let clocks = run.course.faults.iter().rev().find(|(_, it)| it.name.contains("clock"));
        let since = clocks.map_or(sent.at, |(at, _)| at.at.max(sent.at));
        if op.open.invoked.at.saturating_sub(since) / 1_000_000 > limit_ms + LATE_MS {
            let lines = [sent.line, op.open.invoked.line, op.done.line];
            out.report(Anomaly::KeptTooLong, partition, &[log_start], &lines, || {
                format!("the first record was kept long past the age limit of {limit_ms} ms")
            });
        }
    }

    fn judge(&self, trimmed: &Trimmed, seen: &Seen<'_>, run: &Run, out: &mut Findings) {
        let (partition, to) = (&trimmed.partition, trimmed.log_start);
        let line = seen.now.line;
        let mut breach = |anomaly, lines: &[u64], why: String| {
            out.report(anomaly, partition, &[to], lines, || why);
        };
        if trimmed.active_segment.is_some_and(|active| to > active) {
            breach(Anomaly::DeletedTooEarly, &[line], "the active segment was deleted".to_owned());
        }
        let settings = self.settings.get(partition.topic());
        match trimmed.cause {
            TrimCause::Request => {
                if self.requested.get(partition).is_none_or(|asked| *asked < to) {
                    breach(
                        Anomaly::DeletedTooEarly,
                        &[line],
                        format!("no client requested deletion up to offset {to}"),
                    );
                }
            }
            TrimCause::Size => {
                let limit = settings.and_then(|settings| settings.retention_bytes);
                let left = trimmed.bytes_left;
                if limit.is_none_or(|limit| left.is_some_and(|left| left < limit)) {
                    let why = format!("{left:?} bytes were left, the limit is {limit:?}");
                    breach(Anomaly::DeletedTooEarly, &[line], why);
                }
            }
            TrimCause::Time => {
                let limit = settings.and_then(|settings| settings.retention_ms);
                if let Some((anomaly, lines, why)) = too_young(trimmed, limit, seen.now, run) {
                    breach(anomaly, &lines, why);
                }
            }
        }
    }

    fn measure(&mut self, size: &SizeSeen, seen: &Seen<'_>, out: &mut Findings) {
        let Some(settings) = self.settings.get(size.partition.topic()) else { return };
        let Some(limit) = settings.retention_bytes else { return };
        let key = (size.partition.clone(), seen.node);
        if size.bytes <= limit.saturating_add(settings.segment_bytes) {
            self.above.remove(&key);
            return;
        }
        let since = *self.above.entry(key).or_insert(seen.now);
        let lasted_ms = (seen.now.at - since.at) / 1_000_000;
        if lasted_ms > settings.check_interval_ms {
            let lines = [since.line, seen.now.line];
            out.report(Anomaly::SizeBound, &size.partition, &[], &lines, || {
                format!(
                    "the log holds {} bytes and has exceeded its limit of {limit} for {lasted_ms} \
                     ms",
                    size.bytes
                )
            });
        }
    }
}

/// Checks that the newest deleted record had reached the age limit, measured by the monotonic
/// clock.
fn too_young(
    trimmed: &Trimmed,
    limit: Option<u64>,
    now: Moment,
    run: &Run,
) -> Option<(Anomaly, Vec<u64>, String)> {
    let Some(limit) = limit else {
        let why = "the topic has no age limit".to_owned();
        return Some((Anomaly::DeletedTooEarly, vec![now.line], why));
    };
    let log = run.logs.get(&trimmed.partition)?;
    let (_, youngest) = log.slots.range(..trimmed.log_start).next_back()?;
    let sent = log.append_at(youngest)?.invoked;
    let age_ms = (now.at - sent.at) / 1_000_000;
    if age_ms >= limit {
        return None;
    }
    let recovery = run.limits.heal_ms.saturating_mul(1_000_000);
    let is_misled = run.course.is_hit((sent.at, now.at), recovery, |fault| {
        fault.name.contains("clock") && fault.no_majority
    });
    if is_misled {
        // The record is old according to the majority of clocks.
        return None;
    }
    let jumped = run.course.fault_between(sent, now, |fault| fault.name.contains("clock"));
    let anomaly =
        if jumped.is_some() { Anomaly::ClockJumpDeletes } else { Anomaly::DeletedTooEarly };
    let jumped = jumped.map_or(0, |at| at.line);
    let why = format!("a record was deleted at an age of {age_ms} ms, but the limit is {limit} ms");
    Some((anomaly, vec![sent.line, jumped, now.line], why))
}

/// Checks that an out-of-range error states the bounds and that the offset is outside them.
fn out_of_range(
    partition: &Partition,
    from: u64,
    error: &Failure,
    op: &Completed<'_>,
    out: &mut Findings,
) {
    let why = match (error.log_start, error.high_watermark) {
        (Some(start), Some(end)) if (start..=end).contains(&from) => {
            format!("offset {from} was reported as out of range, but the range is {start}..={end}")
        }
        (Some(_), Some(_)) => return,
        _ => "the error does not state the bounds of the log".to_owned(),
    };
    out.report(Anomaly::BelowStart, partition, &[from], &op.lines(), || why);
}

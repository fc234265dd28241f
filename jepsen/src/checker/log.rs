//! The history's information about one partition: which values were sent, and which value is at
//! each offset.

use std::collections::{BTreeMap, HashMap};

use super::Anomaly;
use super::family::{Completed, Moment, Open};
use super::finding::Findings;
use super::interval::Offsets;
use crate::history::{Acks, Call, Outcome, Partition, Stamp, Value};

/// How an append ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// The append may have taken effect, or may still do so.
    Unclear,
    /// The append was acknowledged.
    Ok,
    /// The append did not take effect.
    Fail,
}

/// One append. A retry is a separate append that refers to the original.
#[derive(Debug)]
pub(crate) struct Append {
    pub process: u64,
    pub invoked: Moment,
    pub done: Moment,
    pub status: Status,
    pub offset: Option<u64>,
    pub code: Option<String>,
    pub acks: Acks,
    pub producer: Option<Stamp>,
    pub resends: bool,
    pub retry_of: Option<usize>,
    /// The index of its first value in [`Log::sent`].
    pub first: usize,
    pub count: usize,
}

impl Append {
    /// Acknowledged by a quorum: the offset is final.
    pub(crate) fn is_final(&self) -> bool {
        self.status == Status::Ok && self.acks == Acks::Quorum
    }
}

/// One value that was sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    pub id: u64,
    pub sum: u32,
    pub append: usize,
    /// The first offset at which the value was seen.
    pub seen_at: Option<u64>,
    /// Whether a read returned the value.
    pub read: bool,
}

/// The content of one offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slot {
    pub value: Value,
    /// The value's index in [`Log::sent`], if it was sent to this partition.
    pub sent: Option<usize>,
    pub stamp: Option<Stamp>,
    /// The first line that shows the value at this offset.
    pub line: u64,
    /// The time of the first read that returned the value.
    pub first_read: Option<Moment>,
}

/// A record as observed in an acknowledgement or a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub value: Value,
    pub stamp: Option<Stamp>,
    pub line: u64,
    /// The time of the read, if the record was observed in one.
    pub read: Option<Moment>,
}

/// A response that reports the end of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    /// The start time of the call. It is set only if the response is linearizable, in which case
    /// the log end was at most `end` at that time.
    pub invoked: Option<Moment>,
    pub done: Moment,
    pub end: u64,
}

/// The history's information about one partition.
#[derive(Debug)]
pub(crate) struct Log {
    pub name: Partition,
    pub appends: Vec<Append>,
    pub sent: Vec<Sent>,
    pub by_value: HashMap<u64, usize>,
    pub slots: BTreeMap<u64, Slot>,
    pub ends: Vec<End>,
    /// Values read from this partition that were never sent to it, as (offset, value, line).
    pub foreign_values: Vec<(u64, Value, u64)>,
    /// Offsets that a read returned or skipped over.
    pub covered: Offsets,
    /// Like `covered`, but for the final reads only.
    pub final_covered: Offsets,
    /// The highest high watermark returned to the final reads.
    pub final_end: Option<u64>,
    /// The highest log start observed.
    pub log_start: u64,
    /// The highest log end that a read has confirmed.
    pub high_watermark: u64,
}

impl Log {
    fn new(name: Partition) -> Self {
        Self {
            name,
            appends: Vec::new(),
            sent: Vec::new(),
            by_value: HashMap::new(),
            slots: BTreeMap::new(),
            ends: Vec::new(),
            foreign_values: Vec::new(),
            covered: Offsets::default(),
            final_covered: Offsets::default(),
            final_end: None,
            log_start: 0,
            high_watermark: 0,
        }
    }

    /// Whether the final reads covered the log from its start to its end.
    pub(crate) fn is_read_to_the_end(&self) -> bool {
        self.final_end
            .is_some_and(|end| self.final_covered.first_missing(self.log_start, end).is_none())
    }

    /// The offset after the last known record.
    pub(crate) fn end(&self) -> u64 {
        self.slots.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// The append that wrote a slot's value.
    pub(crate) fn append_at(&self, slot: &Slot) -> Option<&Append> {
        slot.sent.map(|sent| &self.appends[self.sent[sent].append])
    }

    /// The offset of an append's first record, according to its acknowledgement or to a read.
    pub(crate) fn base_of(&self, append: &Append) -> Option<u64> {
        let acked = append.offset.filter(|_| append.is_final());
        acked.or_else(|| {
            let values = self.sent[append.first..append.first + append.count].iter();
            values
                .enumerate()
                .filter(|(_, sent)| sent.read)
                .find_map(|(place, sent)| sent.seen_at?.checked_sub(place as u64))
        })
    }

    pub(crate) fn raise_log_start(&mut self, to: u64) {
        self.log_start = self.log_start.max(to);
    }

    fn send(&mut self, open: &Open, acks: Acks, producer: Option<Stamp>, values: &[Value]) {
        let known = values.first().and_then(|value| self.by_value.get(&value.0)).copied();
        let retry_of = known.map(|sent| self.sent[sent].append);
        let first = known.unwrap_or(self.sent.len());
        if known.is_none() {
            for Value(id, sum) in values.iter().copied() {
                let append = self.appends.len();
                self.by_value.insert(id, self.sent.len());
                self.sent.push(Sent { id, sum, append, seen_at: None, read: false });
            }
        }
        let resends = matches!(open.call, Call::Append { resends: true, .. });
        self.appends.push(Append {
            process: open.process,
            invoked: open.invoked,
            done: Moment::NEVER,
            status: Status::Unclear,
            offset: None,
            code: None,
            acks,
            producer,
            resends: resends || (retry_of.is_some() && producer.is_none()),
            retry_of,
            first,
            count: values.len(),
        });
    }

    /// Records that an acknowledgement or a read showed a value at an offset.
    pub(crate) fn place(&mut self, offset: u64, record: Record, out: &mut Findings) {
        let Record { value, stamp, line, read } = record;
        let sent = self.by_value.get(&value.0).copied();
        if let Some(slot) = self.slots.get_mut(&offset) {
            let before = *slot;
            slot.first_read = before.first_read.or(read);
            slot.stamp = before.stamp.or(stamp);
            if before.first_read.is_none() && read.is_some() {
                slot.value.1 = value.1;
            }
            self.compare(offset, &before, value, line, read.is_some(), out);
            if sent.is_none() && before.value.0 != value.0 {
                self.foreign_values.push((offset, value, line));
            }
        } else {
            self.slots.insert(offset, Slot { value, sent, stamp, line, first_read: read });
            if sent.is_none() {
                self.foreign_values.push((offset, value, line));
            }
        }
        if let Some(sent) = sent {
            self.link(sent, offset, value, line, read.is_some(), out);
        }
    }

    fn compare(
        &self,
        offset: u64,
        before: &Slot,
        value: Value,
        line: u64,
        is_read: bool,
        out: &mut Findings,
    ) {
        let lines = [before.line, line];
        if before.value.0 != value.0 {
            out.report(Anomaly::InconsistentOffsets, &self.name, &[offset], &lines, || {
                format!("offset {offset} held value {} and later {}", before.value.0, value.0)
            });
        }
        if is_read && before.first_read.is_some() && before.value != value {
            out.report(Anomaly::UnstablePrefix, &self.name, &[offset], &lines, || {
                format!("two reads of offset {offset} returned different bytes")
            });
        }
    }

    fn link(
        &mut self,
        place: usize,
        offset: u64,
        value: Value,
        line: u64,
        is_read: bool,
        out: &mut Findings,
    ) {
        let sent = &mut self.sent[place];
        sent.read |= is_read;
        if is_read && sent.sum != value.1 {
            out.report(Anomaly::Payload, &self.name, &[offset], &[line], || {
                format!(
                    "value {} was sent with checksum {} and read with checksum {}",
                    sent.id, sent.sum, value.1
                )
            });
        }
        let Some(other) = sent.seen_at.replace(sent.seen_at.unwrap_or(offset)) else { return };
        if other == offset {
            return;
        }
        let append = &self.appends[sent.append];
        if append.producer.is_none() && append.resends {
            out.note("tolerated duplicates of resending producers", 1);
        } else {
            let lines = [append.invoked.line, line];
            out.report(Anomaly::Duplicate, &self.name, &[other, offset], &lines, || {
                format!("value {} is stored at both offset {other} and offset {offset}", value.0)
            });
        }
    }
}

/// All partitions and their in-flight appends.
#[derive(Debug, Default)]
pub(crate) struct Logs {
    by_name: HashMap<Partition, usize>,
    /// The logs, in the order in which their partitions first appear in the history.
    pub all: Vec<Log>,
    // Maps the line of an invocation to the indexes of its partition and append.
    open: HashMap<u64, (usize, usize)>,
}

impl Logs {
    /// Returns the index of a partition in [`Self::all`], adding the partition if it is new.
    pub(crate) fn place(&mut self, name: &Partition) -> usize {
        if let Some(place) = self.by_name.get(name) {
            return *place;
        }
        self.by_name.insert(name.clone(), self.all.len());
        self.all.push(Log::new(name.clone()));
        self.all.len() - 1
    }

    pub(crate) fn get_mut(&mut self, name: &Partition) -> &mut Log {
        let place = self.place(name);
        &mut self.all[place]
    }

    pub(crate) fn get(&self, name: &Partition) -> Option<&Log> {
        self.by_name.get(name).map(|place| &self.all[*place])
    }

    pub(crate) fn invoked(&mut self, open: &Open) {
        let Call::Append { partition, acks, producer, values, .. } = &open.call else { return };
        let place = self.place(partition);
        let log = &mut self.all[place];
        log.send(open, *acks, *producer, values);
        self.open.insert(open.invoked.line, (place, log.appends.len() - 1));
    }

    pub(crate) fn completed(&mut self, op: &Completed<'_>, out: &mut Findings) {
        let Some((place, append)) = self.open.remove(&op.open.invoked.line) else { return };
        let Call::Append { values, producer, .. } = &op.open.call else { return };
        let log = &mut self.all[place];
        let append = &mut log.appends[append];
        append.done = op.done;
        append.status = match op.answer {
            super::family::Completion::Ok(_) => Status::Ok,
            super::family::Completion::Fail(error) => {
                append.code = Some(error.code.clone());
                Status::Fail
            }
            super::family::Completion::Unclear => {
                append.done = Moment::NEVER;
                Status::Unclear
            }
        };
        let Some(Outcome::Appended { offset: Some(base) }) = op.answer.ok() else { return };
        append.offset = Some(*base);
        if append.acks != Acks::Quorum {
            return;
        }
        for (place, value) in values.iter().enumerate() {
            let stamp = producer.map(|stamp| stamp.after(place));
            let Some(offset) = base.checked_add(place as u64) else { return };
            let record = Record { value: *value, stamp, line: op.done.line, read: None };
            log.place(offset, record, out);
        }
    }

    /// Merges retries into their original appends. An append took effect if any attempt did.
    pub(crate) fn settle(&mut self) {
        for log in &mut self.all {
            for place in 0..log.appends.len() {
                let Some(original) = log.appends[place].retry_of else { continue };
                let (status, done) = (log.appends[place].status, log.appends[place].done);
                let offset = log.appends[place].offset;
                let original = &mut log.appends[original];
                match (original.status, status) {
                    (Status::Fail, Status::Unclear | Status::Ok)
                    | (Status::Unclear, Status::Ok) => {
                        original.status = status;
                        original.done = done;
                        original.offset = offset;
                    }
                    (Status::Ok, _) | (Status::Unclear, _) | (Status::Fail, Status::Fail) => {}
                }
            }
        }
    }
}

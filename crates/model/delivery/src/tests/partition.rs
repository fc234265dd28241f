//! A partition with a log and an index, on which tests run jobs as a leader does.

use quipu_types::queue::{Revision, Selection, TICKET_HEADER, TicketHash, Unsettled};

use super::*;

pub(super) const LOCK_MS: i64 = 1_000;

/// Queue `A` orders by key. Queue `B` has no order, and delivers only the type `Fee`.
pub(super) struct Partition {
    pub(super) queues: Queues,
    pub(super) index: MemoryIndex,
    pub(super) now: TimestampMs,
    slots: Vec<Slot>,
    markers: Vec<(Offset, Marker)>,
    settings: [QueueSettings; 2],
}

/// A record to publish.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Event {
    pub(super) key: Option<u64>,
    pub(super) due: Option<TimestampMs>,
    pub(super) is_other_type: bool,
}

/// All records have this ticket, so those with one due time are copies of each other.
pub(super) fn ticket() -> TicketHash {
    TicketHash::new([7; 32])
}

impl Partition {
    pub(super) fn new() -> Self {
        let rig = |setting| Rig::new(&[setting, ("lock", "1s"), ("max-deliveries", "unlimited")]);
        let Rig { queues, settings, .. } = rig(("order", "key"));
        Self {
            queues,
            index: MemoryIndex::default(),
            now: TimestampMs::new(100_000),
            slots: Vec::new(),
            markers: Vec::new(),
            settings: [settings, rig(("types", "Fee")).settings],
        }
    }

    pub(super) fn after(&self, ms: i64) -> TimestampMs {
        TimestampMs::new(self.now.get() + ms)
    }

    pub(super) fn end(&self) -> Offset {
        self.index.covered.end
    }

    pub(super) fn log(&self) -> Progress {
        Progress::new(self.index.log_start, self.end())
    }

    pub(super) fn queue(&self, id: QueueId) -> &Queue {
        self.queues.get(id).unwrap()
    }

    pub(super) fn subject(&self, id: QueueId) -> Subject<'_> {
        Subject { id, name: "billing", settings: &self.settings[usize::from(id == B)] }
    }

    fn rules(&self) -> Rules {
        Rules::from(&self.settings[0])
    }

    pub(super) fn append(&mut self, slot: Slot) {
        self.slots.push(slot);
        self.index.covered.end = self.end().plus(1);
    }

    pub(super) fn publish(&mut self, event: Event) -> Offset {
        let mut record =
            record(&[(TYPE_HEADER, if event.is_other_type { "Other" } else { "Fee" })]);
        record.timestamp = self.now;
        record.key = event.key.map(|key| key.to_string().into());
        if let Some(due) = event.due {
            record.headers.push(RecordHeader::new(DUE_HEADER, Some(due.to_string().into())));
            record
                .headers
                .push(RecordHeader::new(TICKET_HEADER, Some(ticket().to_string().into())));
        }

        let offset = self.end();
        self.index.rows.extend(record_row(offset, &record));
        self.append(Slot::Record(record));
        offset
    }

    /// Appends a batch of an aborted transaction.
    pub(super) fn abort(&mut self, record_count: u64) {
        let end = self.end().plus(record_count);
        while self.end() < end {
            self.append(Slot::Gap { end });
        }
    }

    /// Erases a record. The index keeps its row.
    pub(super) fn erase(&mut self, offset: Offset) {
        self.slots[usize::try_from(offset.get()).unwrap()] = Slot::Gap { end: offset.plus(1) };
    }

    pub(super) fn apply(&mut self, command: &Command) -> Reply {
        let log = self.log();
        let Applied { reply, marker } = self.queues.apply(command, log);
        if let Some(marker) = marker {
            self.index.rows.extend(marker_rows(log.high_watermark(), &marker.payload).unwrap());
            self.append(Slot::Gap { end: log.high_watermark().plus(1) });
            self.markers.push((log.high_watermark(), marker));
        }
        reply
    }

    pub(super) fn renewal(&self, to: Offset) -> Option<Command> {
        let mut renewal = self.queues.renewal(self.now, self.index.log_start..to)?;
        for (offset, marker) in &self.markers {
            renewal.read(*offset, marker.now, &marker.payload).unwrap();
        }
        Some(Command::Renew(Box::new(renewal)))
    }

    pub(super) fn trim(&mut self, log_start: Offset) {
        while let Some(command) = self.renewal(log_start) {
            assert_eq!(self.apply(&command), Reply::Done);
            assert_eq!(self.apply(&command), Reply::Stale);
        }
        self.queues.trim(log_start, &OffsetGaps::NONE);
        self.index.log_start = log_start;
        let start = self.queues.prune_below(log_start);
        self.prune(start);
    }

    pub(super) fn prune(&mut self, start: Offset) {
        self.index.rows.retain(|_, value| row_source(value).unwrap() >= start);
        self.index.covered.start = self.index.covered.start.max(start);
    }

    /// Runs a job for at most `reads` reads of the log.
    pub(super) fn step(
        &self,
        job: &mut dyn Job,
        index: &MemoryIndex,
        mut reads: u64,
    ) -> Result<(), Need> {
        let mut log = |offset: Offset| {
            reads = reads.checked_sub(1)?;
            let slot = &self.slots[usize::try_from(offset.get()).unwrap()];
            (offset >= self.index.log_start).then(|| slot.clone())
        };
        job.run(&mut log, Some(index as &dyn Index))
    }

    pub(super) fn finish<J: Job>(&self, mut job: J) -> J {
        while let Err(need) = self.step(&mut job, &self.index, u64::MAX) {
            assert_eq!(need, Need::Pause);
        }
        job
    }

    pub(super) fn admission(&self, id: QueueId) -> Option<Admission> {
        self.queues.admission(self.subject(id), self.now, self.log(), usize::MAX)
    }

    pub(super) fn admit(&mut self, id: QueueId) {
        while let Some(admission) = self.admission(id) {
            let command = self.finish(admission).into_command().expect("it makes progress");
            assert_eq!(self.apply(&command), Reply::Done);
        }
    }

    pub(super) fn census(&self) -> Option<Census> {
        self.queues.census(&[self.subject(A), self.subject(B)], self.now, self.log())
    }

    pub(super) fn recount(&mut self) {
        if let Some(command) = self.census().and_then(|census| self.finish(census).command()) {
            self.apply(&command);
        }
    }

    pub(super) fn postponement(&self, id: QueueId) -> Option<Command> {
        self.queues.postponement(id, self.now, self.log(), usize::MAX)
    }

    pub(super) fn revision(&self, id: QueueId, verb: Verb, offset: Offset) -> Command {
        let revision = Revision { verb, offsets: vec![offset], includes_locked: false };
        let reviser = self.queues.reviser(self.subject(id), self.log(), &revision, 0);
        self.finish(reviser.unwrap()).command(self.now, self.rules()).unwrap()
    }

    pub(super) fn cancel(&self, due: TimestampMs) -> Command {
        Command::Cancel { now: self.now, targets: vec![(due, Target::Ticket(ticket()))] }
    }

    pub(super) fn list(&self, id: QueueId) -> Vec<Unsettled> {
        let selection = Selection { offsets: Offset::ZERO..END, key: None, state: None };
        let listing = self.queues.listing(self.subject(id), self.now, self.log(), &selection);
        self.finish(listing.unwrap()).into_page().records
    }

    pub(super) fn receive(&mut self, queue: QueueId, records_max: u32) -> Vec<Delivery> {
        let (now, rules) = (self.now, self.rules());
        let command = Command::Receive { queue, now, rules, records_max, bytes_max: u32::MAX };
        let Reply::Received(records) = self.apply(&command) else { panic!() };
        records
    }

    /// Nacks with a pause, or else acks.
    pub(super) fn settle(&mut self, queue: QueueId, delivery: Delivery, pause_ms: Option<u64>) {
        assert_eq!(self.try_settle(queue, delivery, pause_ms), SettleOutcome::Done);
    }

    pub(super) fn try_settle(
        &mut self,
        queue: QueueId,
        delivery: Delivery,
        pause_ms: Option<u64>,
    ) -> SettleOutcome {
        let Delivery { offset, lock, .. } = delivery;
        let verdict = if pause_ms.is_some() { Verdict::Nack } else { Verdict::Ack };
        let settlements = vec![Settlement { offset, lock, verdict, pause_ms }];
        let command = Command::Settle { queue, now: self.now, rules: self.rules(), settlements };
        let Reply::Settled(outcomes) = self.apply(&command) else { panic!() };

        match self.queues.settle_check(self.subject(queue), self.log(), &[offset], &outcomes) {
            Some(check) => self.finish(check).into_outcomes()[0],
            None => outcomes[0],
        }
    }
}

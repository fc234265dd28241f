//! The delayed records of one partition, and their cancellations.

use std::collections::BTreeMap;

use quipu_delivery::Target;
use quipu_types::queue::{TICKET_HEADER, TicketHash};
use quipu_types::record::Record;
use quipu_types::{Offset, TimestampMs};

#[derive(Debug, Default)]
pub(super) struct Delays {
    by_offset: BTreeMap<u64, (TimestampMs, Option<TicketHash>)>,
    /// The targets for each due time, with the offsets of their markers.
    cancellations: BTreeMap<TimestampMs, Vec<(Target, u64)>>,
}

impl Delays {
    pub(super) fn stored(&mut self, offset: u64, record: &Record) {
        if let Some(due) = quipu_delivery::due(record) {
            self.by_offset.insert(offset, (due, ticket(record)));
        }
    }

    pub(super) fn cancelled(&mut self, targets: &[(TimestampMs, Target)], marker: u64) {
        for &(due, target) in targets {
            self.cancellations.entry(due).or_default().push((target, marker));
        }
    }

    pub(super) fn due(&self, offset: u64) -> Option<TimestampMs> {
        self.by_offset.get(&offset).map(|(due, _)| *due)
    }

    /// The offset of the last marker that names a target.
    pub(super) fn naming(&self, due: TimestampMs, target: Target) -> Option<u64> {
        let (_, marker) = self.cancellations.get(&due)?.iter().rfind(|(it, _)| *it == target)?;
        Some(*marker)
    }

    /// The offset of the last marker that cancels a record.
    pub(super) fn cancelling(&self, offset: u64) -> Option<u64> {
        let &(due, ticket) = self.by_offset.get(&offset)?;
        let by_ticket = ticket.and_then(|hash| self.naming(due, Target::Ticket(hash)));
        by_ticket.max(self.naming(due, Target::Offset(Offset::new(offset))))
    }
}

fn ticket(record: &Record) -> Option<TicketHash> {
    let text = record.header(TICKET_HEADER)??;
    TicketHash::from_header(text)
}

//! Tickets, with which a publisher cancels its delayed records. See `docs/formats/tickets.md`.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use quipu_types::queue::{DUE_HEADER, TICKET_HEADER, TicketSecret, is_ticket_expired};
use quipu_types::record::RecordHeader;
use quipu_types::{ErrorCode, TimestampMs, key_hash};
use serde::{Deserialize, Serialize};

use super::settle::fields;
use crate::cluster_view::Topic;
use crate::record::NewRecord;
use crate::{Error, Result};

/// Cancels all copies of a delayed record, with [`Queues::cancel`](super::Queues::cancel). It
/// exists before the record is published.
///
/// It is serialized as its text, which needs no escaping in a URL. The text contains a secret,
/// which `Debug` omits.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Ticket {
    /// The record's topic. Change it to cancel a copy in another topic. If it is an alias, no
    /// cancellation is final, and [`Queues::cancel`](super::Queues::cancel) reports that.
    pub topic: Arc<str>,
    /// The record's partition is this number modulo a partition count that the topic has had.
    place: u32,
    due: TimestampMs,
    pub(super) secret: TicketSecret,
}

impl Ticket {
    /// Draws a ticket for a record, which must then get it with [`Self::attach`]. Unlike
    /// [`Queues::delay`](super::Queues::delay), it does not contact the cluster.
    #[must_use]
    pub fn new(record: &NewRecord, due: TimestampMs) -> Self {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).expect("the operating system provides random bytes");
        Self::with_secret(record, due, TicketSecret::new(bytes))
    }

    fn with_secret(record: &NewRecord, due: TimestampMs, secret: TicketSecret) -> Self {
        let place = match (record.partition, &record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => key_hash(key),
            (None, None) => key_hash(secret.to_hash().to_string().as_bytes()),
        };
        Self { topic: Arc::clone(&record.topic), place, due, secret }
    }

    /// The time before which no queue delivers the record.
    #[must_use]
    pub const fn due(&self) -> TimestampMs {
        self.due
    }

    /// The record's partition, among this many partitions.
    #[must_use]
    pub fn partition(&self, partitions: u32) -> u32 {
        self.place % partitions.max(1)
    }

    /// The headers that [`Self::attach`] sets: the due time, and the hash of the secret.
    #[must_use]
    pub fn headers(&self) -> [RecordHeader; 2] {
        [
            RecordHeader::new(DUE_HEADER, Some(self.due.get().to_string().into())),
            RecordHeader::new(TICKET_HEADER, Some(self.secret.to_hash().to_string().into())),
        ]
    }

    /// Delays a record. Do not change its topic, key or partition afterwards.
    ///
    /// # Errors
    /// `MALFORMED` if the ticket is for another topic, key or partition.
    pub fn attach(&self, mut record: NewRecord) -> Result<NewRecord> {
        if *self != Self::with_secret(&record, self.due, self.secret) {
            let text = "the ticket is for another topic, key or partition, so it could not cancel \
                        this event: create it with those of the event";
            return Err(Error::local(ErrorCode::Malformed, text.to_owned()));
        }

        record.headers.retain(|header| ![DUE_HEADER, TICKET_HEADER].contains(&header.key()));
        record.headers.extend(self.headers());
        Ok(record)
    }

    /// Places the ticket's record among all current partitions, instead of those with which the
    /// topic was created. The ticket must not have been cancelled yet, because a cancellation
    /// reaches only the partitions that exist.
    ///
    /// A record that was due long before `now` loses its ticket, for which a node would reject it.
    #[must_use]
    pub fn spread(&self, mut record: NewRecord, topic: &Topic, now: TimestampMs) -> NewRecord {
        if is_ticket_expired(self.due, now) {
            record.headers.retain(|header| header.key() != TICKET_HEADER);
        }
        if record.partition.is_none() && topic.partitions() > topic.partitions_first {
            record.topic = Arc::clone(&topic.name);
            record.partition = Some(self.partition(topic.partitions()));
        }
        record
    }

    fn parse(text: &str) -> Option<Self> {
        let [topic, place, due, secret, _] = fields::<5>(text)?;
        let ticket = Self {
            topic: topic.into(),
            place: place.parse().ok()?,
            due: TimestampMs::new(due.parse().ok()?),
            secret: TicketSecret::new(u128::from_str_radix(secret, 16).ok()?.to_be_bytes()),
        };

        // This also compares the checksum.
        let expected_text = ticket.to_string();
        (text == expected_text).then_some(ticket)
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secret = u128::from_be_bytes(*self.secret.as_bytes());
        let body = format!("{}~{}~{}~{secret:032x}", self.topic, self.place, self.due.get());
        write!(f, "{body}~{:08x}", key_hash(body.as_bytes()))
    }
}

impl FromStr for Ticket {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        // The message does not quote the text, which may contain most of a secret.
        let message = "the ticket is damaged, or is not a ticket: pass the complete text \
                       TOPIC~PLACE~DUE~SECRET~CHECKSUM of a delayed event";
        Self::parse(text).ok_or_else(|| Error::local(ErrorCode::Malformed, message.to_owned()))
    }
}

impl TryFrom<String> for Ticket {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl From<Ticket> for String {
    fn from(ticket: Ticket) -> Self {
        ticket.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: u128 = 0x0001_0203_0405_0607_0809_0a0b_0c0d_0e0f;

    fn fee() -> NewRecord {
        NewRecord::new("fees", "")
    }

    fn ticket_of(record: &NewRecord) -> Ticket {
        let due = TimestampMs::new(1_800_000_000_000);
        Ticket::with_secret(record, due, TicketSecret::new(SECRET.to_be_bytes()))
    }

    #[test]
    fn tickets_match_the_documented_vectors() {
        let page = include_str!("../../../../../docs/formats/tickets.md");
        for record in [fee(), fee().key("foobar"), fee().key("zürich"), fee().partition(3)] {
            let ticket = ticket_of(&record);
            assert!(page.contains(&format!("`{ticket}`")), "{ticket}");
            assert!(page.contains(&format!("`{}`", ticket.secret.to_hash())));
            assert_eq!(ticket.to_string().parse::<Ticket>().unwrap(), ticket);
        }
    }

    #[test]
    fn a_ticket_that_lacks_any_character_is_rejected_and_not_quoted() {
        let text = ticket_of(&fee()).to_string();
        for index in 0..text.len() {
            let mut damaged = text.clone();
            damaged.remove(index);

            let error = damaged.parse::<Ticket>().unwrap_err();
            assert_eq!(error.code(), Some(ErrorCode::Malformed));
            assert!(!error.to_string().contains("0102"), "{error}");
        }
    }

    #[test]
    fn debug_output_does_not_depend_on_the_secret() {
        let [first, second] = [(); 2].map(|()| Ticket::new(&fee().key("k"), TimestampMs::new(1)));
        assert_ne!(first, second);
        assert_eq!(format!("{first:?}"), format!("{second:?}"));
    }

    #[test]
    fn a_ticket_is_attached_only_to_a_record_that_it_can_cancel() {
        let ticket = ticket_of(&fee());
        let delayed_before = fee().header(DUE_HEADER, "1").header(TICKET_HEADER, "old");
        assert_eq!(ticket.attach(delayed_before).unwrap().headers, ticket.headers());

        for other in [NewRecord::new("cases", ""), fee().key("k"), fee().partition(0)] {
            assert_eq!(ticket.attach(other).unwrap_err().code(), Some(ErrorCode::Malformed));
        }
    }
}

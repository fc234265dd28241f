//! The tickets, receipts and spans of queues, as callers pass them to a gateway or a console.

use quipu_client::queue::{Receipt, Span, Ticket};
use quipu_types::key_hash;

use crate::input::text;
use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let Some(text) = text(input) else { return Verdict::Refused };
    let mut is_accepted = ticket(text);
    // Without a new checksum, almost no mutation of a ticket would be accepted.
    if let Some((body, _)) = text.rsplit_once('~') {
        is_accepted |= ticket(&format!("{body}~{:08x}", key_hash(body.as_bytes())));
    }
    if let Ok(receipt) = Receipt::parse("fees", text) {
        assert_eq!(Receipt::parse("fees", &receipt.to_string()).ok(), Some(receipt));
        is_accepted = true;
    }
    if let Ok(span) = text.parse::<Span>() {
        assert!(!span.offsets.is_empty());
        assert_eq!(span.to_string().parse::<Span>().ok(), Some(span));
        is_accepted = true;
    }
    Verdict::when(is_accepted)
}

/// Checks that a ticket has only one text.
fn ticket(text: &str) -> bool {
    let Ok(ticket) = text.parse::<Ticket>() else { return false };
    assert_eq!(ticket.to_string(), text);
    true
}

pub(crate) fn seeds() -> Vec<Seed> {
    vec![
        ("ok-ticket", include_bytes!("../../corpus/queue_texts/ok-ticket").to_vec()),
        ("ok-receipt", include_bytes!("../../corpus/queue_texts/ok-receipt").to_vec()),
        ("ok-span", include_bytes!("../../corpus/queue_texts/ok-span").to_vec()),
    ]
}

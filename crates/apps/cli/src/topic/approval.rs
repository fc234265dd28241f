//! Shows whether a topic waits for a change ticket, or under which ticket it was approved.

use quipu_client::{Approval, Ticket, TimestampMs, TopicDescription};

use crate::{output, start_point};

/// The column `ticket` of a list.
pub(super) fn cell(topic: &TopicDescription) -> String {
    match &topic.approval {
        None => "-".to_owned(),
        Some(Approval { ticket: None, .. }) => "(waiting)".to_owned(),
        Some(Approval { ticket: Some(ticket), .. }) => ticket.id.clone(),
    }
}

/// The line in a description, if the topic needed a ticket.
pub(super) fn line(topic: &TopicDescription) -> Option<String> {
    let Approval { requested_by, ticket } = topic.approval.as_ref()?;
    let Some(Ticket { id, approved_by, approved_ms }) = ticket else {
        return Some(format!("created by {requested_by}   waiting for approval"));
    };
    let time = start_point::time(TimestampMs::new(*approved_ms));
    Some(format!("created by {requested_by}   ticket {id}   approved by {approved_by} at {time}"))
}

/// Points out that a new topic accepts no events yet.
pub(crate) fn warn(topic: &TopicDescription) {
    if topic.awaits_approval() {
        let name = &topic.name;
        output::note(&format!(
            "topic {name} accepts no events until another principal runs `quipu topic approve \
             {name} --ticket TICKET`"
        ));
    }
}

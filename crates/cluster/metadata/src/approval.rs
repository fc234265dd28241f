//! Change tickets: a topic that is created under a policy with `require-ticket` accepts no events
//! until a principal other than its creator approves it.
//!
//! The policy is read once, when the topic is created. Changing the policy later neither blocks nor
//! releases a topic.

use std::fmt;
use std::sync::Arc;

use quipu_access::Principal;
use quipu_types::dead_letters::TOPIC_SUFFIX;
use quipu_types::{TopicId, TopicName};
use serde::{Deserialize, Serialize};

use crate::image::{Image, TopicRecord};
use crate::refusal::Refusal;

const TICKET_BYTES_MAX: usize = 200;

/// The approval of a topic. Names of fields are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Approval {
    /// The principal that created the topic.
    pub requested_by: Principal,
    /// `None` while the topic waits for approval.
    pub ticket: Option<Ticket>,
}

/// The ticket under which a topic was approved. Names of fields are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ticket {
    /// Its id in the ticket system.
    pub id: TicketId,
    /// The principal that approved the topic.
    pub approved_by: Principal,
    /// In milliseconds since 1970.
    pub approved_ms: i64,
}

/// The id or URL of a ticket: 1 to 200 printable ASCII characters without spaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct TicketId(String);

/// Why a topic was not approved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ApprovalRefusal {
    /// The start of a malformed ticket id.
    #[error(
        "{0:?} is not a ticket: use 1 to {TICKET_BYTES_MAX} printable ASCII characters without \
         spaces, such as CHG-123"
    )]
    Malformed(String),
    /// The topic has never waited for approval.
    #[error(
        "topic {0} needs no approval and accepts events: no policy with require-ticket applied \
         when it was created, or its creator was allowed to approve it"
    )]
    NotRequired(TopicName),
    /// The topic has another ticket or approver.
    #[error("topic {0} was already approved by {by} with ticket {id}", by = .1.approved_by, id = .1.id)]
    Approved(TopicName, Ticket),
    /// The approver is the creator.
    #[error("{1} created topic {0} and cannot approve it: another principal must do that")]
    SamePrincipal(TopicName, Principal),
    /// The caller is not a user.
    #[error("only a user can approve a topic: log in with a token or a user's certificate")]
    NoUser,
}

impl TryFrom<String> for TicketId {
    type Error = ApprovalRefusal;

    fn try_from(id: String) -> Result<Self, ApprovalRefusal> {
        if (1..=TICKET_BYTES_MAX).contains(&id.len()) && id.bytes().all(|it| it.is_ascii_graphic())
        {
            return Ok(Self(id));
        }
        Err(ApprovalRefusal::Malformed(format!("{id:.TICKET_BYTES_MAX$}")))
    }
}

impl fmt::Display for TicketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TopicRecord {
    /// Whether the topic rejects events until it is approved.
    #[must_use]
    pub fn awaits_approval(&self) -> bool {
        self.approval.as_ref().is_some_and(|approval| approval.ticket.is_none())
    }

    fn with_ticket(&self, ticket: Ticket) -> Self {
        debug_assert!(self.awaits_approval(), "a ticket is never replaced");
        let mut topic = self.clone();
        if let Some(approval) = &mut topic.approval {
            Arc::make_mut(approval).ticket = Some(ticket);
        }
        topic
    }
}

/// The approval that a new topic needs, if any.
pub(crate) fn required(
    image: &Image,
    name: &TopicName,
    requested_by: Option<Principal>,
) -> Option<Arc<Approval>> {
    let requested_by = requested_by?;
    if !image.policies.requires_ticket(name.as_str()) {
        return None;
    }

    // The dead-letter topic of a usable topic needs no approval. A worker creates it on demand, and
    // would stop if it had to wait for a ticket.
    if dead_letter_source(image, name).is_some_and(|source| !source.awaits_approval()) {
        return None;
    }
    Some(Arc::new(Approval { requested_by, ticket: None }))
}

/// The topic whose dead letters the topic `name` holds, unless that is a dead-letter topic too.
fn dead_letter_source<'a>(image: &'a Image, name: &TopicName) -> Option<&'a Arc<TopicRecord>> {
    let source = name.as_str().strip_suffix(TOPIC_SUFFIX)?;
    if source.ends_with(TOPIC_SUFFIX) {
        return None;
    }
    image.topic(&TopicName::new(source).ok()?)
}

/// Approves a topic, and its dead-letter topic if that waits too. Repeating it changes nothing.
pub(crate) fn approve(
    image: &mut Image,
    id: TopicId,
    ticket: Ticket,
) -> Result<TopicRecord, Refusal> {
    let topic = image.topic_by_id(&id).ok_or(Refusal::UnknownTopicId { id })?;
    let name = topic.name.clone();
    let Some(approval) = &topic.approval else {
        return Err(ApprovalRefusal::NotRequired(name).into());
    };
    if let Some(known) = &approval.ticket {
        if known.id == ticket.id && known.approved_by == ticket.approved_by {
            return Ok(TopicRecord::clone(topic));
        }
        return Err(ApprovalRefusal::Approved(name, known.clone()).into());
    }
    if approval.requested_by == ticket.approved_by {
        return Err(ApprovalRefusal::SamePrincipal(name, ticket.approved_by).into());
    }

    let topic = topic.with_ticket(ticket.clone());
    image.insert_topic(Arc::new(topic.clone()));

    // If the suffix makes the name too long, the topic has no dead-letter topic.
    if let Ok(dead_letter_name) = TopicName::new(&format!("{name}{TOPIC_SUFFIX}"))
        && let Some(dead_letter_topic) = image.topic(&dead_letter_name)
        && dead_letter_topic.awaits_approval()
    {
        let approved = dead_letter_topic.with_ticket(ticket);
        image.insert_topic(Arc::new(approved));
    }
    Ok(topic)
}

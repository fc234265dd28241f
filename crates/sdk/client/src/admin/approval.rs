//! Change tickets. Field names are those of the CLI's JSON.

use quipu_proto::v1;
use serde::Serialize;

use super::{Admin, TopicDescription, described};
use crate::Result;

/// The approval of a topic that was created under a policy with `require-ticket`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Approval {
    /// The principal that created the topic.
    pub requested_by: String,
    /// `None` while the topic waits for approval, and rejects events.
    pub ticket: Option<Ticket>,
}

/// The ticket under which a topic was approved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Ticket {
    /// Its id in the ticket system.
    pub id: String,
    /// The principal that approved the topic.
    pub approved_by: String,
    /// In milliseconds since 1970.
    pub approved_ms: i64,
}

impl From<v1::Approval> for Approval {
    fn from(v1::Approval { requested_by, ticket }: v1::Approval) -> Self {
        let ticket = ticket.map(|v1::Ticket { id, approved_by, approved_ms }| Ticket {
            id,
            approved_by,
            approved_ms,
        });
        Self { requested_by, ticket }
    }
}

impl TopicDescription {
    /// Whether the topic rejects events until it is approved.
    #[must_use]
    pub fn awaits_approval(&self) -> bool {
        self.approval.as_ref().is_some_and(|approval| approval.ticket.is_none())
    }
}

impl Admin {
    /// Approves a topic that waits for a change ticket. `ticket` has 1 to 200 printable ASCII
    /// characters without spaces. Repeating the call changes nothing.
    ///
    /// # Errors
    /// `DENIED` without `approve`; `UNKNOWN_TOPIC`; `INVALID_APPROVAL` if the caller has created the
    /// topic, or the topic does not wait for approval.
    pub async fn approve_topic(&self, name: &str, ticket: &str) -> Result<TopicDescription> {
        let action = format!("approve topic {name:?}");
        let (name, ticket) = (name.to_owned(), ticket.to_owned());
        let request = v1::ApproveTopicRequest { name, ticket, ..<_>::default() };
        let response = self.shared.call(action, request).await?;
        Ok(TopicDescription::from_proto(described(response.topic)?))
    }
}

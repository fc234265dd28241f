//! Change tickets: the permission `approve`, and what it guards.

use std::sync::Arc;

use quipu_access::{AccessError, Action, Principal};
use quipu_metadata::approval::{ApprovalRefusal, Ticket, TicketId};
use quipu_metadata::{ConfigKey, Setting, TopicPattern};
use quipu_runtime::Deadline;
use quipu_types::Enforcement;

use super::audit::AdminCall;
use super::{Caller, Guarded};
use crate::AdminError;
use crate::topics::TopicDescription;

impl Caller {
    /// Approves a topic that waits for a change ticket. Needs `approve`, and the caller must not be
    /// the topic's creator. Dropping the future does not cancel the approval.
    ///
    /// # Errors
    /// [`AdminError`]. The call is always safe to retry.
    pub async fn approve_topic(
        &self,
        name: &str,
        ticket: &str,
        deadline: Deadline,
    ) -> Result<TopicDescription, Guarded<AdminError>> {
        let broker = self.broker();
        let approving = async {
            let id = TicketId::try_from(ticket.to_owned())?;
            let approved_by =
                Principal::user(self.principal().as_str()).map_err(|_| ApprovalRefusal::NoUser)?;
            let topic = broker.topic_named(name, deadline).await?.id;
            let ticket = Ticket { id, approved_by, approved_ms: broker.node.cluster_time().get() };
            let record = broker.node.metadata.approve_topic(topic, ticket, deadline).await?;
            Ok(broker.describe_record(&Arc::new(record)))
        };
        let call = AdminCall::new("ApproveTopic", Action::Approve, name).ticket(ticket);
        self.guard_audited(call, approving).await
    }

    /// The principal to record as the requester of a new topic, or `None` if the caller needs no
    /// approval, because it is a node or has `approve`. Whether a policy with `require-ticket`
    /// applies is decided by the metadata group, because this node's copy of the policies may be
    /// old.
    pub(super) fn requester(&self, topic: &str) -> Result<Option<Principal>, AccessError> {
        if self.principal().is_node() || self.rights()?.allows(Action::Approve, topic) {
            return Ok(None);
        }
        Ok(Some(self.principal().clone()))
    }

    /// Whether a change of a policy also needs `approve`, because it gives `require-ticket` another
    /// value. The caller could otherwise remove the key, create a topic, and restore the key.
    pub(super) async fn changes_ticket_rule(
        &self,
        pattern: &str,
        value: Option<&String>,
        deadline: Deadline,
    ) -> bool {
        // The operation itself rejects an invalid pattern.
        let Ok(pattern) = TopicPattern::new(pattern) else { return false };
        if self.enforcement() == Enforcement::Off {
            return false;
        }

        self.refresh_metadata(deadline).await;
        let image = self.broker().image();
        let key = ConfigKey::RequireTicket;
        let current =
            image.policies.get(&pattern).into_iter().flatten().find(|setting| setting.key() == key);
        current.map(Setting::value).as_deref() != value.map(|value| value.trim())
    }
}

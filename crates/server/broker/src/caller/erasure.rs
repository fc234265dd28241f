//! The permissions for erasures.

use std::sync::Arc;

use quipu_access::{AccessError, Action};
use quipu_erasure::{ErasureDescription, ErasureError, StartErasure, select};
use quipu_metadata::Image;
use quipu_runtime::Deadline;
use quipu_types::TopicId;
use quipu_types::erasure::Erasure;

use super::Caller;
use super::audit::{AdminCall, Refusable};
use crate::error::RouteError;

impl Refusable for ErasureError {
    fn refused(error: AccessError) -> Self {
        error.into()
    }
}

impl Caller {
    /// Starts an erasure. Needs `delete` on each of its topics. Dropping the future may not cancel
    /// it.
    ///
    /// # Errors
    /// [`ErasureError`]. The call is always safe to retry with the same salt.
    pub async fn start_erasure(
        &self,
        request: &StartErasure,
        deadline: Deadline,
    ) -> Result<Arc<Erasure>, ErasureError> {
        let image = self.confirmed_image(deadline).await?;
        let rights = self.rights()?;
        for name in &request.topics {
            let is_topic_name = !name.contains('*') && image.names.alias(name).is_none();
            if is_topic_name {
                rights.check(Action::Delete, name)?;
            }
        }
        rights.check_any(Action::Delete)?;

        // An error of the selection is returned later, so that the audit log records it.
        let topics = select(&image, &request.topics);
        let names: Vec<String> = match &topics {
            Ok(topics) => topics.keys().map(ToString::to_string).collect(),
            Err(_) => Vec::new(),
        };
        for name in &names {
            rights.check_unnamed(Action::Delete, name)?;
        }

        let first_name =
            names.first().or_else(|| request.topics.first()).map_or("", String::as_str);
        let mut call = AdminCall::new("StartErasure", Action::Delete, first_name)
            .dry_run(request.is_dry_run)
            .detail(format!("keys={} topics={}", request.keys.len(), names.join(",")));
        if let Some(ticket) = &request.ticket {
            call = call.ticket(ticket);
        }

        let starting = async {
            request.check()?;
            self.broker()
                .erasure()
                .begin(request, &topics?, self.principal(), &image, deadline)
                .await
        };
        self.audited(call, starting).await
    }

    /// One erasure, or all. Needs `describe` on each topic of an erasure. Cancel-safe.
    ///
    /// # Errors
    /// [`ErasureError`].
    pub async fn describe_erasures(
        &self,
        id: Option<u64>,
        deadline: Deadline,
    ) -> Result<Vec<ErasureDescription>, ErasureError> {
        let image = self.confirmed_image(deadline).await?;
        let rights = self.rights()?;
        // `delete` includes `describe`, but `check_any` compares only the actions of rules.
        if !rights.grants.as_ref().is_some_and(|grants| grants.has_any(Action::Delete)) {
            rights.check_any(Action::Describe)?;
        }

        let erasures: Vec<_> = if let Some(id) = id {
            let erasure = image.erasures.get(id).ok_or(ErasureError::Unknown { id })?;
            for topic in erasure.topics.values() {
                rights.check_unnamed(Action::Describe, topic.name.as_str())?;
            }
            vec![Arc::clone(erasure)]
        } else {
            let is_visible = |erasure: &Erasure| {
                erasure
                    .topics
                    .values()
                    .all(|topic| rights.allows(Action::Describe, topic.name.as_str()))
            };
            image.erasures.all().filter(|erasure| is_visible(erasure)).cloned().collect()
        };

        let mut descriptions = Vec::new();
        for erasure in erasures {
            let awaited_nodes = if erasure.is_complete() {
                Vec::new()
            } else {
                self.broker().erasure().awaited_nodes(&image).await
            };
            descriptions.push(ErasureDescription { erasure, awaited_nodes });
        }
        Ok(descriptions)
    }

    /// The erasures of a topic that this node knows, oldest first, and the offset below which each
    /// partition was trimmed. Needs `subscribe`. The topic may have been deleted. Cancel-safe.
    ///
    /// # Errors
    /// [`ErasureError::Access`].
    pub async fn erasures_of(
        &self,
        name: &str,
        id: TopicId,
    ) -> Result<(Vec<Arc<Erasure>>, Vec<u64>), ErasureError> {
        self.require(Action::Subscribe, name).await?;

        let has_topic =
            |erasure: &Erasure| erasure.topics.get(&id).is_some_and(|it| it.name.as_str() == name);
        let image = self.broker().image();
        let erasures: Vec<_> =
            image.erasures.all().filter(|erasure| has_topic(erasure)).cloned().collect();

        let has_name = image.topic_by_id(&id).is_some_and(|topic| topic.name.as_str() == name);
        let trimmed = if has_name { image.erasures.trims.ends(id) } else { Vec::new() };
        Ok((erasures, trimmed))
    }

    /// Counts keys that are compared with the erasures of a topic, unless the caller may erase there.
    ///
    /// # Errors
    /// [`ErasureError::TooManyChecks`].
    pub fn admit_key_checks(&self, topic: &str, keys: usize) -> Result<(), ErasureError> {
        if keys == 0 || self.rights()?.allows(Action::Delete, topic) {
            return Ok(());
        }
        let now = self.broker().clock().monotonic();
        self.broker().inner.key_checks.lock().admit(self.principal(), keys, now)
    }

    /// The milliseconds since an erasure was completed, or 0.
    #[must_use]
    pub fn completed_age_ms(&self, erasure: &Erasure) -> u64 {
        let now = self.broker().cluster_time();
        let completed = erasure.completed.unwrap_or(now);
        u64::try_from(now.get().saturating_sub(completed.get())).unwrap_or(0)
    }

    async fn confirmed_image(&self, deadline: Deadline) -> Result<Arc<Image>, RouteError> {
        if !self.broker().node.confirm_image(deadline).await {
            return Err(RouteError::MetadataUnavailable);
        }
        Ok(self.broker().image())
    }
}

//! The permissions for erasures.

use std::sync::Arc;

use quipu_access::{AccessError, Action};
use quipu_erasure::{ErasureDescription, ErasureError, StartErasure, select};
use quipu_metadata::Image;
use quipu_runtime::Deadline;
use quipu_types::erasure::Erasure;

use super::Caller;
use super::audit::{Act, Refusable};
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
        let image = self.confirmed_for_erasure(deadline).await?;
        let rights = self.rights()?;
        for name in
            request.topics.iter().filter(|it| !it.contains('*') && image.names.alias(it).is_none())
        {
            rights.check(Action::Delete, name)?;
        }
        rights.check_any(Action::Delete)?;

        let topics = select(&image, &request.topics);
        let names: Vec<_> =
            topics.iter().flat_map(|it| it.keys()).map(ToString::to_string).collect();
        names.iter().try_for_each(|name| rights.check_unnamed(Action::Delete, name))?;

        let first = names.iter().chain(&request.topics).next().map_or("", String::as_str);
        let mut act = Act::new("StartErasure", Action::Delete, first).dry_run(request.is_dry_run);
        act = act.detail(format!("keys={} topics={}", request.keys.len(), names.join(",")));
        if let Some(ticket) = &request.ticket {
            act = act.ticket(ticket);
        }

        let starting = async {
            request.check()?;
            self.broker()
                .erasure()
                .begin(request, &topics?, self.principal(), &image, deadline)
                .await
        };
        self.audited(act, starting).await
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
        let image = self.confirmed_for_erasure(deadline).await?;
        let rights = self.rights()?;
        // `delete` includes `describe`, but `check_any` compares only the actions of rules.
        if !rights.grants.as_ref().is_some_and(|grants| grants.has_any(Action::Delete)) {
            rights.check_any(Action::Describe)?;
        }

        let shown: Vec<_> = if let Some(id) = id {
            let erasure = image.erasures.get(id).ok_or(ErasureError::Unknown { id })?;
            erasure
                .topics
                .values()
                .try_for_each(|it| rights.check_unnamed(Action::Describe, it.name.as_str()))?;
            vec![Arc::clone(erasure)]
        } else {
            let is_shown = |it: &Erasure| {
                it.topics.values().all(|it| rights.allow(Action::Describe, it.name.as_str()))
            };
            image.erasures.all().filter(|it| is_shown(it)).cloned().collect()
        };

        let mut described = Vec::new();
        for erasure in shown {
            let nodes = if erasure.is_complete() {
                Vec::new()
            } else {
                self.broker().erasure().awaited_nodes(&image).await
            };
            described.push(ErasureDescription { erasure, awaited_nodes: nodes });
        }
        Ok(described)
    }

    async fn confirmed_for_erasure(&self, deadline: Deadline) -> Result<Arc<Image>, RouteError> {
        if !self.broker().node.confirm_image(deadline).await {
            return Err(RouteError::MetadataUnavailable);
        }
        Ok(self.broker().image())
    }
}

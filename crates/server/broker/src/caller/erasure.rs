//! The permissions for erasures.

use std::sync::Arc;

use quipu_access::{AccessError, Action};
use quipu_metadata::Image;
use quipu_metadata::approval::TicketId;
use quipu_runtime::Deadline;
use quipu_types::erasure::{Erasure, KEYS_MAX, KeyHashes};

use super::Caller;
use super::audit::{Act, Refusable};
use crate::erasure::{Described, ErasureError, StartErasure, check_count, select};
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

        let broker = self.broker();
        let ticket = request.ticket.clone();
        let starting = async {
            check_count("keys", request.keys.len(), KEYS_MAX)?;
            ticket.clone().map(TicketId::try_from).transpose().map_err(ErasureError::invalid)?;
            let topics = topics?;

            let keys = KeyHashes::new(request.salt, &request.keys);
            if let Some(earlier) = image.erasures.admit(&keys)? {
                let is_same = earlier.topics.values().all(|it| topics.contains_key(&it.name))
                    && earlier.topics.len() == topics.len();
                let reason = "an erasure of other topics has this salt: use a new one";
                if !is_same {
                    return Err(ErasureError::invalid(reason));
                }
                return Ok(Arc::clone(earlier));
            }

            let erasure = Erasure {
                requested_by: self.principal().to_string(),
                ticket,
                started: broker.cluster_time(),
                keys,
                topics: broker.erasable_ends(&topics, &request.keys, deadline).await?,
                ..Erasure::default()
            };
            if request.is_dry_run {
                return Ok(Arc::new(erasure));
            }

            let id = broker.node.metadata.start_erasure(erasure.clone(), deadline).await?;
            Ok(Arc::new(Erasure { id, ..erasure }))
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
    ) -> Result<Vec<Described>, ErasureError> {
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
                self.broker().erasing_nodes(&image).await
            };
            described.push((erasure, nodes));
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

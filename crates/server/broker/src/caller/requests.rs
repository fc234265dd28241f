//! What a caller may do with a store without `publish` and `subscribe`.

use std::sync::Arc;

use quipu_access::Action;
use quipu_runtime::Deadline;
use quipu_streams::{Status, StreamsError};
use quipu_types::stream::Appended;
use quipu_types::stream::request::{NewRequest, START};
use quipu_types::{PartitionId, TopicId};

use super::{Caller, Rights};
use crate::error::RouteError;
use crate::streams::WriteError;

impl Caller {
    /// Adds a request to a stream. Needs `request` for its subject. Dropping the future does not
    /// cancel a request that is queued.
    pub async fn request_stream(
        &self,
        partition: PartitionId,
        request: NewRequest,
        deadline: Deadline,
    ) -> Result<Appended, WriteError> {
        let subject = request.subject.clone();
        let write = request.check(self.principal().as_str(), self.tenant());
        let write = Arc::new(write.map_err(StreamsError::from)?);
        self.require_subject(partition.topic, &subject).await.map_err(StreamsError::from)?;
        Box::pin(self.decide_and_append(partition, &write, deadline)).await
    }

    /// The head and the label of a stream. Needs `subscribe`, unless the caller may start streams,
    /// and has started this one or finds none.
    pub async fn stream_status(
        &self,
        partition: PartitionId,
        stream: &str,
        deadline: Deadline,
    ) -> Result<Status, StreamsError> {
        let store = partition.topic;
        if !self.may_start(store).await? {
            self.require_topic(Action::Subscribe, store).await?;
        }

        let streams = self.broker().streams();
        let route = streams.route(partition, stream, deadline).await?;
        let status = streams.status(&route, stream, self.principal().as_str(), deadline).await?;
        if status.head > 0 && !status.is_own {
            self.require_topic(Action::Subscribe, store).await?;
        }
        Ok(status)
    }

    async fn may_start(&self, store: TopicId) -> Result<bool, RouteError> {
        let may_ask = |rights: &Rights<'_>| {
            rights.allows_subject(store, START) || rights.allows_topic(Action::Subscribe, store)
        };
        Ok(self.rights_for(may_ask).await?.allows_subject(store, START))
    }

    async fn require_subject(&self, store: TopicId, subject: &str) -> Result<(), RouteError> {
        let rights = self.rights_for(|rights| rights.allows_subject(store, subject)).await?;
        match rights.name_of(store) {
            Some(name) => Ok(rights.check_unnamed(Action::Request, &format!("{name}/{subject}"))?),
            // This reports the unknown topic, if the rules are enforced.
            None => rights.check_topic(Action::Request, store),
        }
    }
}

impl Rights<'_> {
    fn allows_subject(&self, store: TopicId, subject: &str) -> bool {
        let Some(name) = self.name_of(store) else { return false };
        self.allows(Action::Request, &format!("{name}/{subject}"))
    }
}

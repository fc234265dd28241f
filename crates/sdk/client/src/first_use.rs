//! Creates topics on first use. A node reports with `UNKNOWN_TOPIC` what its policies say about the
//! name, and the publisher then makes an ordinary `CreateTopic` call.

use std::sync::Arc;

use quipu_proto::v1;
use quipu_types::{Effect, ErrorCode};

use crate::call::{Call, Target};
use crate::cluster_view::Topic;
use crate::error::{ServerError, TimeoutError};
use crate::shared::Shared;
use crate::{Error, Result};

/// Reads the policies' setting `auto-create` from the `UNKNOWN_TOPIC` error of a lookup. `None` if
/// the error does not have it, for example because no policy sets it for the topic.
pub fn auto_create(error: &Error) -> Option<bool> {
    let Error::Server(error) = error else { return None };
    error.fields.get("auto_create")?.parse().ok()
}

impl Shared {
    /// Creates a topic and returns its metadata. It also succeeds if another publisher has just
    /// created the topic.
    pub(crate) async fn create_missing(
        &self,
        request: v1::CreateTopicRequest,
    ) -> Result<Arc<Topic>> {
        let name = request.name.as_str();
        // The lock only saves requests, so a call that has waited too long continues without it.
        let _guard =
            tokio::time::timeout(self.settings.request_timeout, self.creation_lock.lock()).await;
        if let Some(topic) = self.view.written_topic(name) {
            return Ok(topic);
        }

        let action = format!("create topic {name:?} on first use");
        // A repetition fails with `TOPIC_EXISTS`, which counts as a success below.
        let is_repeatable = true;
        let call = Call::new(action, Target::Any, is_repeatable);
        // The caller is publishing, so the effect of an error refers to its event, and not to the
        // topic. The topic may have been created, but the event was certainly not sent.
        let effect = Effect::None;
        match self.retry(&call, request.clone()).await {
            Ok(_) => tracing::info!(topic = name, "created a missing topic"),
            Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
            Err(Error::Server(error)) => {
                let message = format!("cannot {}: {}", call.action, error.message);
                let error = ServerError { message, effect, ..Arc::unwrap_or_clone(error) };
                return Err(Error::Server(Arc::new(error)));
            }
            Err(Error::Timeout(error)) => {
                return Err(Error::timeout(TimeoutError { effect, ..Arc::unwrap_or_clone(error) }));
            }
            Err(error) => return Err(error),
        }

        self.written_topic(name).await
    }
}

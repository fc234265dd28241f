//! Chooses the error of a topic lookup from the responses of several nodes, which may disagree.

use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::ErrorCode;

use crate::{Error, ServerError};

/// The pause that is advised before a retry if only lagging nodes have responded.
const OUTDATED_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What the nodes have reported during a lookup that has not found its topic.
#[derive(Default)]
pub(super) struct LookupEvidence {
    /// The highest metadata version that lists the topic. The lookup could not use that response,
    /// because the view ignores a version below one that it has seen.
    listed_version: Option<u64>,
    /// The highest metadata version in which the topic is unknown.
    unknown_version: Option<u64>,
    /// The last error that a node has reported for the topic.
    topic_error: Option<Error>,
    /// The error of the first call that failed as a whole.
    call_error: Option<Error>,
}

impl LookupEvidence {
    pub(super) fn record_failed_call(&mut self, error: Error) {
        self.call_error.get_or_insert(error);
    }

    pub(super) fn record_response(
        &mut self,
        name: &str,
        response: v1::MetadataResponse,
        from: &str,
    ) {
        let version = Some(response.version);
        if response.topics.iter().any(|topic| topic.name == name && topic.error.is_none()) {
            self.listed_version = self.listed_version.max(version);
        }

        if let Some(error) = response.topics.into_iter().find_map(|topic| topic.error) {
            let error = Error::from_proto(error, from);
            if error.code() == Some(ErrorCode::UnknownTopic) {
                self.unknown_version = self.unknown_version.max(version);
            }
            self.topic_error = Some(error);
        }
    }

    /// The error of the lookup. In order of precedence, it is:
    ///
    /// 1. a node's error for the topic, except an `UNKNOWN_TOPIC` that newer metadata contradicts;
    /// 2. the error of a failed call;
    /// 3. a retryable error, if outdated metadata lists the topic;
    /// 4. `UNKNOWN_TOPIC`.
    pub(super) fn into_error(self, name: &str) -> Error {
        if let Some(error) = self.topic_error {
            let is_contradicted = error.code() == Some(ErrorCode::UnknownTopic)
                && self.listed_version > self.unknown_version;
            if !is_contradicted {
                return error;
            }
        }
        if let Some(error) = self.call_error {
            return error;
        }
        if self.listed_version.is_some() {
            let text = format!("only outdated metadata of topic {name:?} is available: retry");
            let error = ServerError::local(ErrorCode::ControllerUnavailable, text);
            let retry = OUTDATED_RETRY_PAUSE.into();
            return Error::Server(Arc::new(ServerError { retry, ..error }));
        }
        Error::local(ErrorCode::UnknownTopic, format!("topic {name:?} not found"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed_at(version: u64) -> v1::MetadataResponse {
        let topic = v1::TopicMetadata { name: "fees".to_owned(), ..Default::default() };
        v1::MetadataResponse { version, topics: vec![topic], ..Default::default() }
    }

    fn unknown_at(version: u64) -> v1::MetadataResponse {
        let code = ErrorCode::UnknownTopic.to_string();
        let mut response = listed_at(version);
        response.topics[0].error = Some(v1::Error { code, ..Default::default() });
        response
    }

    fn error_after(responses: Vec<v1::MetadataResponse>) -> Error {
        let mut evidence = LookupEvidence::default();
        for response in responses {
            evidence.record_response("fees", response, "n1:1");
        }
        evidence.into_error("fees")
    }

    #[test]
    fn a_lookup_is_retryable_if_only_older_metadata_lacks_the_topic() {
        assert!(error_after(vec![listed_at(8), unknown_at(7)]).is_unavailable());
        assert!(error_after(vec![unknown_at(7), listed_at(8)]).is_unavailable());
    }

    #[test]
    fn a_topic_is_unknown_if_the_newest_metadata_lacks_it() {
        let error = error_after(vec![unknown_at(9), listed_at(8), unknown_at(7)]);
        assert_eq!(error.code(), Some(ErrorCode::UnknownTopic));
    }
}

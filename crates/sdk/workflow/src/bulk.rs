//! Sends a verb to all instances that match a filter.

use futures::{FutureExt, StreamExt, stream};
use quipu_client::stream::{Expected, Label};
use quipu_client::{ErrorCode, Result};
use serde::Serialize;

use crate::Verb;
use crate::definition::invalid;
use crate::flow::Flow;
use crate::list::{Filter, Summary};
use crate::verbs::Sent;

/// Maximum number of instances that get their verb concurrently.
const CONCURRENCY: usize = 16;

/// The result of [`Flow::send_all`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Bulk {
    /// The instances that got the verb.
    pub sent: Vec<Sent>,
    /// The number of instances that changed after they were listed, and no longer match.
    pub skipped: u64,
    /// The instances for which the verb failed.
    pub failed: Vec<NotSent>,
    /// Where the next page starts, unless this is the last one.
    pub cursor: Option<String>,
}

/// An instance for which a verb failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NotSent {
    /// `NAME/KEY`.
    pub id: String,
    /// Why.
    pub error: String,
}

impl Flow {
    /// Sends a verb to one [page](Self::list) of the unfinished instances that match. An instance
    /// gets it only if it still matches when the request is stored.
    ///
    /// # Errors
    /// As [`Self::list`]; `INVALID_FLOW`; `DENIED`. Other errors are in [`Bulk::failed`].
    pub async fn send_all(
        &self,
        filter: &Filter,
        verb: &Verb,
        request_id: Option<&str>,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<Bulk> {
        verb.check().map_err(invalid)?;
        let filter = Filter { is_unfinished: true, ..filter.clone() };
        let listing = self.list(&filter, cursor, limit).await?;

        let mut calls = Vec::new();
        for Summary { key, revision, .. } in &listing.instances {
            calls.push(self.send_if_matching(key, *revision, &filter, verb, request_id).boxed());
        }
        let mut results = stream::iter(calls).buffered(CONCURRENCY).boxed();

        let mut bulk = Bulk { cursor: listing.cursor.clone(), ..Bulk::default() };
        for Summary { id, .. } in &listing.instances {
            match results.next().await.expect("each instance has a call") {
                Ok(Some(sent)) => bulk.sent.push(sent),
                Ok(None) => bulk.skipped += 1,
                Err(error) if error.is_denied() && bulk.sent.is_empty() => return Err(error),
                Err(error) => {
                    bulk.failed.push(NotSent { id: id.clone(), error: error.to_string() })
                }
            }
        }
        Ok(bulk)
    }

    /// Sends a verb to an instance that [`Self::list`] has returned for `filter` at `revision`.
    /// Returns `None` if the instance no longer matches.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn send_if_matching(
        &self,
        key: &str,
        revision: u64,
        filter: &Filter,
        verb: &Verb,
        request_id: Option<&str>,
    ) -> Result<Option<Sent>> {
        use ErrorCode::{StreamConflict, WrongFlowState};
        let mut sending = self.sending(key, verb, request_id)?;
        let mut head = revision;
        loop {
            sending.expected = Expected::Revision(head);
            let error = match sending.send().await {
                Err(error) if matches!(error.code(), Some(StreamConflict | WrongFlowState)) => {
                    error
                }
                result => return result.map(Some),
            };

            let current = self.head(key).await?;
            let Some((revision, _)) = current.filter(|(_, it)| self.still_matches(filter, it))
            else {
                return Ok(None);
            };
            if error.code() != Some(StreamConflict) {
                return Err(error);
            }
            head = revision;
        }
    }

    /// Checks the parts of a filter that can stop matching.
    fn still_matches(&self, filter: &Filter, label: &Label) -> bool {
        let has_word = |word: &String| label.text.split(' ').any(|it| it == word);
        label.phase.is_open()
            && filter.of_streams().words.iter().all(has_word)
            && (!filter.is_overdue || label.is_overdue(self.cluster_time()))
    }
}

//! The permissions for writing and reading records.

use std::time::Duration;

use quipu_access::{AccessError, Action, Permission, Verdict};
use quipu_runtime::Deadline;
use quipu_search::{SearchCommand, SearchError, SearchPage};
use quipu_security::producer_id;
use quipu_types::limits::SEARCH_CALLS_MAX;
use quipu_types::{Enforcement, OffsetGaps, ProducerEpoch, ProducerId, TopicId};

use super::{Caller, Credential, Rights, allowed_items, merge_results};
use crate::error::RouteError;
use crate::fetch::{FetchCommand, FetchPosition, Fetched, FetchedPartition};
use crate::list_offsets::{FoundOffset, ListOffsetsError, OffsetQuery};
use crate::produce::{self, ProduceCommand, ProduceEntry, ProduceError, ProduceFuture};

/// A command whose allowed batches have been inspected and have capacity in their shards' queues.
pub struct Admitted {
    allowed: produce::Admitted,
    checks: Vec<Result<(), ProduceError>>,
}

impl Rights<'_> {
    /// Checks `subscribe` again for a fetch in progress, and records no denial. The client never
    /// sees this error, because the fetch starts over and then reports each denied position.
    fn recheck_fetch(&self, topics: &[TopicId]) -> Result<(), AccessError> {
        for id in topics {
            // A topic that was deleted has no name. The fetch reports that itself.
            if let Some(name) = self.name_of(*id)
                && !self.allows(Action::Subscribe, name)
            {
                return Err(AccessError::Ended);
            }
        }
        Ok(())
    }
}

impl Caller {
    /// Inspects the batches for whose topics the caller has `publish` and whose producer ids it
    /// may use, and waits until their shards have capacity. Dropping the future appends nothing.
    ///
    /// # Errors
    /// `Overloaded`: the command's deadline passed first; nothing was appended.
    pub async fn admit(&self, command: ProduceCommand) -> Result<Admitted, ProduceError> {
        let topics: Vec<_> = command.entries.iter().map(|entry| entry.topic).collect();
        let topic_checks = self.check_topics(Action::Publish, topics.into_iter()).await;
        let checks: Vec<Result<(), ProduceError>> = topic_checks
            .into_iter()
            .zip(&command.entries)
            .map(|(topic_check, entry)| {
                topic_check?;
                self.check_producer_id(entry)
            })
            .collect();

        let command =
            ProduceCommand { entries: allowed_items(command.entries, &checks), ..command };
        Ok(Admitted { allowed: self.broker().admit(command).await?, checks })
    }

    /// Rejects a batch with the producer id of another principal. It could fence that producer, or
    /// use up its sequence numbers.
    fn check_producer_id(&self, entry: &ProduceEntry) -> Result<(), ProduceError> {
        let producer = entry.batch.header().producer_id;
        if self.enforcement() != Enforcement::Require
            || !producer_id::is_foreign(producer, self.principal())
        {
            return Ok(());
        }

        let error = ProduceError::ForeignProducer(producer);
        let image = self.broker().image();
        let name =
            image.topic_by_id(&entry.topic).map(|it| it.name.to_string()).unwrap_or_default();
        let permission = Permission { action: Action::Publish, name };
        self.record_denial(&permission, Verdict::NoRule, &error.to_string());
        Err(error)
    }

    /// Queues the admitted batches in order. Returns one future per batch of the command, including
    /// the denied ones. Dropping a future does not cancel its append.
    #[must_use = "the futures carry the acknowledgements"]
    pub fn produce(&self, Admitted { mut allowed, checks }: Admitted) -> Vec<ProduceFuture> {
        self.hide_schemas(allowed.invalid_records());
        merge_results(checks, self.produce_audited(allowed), |_, error| {
            ProduceFuture::refused(error)
        })
    }

    /// Issues a new producer id, which only this caller's principal may use.
    ///
    /// # Errors
    /// The caller has `publish` on no topic.
    pub async fn init_producer(&self) -> Result<(ProducerId, ProducerEpoch), AccessError> {
        let are_sufficient =
            |rights: &Rights<'_>| rights.satisfies(|grants| grants.has_any(Action::Publish));
        self.rights_for(are_sufficient).await?.check_any(Action::Publish)?;
        Ok((self.new_producer_id(), ProducerEpoch::new(0)))
    }

    pub(super) fn new_producer_id(&self) -> ProducerId {
        let owner =
            if self.credential() == Credential::None { None } else { Some(self.principal()) };
        producer_id::issue(owner)
    }

    /// Reads batches, and waits for them until the command's deadline. Each position needs
    /// `subscribe`. If the caller loses that permission while the fetch waits, the fetch ends
    /// immediately and returns no record of that topic.
    ///
    /// Errors are reported per partition. Dropping the future stops reading.
    pub async fn fetch(&self, command: FetchCommand) -> Fetched {
        loop {
            let topics: Vec<_> = command.positions.iter().map(|position| position.topic).collect();
            let checks = self.check_topics(Action::Subscribe, topics.iter().copied()).await;

            let mut allowed = command.clone();
            allowed.bytes_max = self.fetch_bytes_max(command.bytes_max);
            if checks.iter().any(Result::is_err) {
                // The errors are reported without waiting for records.
                allowed.positions = allowed_items(allowed.positions, &checks);
                allowed.deadline = Deadline::after(self.clock(), Duration::ZERO);
            }

            let mut topics = allowed_items(topics, &checks);
            topics.dedup();
            let still_allowed = |rights: &Rights<'_>| rights.recheck_fetch(&topics);

            let fetched = tokio::select! {
                biased;
                fetched = self.broker().fetch(allowed, self.principal()) => fetched,
                _ = self.wait_until_denied(still_allowed), if !topics.is_empty() => continue,
            };
            if topics.is_empty() || self.rights().and_then(|rights| still_allowed(&rights)).is_ok()
            {
                self.charge_fetched(&fetched);
                self.record_read(&fetched);
                return with_refused(fetched, &command, checks);
            }
        }
    }

    /// Looks up offsets. Each query needs `describe`. Returns one result per query, in order.
    /// "Latest" covers every append that was acknowledged before the call.
    pub async fn list_offsets(
        &self,
        queries: &[OffsetQuery],
        deadline: Deadline,
    ) -> Vec<Result<FoundOffset, ListOffsetsError>> {
        let topics: Vec<_> = queries.iter().map(|query| query.topic).collect();
        let checks = self.check_topics(Action::Describe, topics.into_iter()).await;
        let results = self
            .broker()
            .list_offsets(
                &allowed_items(queries.iter().copied(), &checks),
                self.principal(),
                deadline,
            )
            .await;
        merge_results(checks, results, |_, error| Err(error.into()))
    }

    /// Searches one partition for events, and returns one page. Needs `subscribe`. The batches
    /// that it reads are charged like those of a fetch.
    ///
    /// # Errors
    /// [`SearchError`]. The call has no side effects.
    pub async fn search(
        &self,
        command: SearchCommand,
        deadline: Deadline,
    ) -> Result<SearchPage, SearchError> {
        self.require_topic(Action::Subscribe, command.partition.topic).await?;

        let partition = command.partition;
        let bytes_max = self.fetch_bytes_max(usize::MAX).div_ceil(SEARCH_CALLS_MAX);
        let principal = self.principal().to_string();
        let page = self.broker().search().page(command, &principal, bytes_max, deadline).await?;
        self.charge_read([page.bytes_read]);
        self.record_read_offsets(partition, page.events.iter().map(|event| event.offset));
        Ok(page)
    }
}

/// Adds to the result of a fetch an error for each position whose permission check failed.
fn with_refused(
    mut fetched: Fetched,
    command: &FetchCommand,
    checks: Vec<Result<(), RouteError>>,
) -> Fetched {
    let refused = |index: usize, error: RouteError| {
        let FetchPosition { topic, partition, .. } = command.positions[index];
        FetchedPartition { topic, partition, gaps: OffsetGaps::NONE, result: Err(error.into()) }
    };
    if command.lists_all {
        fetched.partitions = merge_results(checks, fetched.partitions, refused);
    } else {
        for (index, check) in checks.into_iter().enumerate() {
            if let Err(error) = check {
                fetched.partitions.push(refused(index, error));
            }
        }
    }
    fetched
}

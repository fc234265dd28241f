//! Reads the positions of the groups, searches the partitions, and then queries the queues.
//!
//! The order matters. A worker stores a dead letter before it commits, so if an event was committed
//! before the search, the search finds its dead letter. If it finds none, the event was handled.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use quipu_client::queue::{Queue, Queues};
use quipu_client::{Admin, Error, ErrorCode, GroupDescription, Retry, TopicPartition};
use quipu_types::TopicName;
use quipu_types::dead_letters::{GROUP, Settled};
use quipu_types::limits::SEARCH_CALLS_MAX;

use super::findings::{Findings, Location, Query, Stop};
use crate::queues;

/// The steps of progress that one partition counts.
const STEPS: u64 = 1_000;

/// Adds to `findings` as it proceeds, so that they are usable if the future is dropped.
///
/// # Errors
/// If the topics cannot be listed, or a topic that the query names is missing or may not be read.
pub async fn run(admin: &Admin, query: &Query, findings: &RefCell<Findings>) -> Result<(), Error> {
    let search = Search::start(admin, query, findings).await?;
    search.read_groups().await;
    search.read_dead_letter_topics().await;
    search.search_partitions().await?;
    search.read_queues().await;
    Ok(())
}

/// Finds only the events, without the positions of groups. Errors are those of [`run`].
pub async fn find_events(
    admin: &Admin,
    query: &Query,
    findings: &RefCell<Findings>,
) -> Result<(), Error> {
    let search = Search::start(admin, query, findings).await?;
    search.search_partitions().await
}

struct Search<'a> {
    admin: &'a Admin,
    query: &'a Query,
    findings: &'a RefCell<Findings>,
    /// The shards that did not respond. Their other partitions do not wait for the timeout again.
    unavailable_shards: RefCell<BTreeSet<u32>>,
}

impl<'a> Search<'a> {
    async fn start(
        admin: &'a Admin,
        query: &'a Query,
        findings: &'a RefCell<Findings>,
    ) -> Result<Self, Error> {
        for topic in &query.topics {
            admin.describe_topic(topic).await?;
        }
        Ok(Self { admin, query, findings, unavailable_shards: RefCell::default() })
    }

    async fn search_partitions(&self) -> Result<(), Error> {
        let partitions = self.partitions().await?;
        let pending = partitions.iter().map(|(partition, _)| partition.clone()).collect();
        self.findings.borrow_mut().pending = Some(pending);
        self.findings.borrow_mut().steps = STEPS * partitions.len() as u64;
        let searches = stream::iter(partitions)
            .map(|(partition, shard)| Box::pin(self.search(partition, shard)))
            .buffer_unordered(SEARCH_CALLS_MAX);
        searches.try_collect().await
    }

    async fn read_groups(&self) {
        let groups = match self.admin.list_groups().await {
            Ok(groups) => groups,
            Err(error) => return self.add_problem("the list of groups".to_owned(), &error),
        };

        let names = groups.into_iter().map(|it| it.group).filter(|name| name != GROUP);
        stream::iter(names)
            .for_each_concurrent(SEARCH_CALLS_MAX, |name| self.read_group(name))
            .await;
    }

    async fn read_group(&self, name: String) {
        match self.admin.describe_group(&name).await {
            Ok(group) => self.add_group(&name, group),
            // The group was just deleted.
            Err(error) if error.is_not_found() => {}
            Err(error) => self.add_problem(format!("group {name}"), &error),
        }
    }

    async fn read_queues(&self) {
        let client = &self.admin.queues();
        let queues = match queues::declared(client, None).await {
            Ok(queues) => queues,
            Err(error) => return self.add_problem("the list of queues".to_owned(), &error),
        };

        stream::iter(&queues)
            .for_each_concurrent(SEARCH_CALLS_MAX, |queue| self.read_queue(client, queue))
            .await;
    }

    /// Finds out what a queue has done with each event that it delivers.
    async fn read_queue(&self, client: &Queues, queue: &Queue) {
        let positions: Vec<_> = self
            .findings
            .borrow()
            .events
            .iter()
            .filter(|event| queues::delivers(queue, &event.record, event.event_type.as_deref()))
            .map(|event| (event.record.partition, event.record.offset))
            .collect();

        for (partition, offset) in positions {
            match client.handling(queue, partition, offset).await {
                Ok(handling) => {
                    let location = Location { topic: queue.topic.clone(), partition, offset };
                    let handlings = &mut self.findings.borrow_mut().queues;
                    handlings.entry(location).or_default().push((queue.name.clone(), handling));
                }
                // The queue was just deleted, or the caller may not query it.
                Err(error) if error.is_not_found() || error.is_denied() => break,
                Err(error) => return self.add_problem(format!("queue {}", queue.name), &error),
            }
        }
    }

    fn add_group(&self, name: &str, group: GroupDescription) {
        let readers = &mut self.findings.borrow_mut().readers;
        for partition in group.partitions {
            let groups = readers.entry(partition.topic).or_default();
            let positions = groups.entry(name.to_owned()).or_default();
            if let Some(offset) = partition.committed {
                positions.insert(partition.partition, offset);
            }
        }
    }

    async fn read_dead_letter_topics(&self) {
        let positions = match self.admin.fetch_offsets(GROUP).await {
            Ok(positions) => positions,
            Err(error) if error.is_not_found() => BTreeMap::new(),
            Err(error) => return self.add_problem("the list of dead letters".to_owned(), &error),
        };
        let settled = positions.into_iter().map(|(partition, position)| {
            (partition, Settled::new(position.offset, &position.metadata))
        });
        self.findings.borrow_mut().dead_letters = Some(settled.collect());
    }

    /// The partitions to search, each with its shard.
    async fn partitions(&self) -> Result<Vec<(TopicPartition, u32)>, Error> {
        let topics = self.admin.list_topics().await?;
        let mut findings = self.findings.borrow_mut();
        findings.visible = topics.iter().map(|topic| topic.name.clone()).collect();

        let dead_letters = findings.dead_letters.iter().flat_map(BTreeMap::keys);
        let mut selected: BTreeSet<&str> = dead_letters.map(|it| &*it.topic).collect();
        selected.extend(self.query.topics.iter().map(String::as_str));

        let mut partitions = Vec::new();
        for topic in topics.iter().filter(|topic| topic.name != TopicName::AUDIT) {
            if self.query.topics.is_empty() || selected.contains(topic.name.as_str()) {
                for partition in &topic.partitions {
                    let name = TopicPartition::new(topic.name.as_str(), partition.index);
                    partitions.push((name, partition.shard));
                }
            }
        }

        partitions.retain(|(partition, _)| findings.scope.contains(&partition.topic));
        partitions.sort();
        Ok(partitions)
    }

    /// Searches a partition, and records why if that fails. The error ends the whole command.
    async fn search(&self, partition: TopicPartition, shard: u32) -> Result<(), Error> {
        let subject = format!("partition {partition}");
        let topic = partition.topic.to_string();
        let mut steps = 0;

        if self.unavailable_shards.borrow().contains(&shard) {
            self.add_problem(subject, format_args!("its shard {shard} is unavailable"));
        } else if let Err(error) = self.read_pages(partition.clone(), &mut steps).await {
            if error.code() == Some(ErrorCode::Denied) {
                if self.query.topics.contains(&topic) {
                    return Err(error);
                }
                self.findings.borrow_mut().denied.insert(topic);
            } else {
                // The shard's other partitions may not need the archive.
                if error.is_unavailable() && error.code() != Some(ErrorCode::ArchiveUnavailable) {
                    self.unavailable_shards.borrow_mut().insert(shard);
                }
                self.add_problem(subject, &error);
            }
        }

        let mut findings = self.findings.borrow_mut();
        findings.steps_done += STEPS - steps;
        if let Some(pending) = &mut findings.pending {
            pending.remove(&partition);
        }
        Ok(())
    }

    /// `steps` is how far this partition has advanced.
    async fn read_pages(&self, partition: TopicPartition, steps: &mut u64) -> Result<(), Error> {
        let Query { key, since, limit, .. } = self.query;
        let mut search = self.admin.search(partition.clone(), key.clone(), *since);
        let mut offsets_read = 0_u64;
        let mut undecodable = 0_u64;

        while self.is_wanted(&partition.topic) {
            let page = match search.next_page().await {
                Ok(page) => page,
                Err(error) => {
                    // The searches of other partitions may have used the quota. A call fails
                    // without waiting if the pause is longer than its timeout.
                    let pause = fetch_quota_pause(&error).ok_or(error)?;
                    tokio::time::sleep(pause).await;
                    continue;
                }
            };
            let Some(page) = page else { break };

            offsets_read = offsets_read.saturating_add(page.offsets);
            undecodable += u64::from(page.undecodable_batches);
            let offsets_total = offsets_read.saturating_add(page.offsets_left).max(1);
            let steps_reached =
                (offsets_read.saturating_mul(STEPS) / offsets_total).clamp(*steps, STEPS);

            let mut findings = self.findings.borrow_mut();
            findings.steps_done += steps_reached - *steps;
            *steps = steps_reached;
            findings.records_read += page.records_read;
            if page.offsets_left == 0 {
                findings.hidden_offsets += page.hidden_offsets;
            }
            findings.events.extend(page.events);
            if findings.events.len() > *limit {
                findings.events.truncate(*limit);
                findings.stop = Some(Stop::Limit);
            } else if page.offsets_left == 0 && page.hidden_offsets == 0 && undecodable == 0 {
                findings.searched.insert(partition.clone());
            }
        }

        if undecodable > 0 {
            let error = format!("{undecodable} batches cannot be decoded");
            self.add_problem(format!("partition {partition}"), error);
        }
        Ok(())
    }

    fn is_wanted(&self, topic: &str) -> bool {
        let findings = self.findings.borrow();
        findings.stop.is_none() && !findings.denied.contains(topic)
    }

    fn add_problem(&self, subject: String, error: impl ToString) {
        self.findings.borrow_mut().add_problem(subject, error);
    }
}

/// The pause that the node requests, if a call timed out on the quota on fetching. Unlike a quota
/// on connections, that quota becomes available again by waiting.
fn fetch_quota_pause(error: &Error) -> Option<Duration> {
    let Error::Timeout(timeout) = error else { return None };
    let Some(Error::Server(last)) = &timeout.last else { return None };
    let Retry::After(pause) = last.retry else { return None };
    last.fields.get("quota").is_some_and(|quota| quota == "fetch").then_some(pause)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quipu_client::{ServerError, TimeoutError};
    use quipu_types::Effect;

    use super::*;

    fn timeout_on(quota: &str) -> Error {
        let last = ServerError {
            code: Some(ErrorCode::Throttled),
            code_text: String::new(),
            name: String::new(),
            message: String::new(),
            effect: Effect::None,
            retry: Retry::After(Duration::from_secs(1)),
            fields: [("quota".to_owned(), quota.to_owned())].into(),
            address: String::new(),
        };
        Error::Timeout(Arc::new(TimeoutError {
            action: "search".to_owned(),
            waited: Duration::from_secs(30),
            attempts: 3,
            effect: Effect::None,
            last: Some(Error::Server(Arc::new(last))),
        }))
    }

    #[test]
    fn a_search_waits_for_the_quota_on_fetching_but_not_for_a_connection() {
        assert_eq!(fetch_quota_pause(&timeout_on("fetch")), Some(Duration::from_secs(1)));
        assert_eq!(fetch_quota_pause(&timeout_on("connections")), None);
    }
}

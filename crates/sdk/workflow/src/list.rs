//! Finds instances by reading the flow's store. The last event of an instance has its state.

use std::collections::{BTreeMap, HashMap};

use futures::future::try_join_all;
use quipu_client::{OutOfRange, Result, Start, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::event::{FlowState, TENANT_HEADER, decode};
use crate::flow::Flow;

/// Maximum number of instances that a listing holds in memory. When it is reached, only the newer
/// half is kept.
const CANDIDATES_MAX: usize = 100_000;

/// Which instances [`Flow::list`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filter {
    /// Only instances with an event from here on.
    pub since: Option<Start>,
    /// Only instances that are not [finished](FlowState::is_finished).
    pub is_unfinished: bool,
    /// Only instances in this state.
    pub state: Option<FlowState>,
    /// At most this many. Default: 100.
    pub limit: usize,
}

impl Default for Filter {
    fn default() -> Self {
        Self { since: None, is_unfinished: false, state: None, limit: 100 }
    }
}

/// The result of [`Flow::list`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Listing {
    /// The instances, the most recently changed first.
    pub instances: Vec<Summary>,
    /// Whether further instances may match.
    pub is_truncated: bool,
}

/// An instance, as its last event describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// `NAME/KEY`.
    pub id: String,
    /// The name of its stream.
    pub key: String,
    /// Its state.
    pub state: FlowState,
    /// The version of its definition.
    pub version: u64,
    /// Its tenant.
    pub tenant: Option<String>,
    /// The step of its latest event that has one, unless it is finished.
    pub step: Option<String>,
    /// The time of its last event.
    pub updated_at: TimestampMs,
}

/// The fields that events of all types have.
#[derive(Deserialize)]
struct Common {
    state: FlowState,
    version: u64,
    step: Option<String>,
}

impl Flow {
    /// Lists instances. It reads the store from `since`, or else from the oldest unsettled task if
    /// `is_unfinished` is set, or else completely.
    ///
    /// # Errors
    /// `UNKNOWN_FLOW`.
    pub async fn list(&self, filter: Filter) -> Result<Listing> {
        let mut reader = self.client().replay(self.store()).from(filter.since.unwrap_or_default());
        if filter.is_unfinished && filter.since.is_none() {
            // The start offsets only save work. If they cannot be found, for example without the
            // permission to describe the queues, reading the whole store gives an equal result.
            let floors = self.call(self.oldest_unsettled_offsets()).await.unwrap_or_default();
            // After a trim, a floor can be below the log start until the queue has counted its losses.
            reader = reader.start_offsets(floors).on_out_of_range(OutOfRange::Earliest);
        }
        let mut reader = self.call(reader.open()).await?;

        let mut summaries = HashMap::<String, Summary>::new();
        let mut is_truncated = false;
        while let Some(record) = reader.next().await.transpose()? {
            let key =
                String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()).into_owned();
            // Records of other programs and unreadable events must not fail the listing.
            let event = if record.is_stream_event() { decode(&record).ok() } else { None };
            let Some(Common { state, version, step }) = event else {
                // Only the deletion of a stream has no value.
                if record.value.is_none() {
                    summaries.remove(&key);
                }
                continue;
            };

            let earlier = summaries.remove(&key);
            if filter.state.is_some_and(|it| it != state)
                || (filter.is_unfinished && state.is_finished())
            {
                continue;
            }

            let step = if state.is_finished() { None } else { step.or_else(|| earlier?.step) };
            let tenant = record.header_text(TENANT_HEADER).map(str::to_owned);
            let id = self.id(&key);
            let updated_at = record.timestamp;
            let summary =
                Summary { id, key: key.clone(), state, version, tenant, step, updated_at };
            summaries.insert(key, summary);

            if summaries.len() == CANDIDATES_MAX {
                let newer_half = newest(summaries, CANDIDATES_MAX / 2).into_iter();
                summaries = newer_half.map(|it| (it.key.clone(), it)).collect();
                is_truncated = true;
            }
        }

        is_truncated |= summaries.len() > filter.limit;
        Ok(Listing { instances: newest(summaries, filter.limit), is_truncated })
    }

    /// For each partition, an offset at or below the tasks of all unfinished instances. The map is
    /// empty if these offsets are not known.
    async fn oldest_unsettled_offsets(&self) -> Result<BTreeMap<u32, u64>> {
        if Box::pin(self.is_queue_hidden(None)).await? {
            return Ok(BTreeMap::new());
        }

        let queues = self.client().queues();
        let versions = self.versions().await?;
        // Describe each queue by name, so that a deleted queue is an error. The caller then reads
        // the whole store, which is the only way to find the instances that wait for that queue.
        let names = Vec::from_iter(versions.actions().into_iter().map(|it| self.queue(it)));
        let describing =
            Vec::from_iter(names.iter().map(|it| queues.describe(Some(self.store()), Some(it))));

        let mut start_offsets = BTreeMap::new();
        for queue in try_join_all(describing).await?.into_iter().flatten() {
            if !queue.unavailable.is_empty() {
                return Ok(BTreeMap::new());
            }
            for partition in queue.partitions {
                let start = start_offsets.entry(partition.partition).or_insert(partition.floor);
                *start = partition.floor.min(*start);
            }
        }
        Ok(start_offsets)
    }
}

fn newest(summaries: HashMap<String, Summary>, count: usize) -> Vec<Summary> {
    let mut sorted = Vec::from_iter(summaries.into_values());
    sorted.sort_by(|a, b| (b.updated_at, &a.key).cmp(&(a.updated_at, &b.key)));
    sorted.truncate(count);
    sorted
}

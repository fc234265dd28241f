//! Finds instances by reading the flow's store. The last event of an instance has its state.

use std::collections::{BTreeMap, HashMap};

use futures::future::try_join_all;
use quipu_client::{Result, Start, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::event::{FlowState, TENANT_HEADER, decode};
use crate::flow::Flow;

/// The number of instances in memory at which a listing keeps only the newer half.
const CANDIDATES_MAX: usize = 100_000;

/// Which instances [`Flow::list`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filter {
    /// Only those with an event from here on.
    pub since: Option<Start>,
    /// Only those that are not [finished](FlowState::is_finished).
    pub is_unfinished: bool,
    /// Only those in this state.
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
            // Without the permission to describe the queues, the whole store gives the same result.
            reader = reader.start_offsets(self.call(self.unsettled()).await.unwrap_or_default());
        }
        let mut reader = self.call(reader.open()).await?;

        let mut found = HashMap::<String, Summary>::new();
        let mut is_truncated = false;
        while let Some(record) = reader.next().await.transpose()? {
            let key =
                String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()).into_owned();
            let (true, Ok(Common { state, version, step })) =
                (record.is_stream_event(), decode(&record))
            else {
                // Only the deletion of a stream has no value.
                if record.value.is_none() {
                    found.remove(&key);
                }
                continue;
            };

            let earlier = found.remove(&key);
            if filter.state.is_some_and(|it| it != state)
                || (filter.is_unfinished && state.is_finished())
            {
                continue;
            }

            let step = step.or_else(|| earlier?.step).filter(|_| !state.is_finished());
            let tenant = record.header_text(TENANT_HEADER).map(str::to_owned);
            let id = self.id(&key);
            let updated_at = record.timestamp;
            let summary =
                Summary { id, key: key.clone(), state, version, tenant, step, updated_at };
            found.insert(key, summary);

            if found.len() == CANDIDATES_MAX {
                let kept = newest(found, CANDIDATES_MAX / 2).into_iter();
                found = kept.map(|it| (it.key.clone(), it)).collect();
                is_truncated = true;
            }
        }

        is_truncated |= found.len() > filter.limit;
        Ok(Listing { instances: newest(found, filter.limit), is_truncated })
    }

    /// For each partition, an offset at or below the tasks of all unfinished instances, or nothing.
    async fn unsettled(&self) -> Result<BTreeMap<u32, u64>> {
        if Box::pin(self.is_hidden(None)).await? {
            return Ok(BTreeMap::new());
        }

        let queues = self.client().queues();
        let versions = self.versions().await?;
        // If one of these was deleted, its instances are found only by reading everything.
        let names = Vec::from_iter(versions.actions().into_iter().map(|it| self.queue(it)));
        let describing =
            Vec::from_iter(names.iter().map(|it| queues.describe(Some(self.store()), Some(it))));

        let mut lowest = BTreeMap::new();
        for queue in try_join_all(describing).await?.into_iter().flatten() {
            if !queue.unavailable.is_empty() {
                return Ok(BTreeMap::new());
            }
            for part in queue.partitions {
                let offset = part.oldest.iter().map(|it| it.offset).fold(part.cursor, u64::min);
                let known = lowest.entry(part.partition).or_insert(offset);
                *known = offset.min(*known);
            }
        }
        Ok(lowest)
    }
}

fn newest(found: HashMap<String, Summary>, count: usize) -> Vec<Summary> {
    let mut all = Vec::from_iter(found.into_values());
    all.sort_by(|a, b| (b.updated_at, &a.key).cmp(&(a.updated_at, &b.key)));
    all.truncate(count);
    all
}

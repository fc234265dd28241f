//! Lists and counts labelled streams. It takes two steps: the index, then the log.

use std::sync::Arc;

use quipu_indexes::{IndexError, Scanned, StreamRows, read_event};
use quipu_node::Route;
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_types::Offset;
use quipu_types::stream::{Found, Holder, Query, name_of};

use crate::cold::leading_cold;
use crate::error::StreamsError;
use crate::read::size_bytes;
use crate::streams::Streams;

/// The result of a query, before the names are read.
#[derive(Debug)]
pub struct Matches {
    handle: PartitionHandle,
    query: Query,
    pub(crate) scanned: Scanned,
}

impl Matches {
    fn offsets_to_preload(&self) -> Vec<Offset> {
        let names = self.scanned.unnamed.iter().map(|stream| stream.first_offset);
        let mut holder = None;
        if ends_count(&self.query, &self.scanned.found) {
            holder = self.handle.held_by_stream().map(|held| held.floor);
        }

        let log_start = self.handle.progress().log_start();
        let retained = names.chain(holder).filter(|offset| *offset >= log_start);
        leading_cold(retained, self.handle.released_end())
    }
}

impl Streams {
    /// Searches the index, and waits for the archive if the first name is only there.
    /// It sees every append that was acknowledged before the call.
    pub async fn search(
        self: &Arc<Self>,
        route: &Route,
        query: Query,
        principal: &str,
        deadline: Deadline,
    ) -> Result<Matches, StreamsError> {
        self.confirm_leader(route.shard, deadline).await?;
        let matches = self.scan(route, query, deadline).await?;
        self.preload(&matches.handle, matches.offsets_to_preload(), principal, deadline).await?;
        Ok(matches)
    }

    pub(crate) async fn scan(
        self: &Arc<Self>,
        route: &Route,
        query: Query,
        deadline: Deadline,
    ) -> Result<Matches, StreamsError> {
        let now = self.node.cluster_time();
        let scan = move |index: &StreamRows<'_>, handle| {
            Ok(Matches { handle, query: query.clone(), scanned: index.scan(&query, now)? })
        };
        self.look_up(route, deadline, scan).await
    }

    /// Reads the names from first events up to `bytes_max` or a cold one, and from at least one.
    /// Also returns a bound on the size of the result.
    pub async fn name(
        self: &Arc<Self>,
        matches: Matches,
        bytes_max: usize,
        principal: &str,
        deadline: Deadline,
    ) -> Result<(Found, usize), StreamsError> {
        let partition = matches.handle.id();
        self.run_read(partition, principal, deadline, move |_| read_names(&matches, bytes_max))
            .await
    }
}

fn read_names(matches: &Matches, bytes_max: usize) -> Result<(Found, usize), StreamsError> {
    let Matches { handle, query, scanned } = matches;
    let mut found = scanned.found.clone();
    let mut bytes = 0;
    for (position, stream) in scanned.unnamed.iter().enumerate() {
        let first = match read_event(handle, stream.first_offset) {
            Ok(Some(first)) => first,
            Ok(None) => continue,
            Err(IndexError::Cold { .. }) if position > 0 => {
                found.cursor = Some(stream.first_offset);
                break;
            }
            Err(error) => return Err(error.into()),
        };

        let bytes_with_stream = bytes + size_bytes(&first) + stream.label.text.len();
        if found.is_full(query) || (bytes_with_stream > bytes_max && bytes > 0) {
            found.cursor = Some(stream.first_offset);
            break;
        }
        bytes = bytes_with_stream;
        found.add(query, stream.clone(), &first);
    }

    if ends_count(query, &found) {
        found.counts.holders.extend(holder(handle)?);
    }
    for count in &found.counts.labels {
        bytes += size_of_val(count) + count.text.len();
    }
    Ok((found, bytes))
}

/// The last page of a count names the stream that holds the partition.
fn ends_count(query: &Query, found: &Found) -> bool {
    query.streams_max.is_none() && found.cursor.is_none()
}

fn holder(handle: &PartitionHandle) -> Result<Option<Holder>, StreamsError> {
    let Some(held) = handle.held_by_stream() else { return Ok(None) };
    Ok(read_event(handle, held.floor)?.map(|first| Holder {
        partition: handle.id().index.get(),
        stream: name_of(&first),
        bytes: held.bytes,
        is_urgent: held.is_urgent,
    }))
}

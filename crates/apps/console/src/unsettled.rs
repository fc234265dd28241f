//! The unsettled records of a queue that a URL selects.

use quipu_client::queue::{EntryState, Filter, Queue, Span};
use quipu_gateway::{Problem, Result};
use quipu_insight::queues::scan::Scan;

use crate::picks;
use crate::viewer::Viewer;

/// The parameters of a selection.
pub(crate) const PARAMETERS: [&str; 5] = ["topic", "state", "key", "range", "pick"];
/// The calls of a scan in one request. The script then requests the rest.
pub(crate) const SCAN_CALLS_MAX: usize = 16;
pub(crate) const STATES: [(&str, EntryState); 6] = [
    ("backlog", EntryState::Backlog),
    ("ready", EntryState::Ready),
    ("locked", EntryState::Locked),
    ("delayed", EntryState::Delayed),
    ("retrying", EntryState::Retrying),
    ("blocked", EntryState::Blocked),
];

/// The queue that the path and the parameter `topic` name, without its figures.
pub(crate) async fn queue(viewer: &Viewer) -> Result<Queue> {
    let topic = viewer.get::<String>("topic")?;
    let topic = topic.ok_or_else(|| Problem::invalid("topic", "name the topic of the queue"))?;
    Ok(Box::pin(viewer.client().queues().get(&topic, &viewer.name)).await?)
}

pub(crate) fn state(viewer: &Viewer) -> Result<Option<EntryState>> {
    let Some(text) = viewer.get::<String>("state")? else { return Ok(None) };
    let Some((_, state)) = STATES.into_iter().find(|(name, _)| *name == text) else {
        let names = STATES.map(|(name, _)| name).join(", ");
        return Err(Problem::invalid("state", format!("use one of {names}")));
    };
    Ok(Some(state))
}

/// A scan of the selected records, which continues at the position `next`.
pub(crate) fn scan<'q>(viewer: &Viewer, queue: &'q Queue) -> Result<Scan<'q>> {
    let mut positions = Vec::from_iter(picks::picked(viewer));
    if positions.is_empty() {
        positions.extend(viewer.text("range").split_whitespace().map(str::to_owned));
    }
    let filter =
        Filter { key: viewer.get::<String>("key")?.map(Into::into), state: state(viewer)? };

    let mut scan = Scan::new(viewer.client().queues(), queue, &positions, filter)?;
    if let Some(next) = viewer.get::<Span>("next")? {
        scan.skip_to(next.partition, next.offsets.start);
    }
    Ok(scan)
}

//! Orders events as trees of causes. Publishers choose the ids, so an id may repeat, a cause may be
//! missing, and causes may form a cycle. Nothing here is recursive, because a chain may be long.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::FoundEvent;
use serde::Serialize;

/// Why an event is not shown below its cause, or is shown again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Remark {
    /// The event's cause is not among the events.
    CauseNotFound,
    /// The event is its own cause, directly or through other events.
    Cycle,
    /// The previous event has the same id.
    Repeated,
}

/// An event's place in the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Node {
    /// The index of the event.
    pub(super) event: usize,
    pub(super) depth: usize,
    pub(super) remark: Option<Remark>,
}

/// Returns one node per event. An event is followed by the later events with its id, and then by the
/// events that it caused. Otherwise the order of `events` is kept.
pub(super) fn arrange(events: &[FoundEvent]) -> Vec<Node> {
    let mut by_id: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, event) in events.iter().enumerate() {
        by_id.entry(&event.id).or_default().push(index);
    }

    // Only the first event with an id is linked to its cause and its effects.
    let copies = |index: usize| &by_id[events[index].id.as_str()];
    let cause = |index: usize| Some(by_id.get(events[index].causation_id.as_deref()?)?[0]);
    let firsts = || (0..events.len()).filter(|index| copies(*index)[0] == *index);

    let mut effects: Vec<Vec<usize>> = vec![Vec::new(); events.len()];
    for index in firsts() {
        if let Some(cause) = cause(index) {
            effects[cause].push(index);
        }
    }

    let mut nodes = Vec::new();
    let mut is_shown = vec![false; events.len()];
    // Every event that remains after the trees of the roots is in a cycle or below one.
    for start in firsts().filter(|index| cause(*index).is_none()).chain(firsts()) {
        if is_shown[start] {
            continue;
        }
        let mut pending = vec![root_of(start, events, cause)];
        while let Some(node) = pending.pop() {
            is_shown[node.event] = true;
            nodes.push(node);
            for &event in &copies(node.event)[1..] {
                nodes.push(Node { event, remark: Some(Remark::Repeated), ..node });
            }

            // In reverse, so that the first effect is on top of the stack.
            for &event in effects[node.event].iter().rev() {
                if !is_shown[event] {
                    pending.push(Node { event, depth: node.depth + 1, remark: None });
                }
            }
        }
    }
    nodes
}

/// Follows the causes of an event to their end, or to the first event that is visited twice.
fn root_of(
    mut event: usize,
    events: &[FoundEvent],
    cause: impl Fn(usize) -> Option<usize>,
) -> Node {
    let mut visited = BTreeSet::new();
    while let Some(next) = cause(event) {
        if !visited.insert(event) {
            return Node { event, depth: 0, remark: Some(Remark::Cycle) };
        }
        event = next;
    }
    let names_cause = events[event].causation_id.is_some();
    let remark = if names_cause { Some(Remark::CauseNotFound) } else { None };
    Node { event, depth: 0, remark }
}

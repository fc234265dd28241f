//! The loads from the archive that a fetch waits for.

use futures::future::select_all;
use quipu_access::Principal;
use quipu_node::{ColdReader, Load, Node};
use quipu_partition::archive::BLOCK_BYTES;

use super::Position;
use super::round::Source;

/// How many partitions of a fetch load at a time. Without a limit, a reader of thousands of
/// partitions would load data that is evicted before its responses have space for it.
const LOADS_MAX: usize = 16;

/// The loads of one fetch. They continue when it ends, and the client's next fetch joins them.
pub(super) struct Loads<'a> {
    node: &'a Node,
    principal: &'a Principal,
    /// A client that requests little data is looking up single records, so nothing is read ahead.
    is_sequential: bool,
    running: Vec<PositionLoad>,
}

struct PositionLoad {
    /// The index of the position in the fetch.
    index: usize,
    load: Load,
}

impl<'a> Loads<'a> {
    pub(super) fn new(node: &'a Node, principal: &'a Principal, response_bytes_max: usize) -> Self {
        let is_sequential = response_bytes_max > BLOCK_BYTES;
        Self { node, principal, is_sequential, running: Vec::new() }
    }

    /// Starts loading what the reads have missed, beginning with the position at the index `first`.
    pub(super) fn start(&mut self, positions: &mut [Position<Source>], first: usize) {
        for index in (first..positions.len()).chain(0..first) {
            if self.running.len() == LOADS_MAX {
                break;
            }
            let Ok(reader) = &mut positions[index].state else { continue };
            let Some(miss) = reader.take_miss() else { continue };

            let load = self.node.load(miss, &self.cold_reader());
            self.running.push(PositionLoad { index, load });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    fn cold_reader(&self) -> ColdReader {
        let name = self.principal.to_string();
        if self.is_sequential {
            ColdReader::sequential(&name).of_principal()
        } else {
            ColdReader::random(&name).of_principal()
        }
    }

    /// Waits until a load has ended, and forever if there is none. Cancel-safe.
    pub(super) async fn wait_for_any(&self) {
        if self.running.is_empty() {
            return std::future::pending().await;
        }
        let waits = self.running.iter().map(|running| Box::pin(running.load.wait()));
        // `take_ended` reports the result.
        let _ = select_all(waits).await;
    }

    /// Resumes or fails the positions whose loads have ended. The returned loads pin their data, so
    /// keep them until it has been read.
    pub(super) fn take_ended(&mut self, positions: &mut [Position<Source>]) -> Vec<Load> {
        let mut ended = Vec::new();
        for PositionLoad { index, load } in self.running.extract_if(.., |it| it.load.is_done()) {
            positions[index].update(|reader| reader.end_load(load.failure()));
            ended.push(load);
        }
        ended
    }

    /// Fails the positions whose last attempt to load has failed. A request to an unreachable
    /// archive can outlast many fetches, so the client might otherwise never get its error.
    pub(super) fn report_failures(self, positions: &mut [Position<Source>]) {
        for PositionLoad { index, load } in self.running {
            if let Some(failure) = load.failure() {
                positions[index].update(|reader| reader.end_load(Some(failure)));
            }
        }
    }
}

//! Provisional acknowledgements. An append with `acks=leader` is acknowledged when the leader has
//! flushed it, before it is committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quipu_types::{Acks, Offset};

use super::{Responder, Waiter};
use crate::append::{AppendResponder, Appended};
use crate::replication::OnFlushed;

/// The appends that wait for the leader's own flush, by their index in the bundle.
#[derive(Clone, Default)]
pub(super) struct Provisional {
    waiters: Arc<Mutex<BTreeMap<usize, (AppendResponder, Appended)>>>,
}

impl Provisional {
    /// Takes over the response channel of an append with `acks=leader`.
    pub(super) fn take_responder(&self, index: usize, waiter: &mut Waiter, log_start: Offset) {
        let Responder::Append(append) = &mut waiter.responder else { return };
        // A deliberate bug that the tests must detect.
        let skips_quorum = quipu_failpoint::is_planted("plant.quorum.not-awaited");
        if append.acks == Acks::None || (append.acks == Acks::Quorum && !skips_quorum) {
            return;
        }

        let log_append_time = append.log_append_time;
        let appended =
            Appended { base_offset: None, log_start, is_duplicate: false, log_append_time };
        if let Some(responder) = append.responder.take() {
            self.lock().insert(index, (responder, appended));
        }
    }

    /// The flush callback; `None` if no append waits for the flush.
    pub(super) fn on_flushed(&self) -> Option<OnFlushed> {
        if self.lock().is_empty() {
            return None;
        }
        let provisional = self.clone();
        Some(Box::new(move || {
            for (_, (responder, appended)) in std::mem::take(&mut *provisional.lock()) {
                drop(responder.send(Ok(appended)));
            }
        }))
    }

    /// Moves the response channels that the flush callback has not used back into `waiters`. Some
    /// remain if the final outcome arrives before the leader's own flush.
    pub(super) fn return_responders(&self, mut waiters: Vec<Waiter>) -> Vec<Waiter> {
        for (index, (responder, _)) in std::mem::take(&mut *self.lock()) {
            if let Some(Waiter { responder: Responder::Append(waiter), .. }) =
                waiters.get_mut(index)
            {
                debug_assert!(waiter.responder.is_none(), "an append has one response channel");
                waiter.responder = Some(responder);
            }
        }
        waiters
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, (AppendResponder, Appended)>> {
        self.waiters.lock()
    }
}

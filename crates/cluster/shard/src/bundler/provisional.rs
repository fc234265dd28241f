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
    pub(super) fn move_in(&self, place: usize, waiter: &mut Waiter, log_start: Offset) {
        let Responder::Append(append) = &mut waiter.answer else { return };
        let waits = !quipu_failpoint::is_planted("plant.quorum.not-awaited");
        if append.acks == Acks::None || append.acks == Acks::Quorum && waits {
            return;
        }

        let log_append_time = append.log_append_time;
        let appended =
            Appended { base_offset: None, log_start, is_duplicate: false, log_append_time };
        if let Some(answer) = append.answer.take() {
            self.lock().insert(place, (answer, appended));
        }
    }

    /// The flush callback; `None` if no append waits for the flush.
    pub(super) fn on_flushed(&self) -> Option<OnFlushed> {
        if self.lock().is_empty() {
            return None;
        }
        let own = self.clone();
        Some(Box::new(move || {
            for (_, (answer, appended)) in std::mem::take(&mut *own.lock()) {
                drop(answer.send(Ok(appended)));
            }
        }))
    }

    /// Moves the response channels that the flush callback has not used back into `waiters`. Some
    /// remain if the final outcome arrives before the leader's own flush.
    pub(super) fn give_back(&self, mut waiters: Vec<Waiter>) -> Vec<Waiter> {
        for (place, (answer, _)) in std::mem::take(&mut *self.lock()) {
            if let Some(Waiter { answer: Responder::Append(waiter), .. }) = waiters.get_mut(place) {
                debug_assert!(waiter.answer.is_none(), "an append has one response channel");
                waiter.answer = Some(answer);
            }
        }
        waiters
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, (AppendResponder, Appended)>> {
        self.waiters.lock()
    }
}

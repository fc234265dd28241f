//! A load waits in the queue of each of its readers, and begins when any of them has its turn. The
//! backlog of the reader that started it therefore delays no reader that joins it.

use std::collections::BTreeSet;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quipu_partition::ArchiveError;
use tokio::sync::Notify;

use super::shares::{Admission, Grant, Reader, Shares};

pub(super) struct Waiting {
    load_bytes: u64,
    /// `None` once the load has begun.
    places: Mutex<Option<Places>>,
    place_added: Notify,
}

#[derive(Default)]
struct Places {
    readers: BTreeSet<Reader>,
    /// The places that [`Waiting::first_grant`] does not wait for yet.
    added: Vec<Admission>,
}

impl Waiting {
    pub(super) fn new(load_bytes: u64) -> Self {
        let places = Mutex::new(Some(Places::default()));
        Self { load_bytes, places, place_added: Notify::new() }
    }

    /// Puts the load into the reader's queue, unless it is there or has begun.
    pub(super) fn enqueue(&self, shares: &mut Shares, reader: &Reader) -> Result<(), ArchiveError> {
        let mut places = self.places.lock();
        let Some(places) = places.as_mut() else { return Ok(()) };
        if places.readers.contains(reader) {
            return Ok(());
        }

        places.added.push(shares.admit(reader, self.load_bytes)?);
        places.readers.insert(reader.clone());
        self.place_added.notify_one();
        Ok(())
    }

    /// Waits for the first turn, and leaves the other queues.
    pub(super) async fn first_grant(&self) -> Grant {
        let mut grants = FuturesUnordered::new();
        loop {
            for admission in self.take_added() {
                grants.push(admission.grant());
            }

            tokio::select! {
                biased;
                Some(grant) = grants.next() => {
                    *self.places.lock() = None;
                    return grant;
                }
                () = self.place_added.notified() => {}
            }
        }
    }

    fn take_added(&self) -> Vec<Admission> {
        let mut places = self.places.lock();
        let places = places.as_mut().expect("a load begins only once");
        std::mem::take(&mut places.added)
    }
}

//! A persistent connection to a peer: the outgoing queues and the callers waiting for responses.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use quipu_peer_proto as proto;
use tokio::sync::{mpsc, oneshot};

use crate::frame::{Outgoing, estimated_bytes};
use crate::peer_channel::PeerChannel;

/// Maximum number of messages waiting to be framed. Each replication session limits its in-flight
/// requests to a window, so this limit only has to exceed the sum of all windows.
const QUEUE_MESSAGES_MAX: usize = 16_384;

/// Maximum number of bytes waiting to be framed. Failed sessions leave their messages in the queue,
/// and the limit keeps those messages from accumulating when a peer stops reading.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// The connection is closed, or its queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no connection")]
pub(crate) struct Disconnected;

/// The response to a single request.
#[derive(Debug)]
pub(crate) enum PeerResponse {
    Voted(proto::Voted),
    Transferred(proto::Transferred),
}

enum Waiter {
    Session(mpsc::Sender<proto::Appended>),
    Request(oneshot::Sender<PeerResponse>),
}

/// The sending half of a connection, and the registry of callers waiting for responses.
pub(crate) struct Link {
    urgent: mpsc::Sender<proto::Message>,
    bulk: mpsc::Sender<proto::Message>,
    queued_bytes: Arc<AtomicUsize>,
    /// The waiters, by request or session number. `None` once the link is closed.
    waiting: Mutex<Option<HashMap<u64, Waiter>>>,
    next_number: AtomicU64,
    channel: PeerChannel,
}

impl Link {
    /// Creates a link over `channel`. Also returns its outgoing queues.
    pub(crate) fn new(channel: PeerChannel) -> (Self, Outgoing) {
        let (urgent, urgent_queue) = mpsc::channel(QUEUE_MESSAGES_MAX);
        let (bulk, bulk_queue) = mpsc::channel(QUEUE_MESSAGES_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let outgoing = Outgoing::new(urgent_queue, bulk_queue, Arc::clone(&queued_bytes));
        let link = Self {
            urgent,
            bulk,
            queued_bytes,
            waiting: Mutex::new(Some(HashMap::new())),
            next_number: AtomicU64::new(1),
            channel,
        };
        (link, outgoing)
    }

    /// The underlying connection, for calls outside the stream.
    pub(crate) fn channel(&self) -> PeerChannel {
        self.channel.clone()
    }

    /// Allocates an id that is unique among the requests and sessions of this link.
    pub(crate) fn allocate_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Queues a message in order behind other data.
    pub(crate) fn send(&self, body: proto::message::Body) -> Result<(), Disconnected> {
        let message = message(body);
        let bytes = estimated_bytes(&message);
        let queued_bytes_before = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        if queued_bytes_before > QUEUE_BYTES_MAX {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(Disconnected);
        }

        if self.bulk.try_send(message).is_err() {
            // The message was not queued, so its bytes must not be counted.
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(Disconnected);
        }
        Ok(())
    }

    /// Queues a message ahead of data.
    pub(crate) fn send_urgent(&self, body: proto::message::Body) -> Result<(), Disconnected> {
        self.urgent.try_send(message(body)).map_err(|_| Disconnected)
    }

    /// Registers a session. Its responses are delivered to `responses`, which must have capacity
    /// for its whole window.
    pub(crate) fn open_session(
        &self,
        session: u64,
        responses: mpsc::Sender<proto::Appended>,
    ) -> Result<(), Disconnected> {
        self.register(session, Waiter::Session(responses))
    }

    /// Sends one request and waits for its response.
    pub(crate) async fn request(
        &self,
        number: u64,
        body: proto::message::Body,
    ) -> Result<PeerResponse, Disconnected> {
        let (sender, response) = oneshot::channel();
        self.register(number, Waiter::Request(sender))?;
        let forget = Forget { link: self, number };
        self.send_urgent(body)?;
        let response = response.await.map_err(|_| Disconnected);
        drop(forget);
        response
    }

    fn register(&self, number: u64, waiter: Waiter) -> Result<(), Disconnected> {
        let mut waiting = self.waiting.lock();
        waiting.as_mut().ok_or(Disconnected)?.insert(number, waiter);
        Ok(())
    }

    /// Unregisters a request or session whose response is no longer awaited.
    pub(crate) fn forget(&self, number: u64) {
        let mut waiting = self.waiting.lock();
        if let Some(waiting) = waiting.as_mut() {
            waiting.remove(&number);
        }
    }

    /// Delivers a response to its waiter. A response without a waiter arrived too late and is
    /// dropped.
    pub(crate) fn dispatch(&self, body: proto::message::Body) {
        use proto::message::Body;
        let mut waiting = self.waiting.lock();
        let Some(waiting) = waiting.as_mut() else { return };
        match body {
            Body::Appended(appended) => {
                if let Some(Waiter::Session(responses)) = waiting.get(&appended.session) {
                    // The channel holds a whole window, so it is full only if the peer sends
                    // unsolicited responses.
                    drop(responses.try_send(appended));
                }
            }
            Body::Voted(voted) => {
                if let Some(Waiter::Request(sender)) = waiting.remove(&voted.request) {
                    drop(sender.send(PeerResponse::Voted(voted)));
                }
            }
            Body::Transferred(transferred) => {
                if let Some(Waiter::Request(sender)) = waiting.remove(&transferred.request) {
                    drop(sender.send(PeerResponse::Transferred(transferred)));
                }
            }
            Body::Hello(_)
            | Body::Welcome(_)
            | Body::Append(_)
            | Body::Vote(_)
            | Body::Transfer(_)
            | Body::Beat(_)
            | Body::Refused(_) => {}
        }
    }

    /// Closes the link and wakes all waiters.
    pub(crate) fn close(&self) {
        drop(self.waiting.lock().take());
    }
}

/// Unregisters a request when its caller's future is dropped.
struct Forget<'a> {
    link: &'a Link,
    number: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.link.forget(self.number);
    }
}

/// Wraps a body.
pub(crate) const fn message(body: proto::message::Body) -> proto::Message {
    proto::Message { body: Some(body) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_a_full_queue_rejects_does_not_count_as_queued() {
        let nowhere = PeerChannel::Function(Arc::new(|_| Box::pin(std::future::pending())));
        let (link, _outgoing) = Link::new(nowhere);
        let beat = || proto::message::Body::Beat(proto::Beat::default());
        for _ in 0..QUEUE_MESSAGES_MAX {
            assert_eq!(link.send(beat()), Ok(()));
        }
        let queued = link.queued_bytes.load(Ordering::Relaxed);
        assert_eq!(link.send(beat()), Err(Disconnected));
        assert_eq!(link.queued_bytes.load(Ordering::Relaxed), queued);
    }
}

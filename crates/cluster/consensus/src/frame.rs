//! Batches all queued messages into frames.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::{Stream, StreamExt, stream};
use metrics::Counter;
use quipu_peer_proto as proto;
use quipu_peer_proto::appended::Result as Outcome;
use quipu_peer_proto::message::Body;
use tokio::sync::mpsc;

/// A frame is sent once it reaches this size. A single message may be larger.
const FRAME_BYTES: usize = 256 << 10;
/// Approximate size of a message without entries.
const MESSAGE_BYTES: usize = 48;
/// Approximate size of an entry without its payload.
const ENTRY_BYTES: usize = 8;

/// The two outgoing queues from which frames are built. Urgent messages overtake data.
pub(crate) struct Outgoing {
    urgent: mpsc::Receiver<proto::Message>,
    bulk: mpsc::Receiver<proto::Message>,
    /// Bytes queued in `bulk`.
    bulk_bytes: Arc<AtomicUsize>,
}

impl Outgoing {
    pub(crate) const fn new(
        urgent: mpsc::Receiver<proto::Message>,
        bulk: mpsc::Receiver<proto::Message>,
        bulk_bytes: Arc<AtomicUsize>,
    ) -> Self {
        Self { urgent, bulk, bulk_bytes }
    }

    /// Returns the stream of frames and counts their bytes in `sent`. The first frame contains only
    /// `first`. The stream ends when the senders of both queues are dropped.
    pub(crate) fn frames(
        self,
        first: proto::Message,
        sent: Counter,
    ) -> impl Stream<Item = proto::Frame> + Send + 'static {
        let frames = stream::unfold((self, Some(first)), |(mut queues, first)| async move {
            let frame = match first {
                Some(first) => proto::Frame { messages: vec![first] },
                None => queues.next().await?,
            };
            Some((frame, (queues, None)))
        });
        frames.inspect(move |frame| sent.increment(frame_bytes(frame)))
    }

    async fn next(&mut self) -> Option<proto::Frame> {
        let first = tokio::select! {
            biased;
            Some(message) = self.urgent.recv() => message,
            Some(message) = self.bulk.recv() => {
                self.release_bulk_bytes(&message);
                message
            }
            else => return None,
        };

        let mut frame = FrameBuilder::default();
        frame.push(first);
        while frame.bytes < FRAME_BYTES {
            if let Ok(message) = self.urgent.try_recv() {
                frame.push(message);
            } else if let Ok(message) = self.bulk.try_recv() {
                self.release_bulk_bytes(&message);
                frame.push(message);
            } else {
                break;
            }
        }

        Some(proto::Frame { messages: frame.messages.into() })
    }

    fn release_bulk_bytes(&self, message: &proto::Message) {
        self.bulk_bytes.fetch_sub(estimated_bytes(message), Ordering::Relaxed);
    }
}

#[derive(Default)]
struct FrameBuilder {
    messages: VecDeque<proto::Message>,
    bytes: usize,
}

impl FrameBuilder {
    /// Adds a message. An acknowledgement replaces the previous message if that is an older
    /// acknowledgement of the same replication session.
    fn push(&mut self, message: proto::Message) {
        if let Some(last) = self.messages.back_mut()
            && supersedes(&message, last)
        {
            *last = message;
            return;
        }
        self.bytes += estimated_bytes(&message);
        self.messages.push_back(message);
    }
}

fn supersedes(newer: &proto::Message, older: &proto::Message) -> bool {
    match (&newer.body, &older.body) {
        (Some(Body::Appended(newer)), Some(Body::Appended(older))) => {
            let are_matches = matches!(
                (&newer.result, &older.result),
                (Some(Outcome::Matched(_)), Some(Outcome::Matched(_)))
            );
            are_matches && newer.session == older.session && newer.number > older.number
        }
        _ => false,
    }
}

/// The approximate size of a message in bytes.
pub(crate) fn estimated_bytes(message: &proto::Message) -> usize {
    match &message.body {
        Some(Body::Append(append)) => {
            let entry_bytes: usize =
                append.entries.iter().map(|entry| entry.payload.len() + ENTRY_BYTES).sum();
            MESSAGE_BYTES + entry_bytes
        }
        _ => MESSAGE_BYTES,
    }
}

/// The body of a frame's first message.
pub(crate) fn first_body(frame: proto::Frame) -> Option<Body> {
    frame.messages.into_iter().next()?.body
}

/// The bytes of a frame, as counted in the metrics.
pub(crate) fn frame_bytes(frame: &proto::Frame) -> u64 {
    u64::try_from(frame.messages.iter().map(estimated_bytes).sum::<usize>()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::message;

    fn append(bytes: usize) -> proto::Message {
        let entries =
            vec![proto::Entry { term: 1, payload: vec![0; bytes].into(), payload_crc: 0 }];
        message(Body::Append(proto::Append { entries, ..proto::Append::default() }))
    }

    fn matched(session: u64, number: u64) -> proto::Message {
        let result = Some(Outcome::Matched(proto::Matched::default()));
        message(Body::Appended(proto::Appended { session, number, result }))
    }

    #[tokio::test]
    async fn queued_messages_share_a_frame_and_urgent_ones_go_first() {
        let (urgent, urgent_queue) = mpsc::channel(16);
        let (bulk, bulk_queue) = mpsc::channel(16);
        let hello = message(Body::Hello(proto::Hello::default()));
        let queued = Arc::new(AtomicUsize::new(0));
        let outgoing = Outgoing::new(urgent_queue, bulk_queue, Arc::clone(&queued));
        let mut frames = Box::pin(outgoing.frames(hello, Counter::noop()));
        for _ in 0..4 {
            queued.fetch_add(estimated_bytes(&append(100 << 10)), Ordering::Relaxed);
            bulk.try_send(append(100 << 10)).expect("room");
        }
        urgent.try_send(message(Body::Beat(proto::Beat::default()))).expect("room");
        drop((urgent, bulk));
        let mut sizes = Vec::new();
        let mut second = None;
        while let Some(frame) = frames.next().await {
            if sizes.len() == 1 {
                second = frame.messages.first().cloned();
            }
            sizes.push(frame.messages.len());
        }
        assert_eq!(sizes, [1, 4, 1]);
        assert_eq!(queued.load(Ordering::Relaxed), 0);
        assert!(matches!(second.and_then(|message| message.body), Some(Body::Beat(_))));
    }

    #[test]
    fn acknowledgements_of_one_session_merge() {
        let mut bundle = FrameBuilder::default();
        for (session, number) in [(1, 1), (1, 2), (2, 1), (1, 3), (1, 4)] {
            bundle.push(matched(session, number));
        }
        assert_eq!(bundle.messages, [matched(1, 2), matched(2, 1), matched(1, 4)]);
    }
}

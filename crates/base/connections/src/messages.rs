//! A gRPC response stream whose messages the handler encodes itself.
//!
//! tonic encodes all messages of a stream into one buffer. That buffer stays as large as the
//! largest message for as long as the stream is open, and tonic does not report when a message has
//! been written. This module gives each message its own buffers. They and the message's memory
//! reservation are released when the last byte of the message is written.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::{MapOk, TryFutureExt};
use futures::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use quipu_types::slices;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, Response};
use tonic::server::NamedService;

/// The prefix of a gRPC message: one byte for "compressed" and four for the length.
const PREFIX_BYTES: usize = 5;
const NOT_COMPRESSED: u8 = 0;

/// Minimum length of a part that a message shares instead of copying it. Each shared part starts a
/// new HTTP/2 frame, and each frame needs a system call, which costs more than a shorter copy.
const SHARED_BYTES_MIN: usize = 64 << 10;

/// A response extension. [`WithMessages`] sends its messages instead of the stream that the handler
/// returned.
#[derive(Clone)]
pub struct Messages(Arc<Mutex<Option<Body>>>);

impl Messages {
    /// A stream of messages. An error ends the stream with its status.
    pub fn new(
        messages: impl Stream<Item = Result<EncodedMessage, Status>> + Send + 'static,
    ) -> Self {
        let chunks: BoxStream<'static, Result<Bytes, Status>> = messages
            .map_ok(|EncodedMessage(chunks)| stream::iter(chunks).map(Ok::<Bytes, Status>))
            .try_flatten()
            .boxed();
        let frames = stream::unfold(Some(chunks), |chunks: Option<BoxStream<'_, _>>| async {
            let mut chunks = chunks?;
            Some(match chunks.next().await {
                Some(Ok(chunk)) => (Frame::data(chunk), Some(chunks)),
                Some(Err(status)) => (trailers(&status), None),
                None => (trailers(&Status::ok("")), None),
            })
        });
        let body = Body::new(StreamBody::new(frames.map(Ok::<_, !>)));
        Self(Arc::new(Mutex::new(Some(body))))
    }

    /// A single message. `reservation` is dropped as in [`EncodedMessage::new`].
    pub fn one(message: Bytes, reservation: impl Send + Sync + 'static) -> Self {
        Self::new(stream::iter([Ok(EncodedMessage::new(&[message], reservation))]))
    }

    fn into_body(self) -> Body {
        self.0.lock().take().unwrap_or_default()
    }
}

impl fmt::Debug for Messages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Messages").finish_non_exhaustive()
    }
}

/// A gRPC service whose handlers may respond with [`Messages`].
#[derive(Clone, Debug)]
pub struct WithMessages<S>(pub S);

impl<S: NamedService> NamedService for WithMessages<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<R, Response = Response<Body>>, R> Service<R> for WithMessages<S> {
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(Response<Body>) -> Response<Body>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: R) -> Self::Future {
        self.0.call(request).map_ok(|mut response| {
            let messages = response.extensions_mut().remove::<Messages>();
            response.map(|body| messages.map_or(body, Messages::into_body))
        })
    }
}

/// A gRPC message with its prefix, as consecutive chunks.
#[derive(Debug)]
pub struct EncodedMessage(Vec<Bytes>);

impl EncodedMessage {
    /// Builds a message from its parts. If large parts make up nearly all of it, they are shared.
    /// Other parts are copied. `reservation` is dropped when the message has been written or the
    /// stream is reset.
    ///
    /// # Panics
    /// If the message has 4 GiB or more.
    pub fn new(parts: &[Bytes], reservation: impl Send + Sync + 'static) -> Self {
        let lengths = parts.iter().map(Bytes::len);
        let length: usize = lengths.clone().sum();
        let small_bytes: usize = lengths.filter(|bytes| *bytes < SHARED_BYTES_MIN).sum();
        // The parts may be slices of one buffer. A shared part keeps all of it allocated, so the
        // copied parts are then in memory twice.
        let may_share = slices::may_share(length - small_bytes, length);
        let copied_bytes = if may_share { small_bytes } else { length };

        let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + copied_bytes);
        buffer.put_u8(NOT_COMPRESSED);
        buffer.put_u32(u32::try_from(length).expect("responses are limited to a few MiB"));

        let mut chunks = Vec::new();
        for part in parts {
            if may_share && part.len() >= SHARED_BYTES_MIN {
                chunks.push(buffer.split().freeze());
                chunks.push(part.clone());
            } else {
                buffer.extend_from_slice(part);
            }
        }
        chunks.push(buffer.freeze());

        let reservation = Arc::new(reservation);
        let reserve = |bytes: Bytes| {
            Bytes::from_owner(ReservedBuffer { bytes, _reservation: Arc::clone(&reservation) })
        };
        Self(chunks.into_iter().filter(|chunk| !chunk.is_empty()).map(reserve).collect())
    }
}

struct ReservedBuffer<R> {
    bytes: Bytes,
    _reservation: Arc<R>,
}

impl<R> AsRef<[u8]> for ReservedBuffer<R> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    // The error can be ignored: the status code is added first, and only a status message that is
    // not a valid header value can fail to be added.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use tonic::Code;

    use super::*;

    async fn next(body: &mut Body) -> Frame<Bytes> {
        body.frame().await.unwrap().unwrap()
    }

    fn code(frame: Frame<Bytes>) -> Code {
        Status::from_header_map(&frame.into_trailers().unwrap()).unwrap().code()
    }

    #[tokio::test]
    async fn a_message_keeps_its_reservation_until_it_is_written_though_the_next_is_polled() {
        let memory = Arc::new(());
        let messages = [1, 2].map(|value| {
            let parts = [Bytes::from_static(&[8]), Bytes::from(vec![value])];
            Ok(EncodedMessage::new(&parts, Arc::clone(&memory)))
        });
        let mut body = Messages::new(stream::iter(messages)).into_body();
        let first = next(&mut body).await.into_data().unwrap();
        let second = next(&mut body).await.into_data().unwrap();
        assert_eq!(first[..], [0, 0, 0, 0, 2, 8, 1]);
        assert_eq!(code(next(&mut body).await), Code::Ok);
        assert_eq!(Arc::strong_count(&memory), 3);
        drop(first);
        assert_eq!(Arc::strong_count(&memory), 2);
        drop(second);
        assert_eq!(Arc::strong_count(&memory), 1);
    }

    #[tokio::test]
    async fn large_parts_are_not_copied_and_every_chunk_keeps_the_reservation() {
        let memory = Arc::new(());
        let small = Bytes::from_static(b"ab");
        let large = Bytes::from(vec![7; SHARED_BYTES_MIN]);
        let parts = [small.clone(), large.clone(), large.clone(), small.clone(), small];
        let message = EncodedMessage::new(&parts, Arc::clone(&memory));
        let mut body = Messages::new(stream::iter([Ok(message)])).into_body();

        let mut chunks = Vec::new();
        for _ in 0..4 {
            chunks.push(next(&mut body).await.into_data().unwrap());
        }
        assert_eq!(code(next(&mut body).await), Code::Ok);
        assert_eq!(chunks[0][..PREFIX_BYTES], [0, 0, 2, 0, 6]);
        assert_eq!(chunks.concat()[PREFIX_BYTES..], parts.concat()[..]);
        assert_eq!([chunks[1].as_ptr(), chunks[2].as_ptr()], [large.as_ptr(); 2]);

        while !chunks.is_empty() {
            assert_eq!(Arc::strong_count(&memory), 2);
            chunks.pop();
        }
        assert_eq!(Arc::strong_count(&memory), 1);
    }

    #[test]
    fn a_message_of_mostly_small_parts_does_not_keep_their_buffer() {
        let buffer = Bytes::from(vec![7; SHARED_BYTES_MIN * 3 / 2]);
        let parts = [buffer.slice(..SHARED_BYTES_MIN), buffer.slice(SHARED_BYTES_MIN..)];
        let message = EncodedMessage::new(&parts, ());
        drop(parts);

        assert!(buffer.is_unique());
        assert_eq!(message.0.concat()[PREFIX_BYTES..], buffer[..]);
    }

    #[tokio::test]
    async fn an_error_ends_the_stream_with_its_status() {
        let messages = [Err(Status::out_of_range("too large")), Ok(EncodedMessage::new(&[], ()))];
        let mut body = Messages::new(stream::iter(messages)).into_body();
        assert_eq!(code(next(&mut body).await), Code::OutOfRange);
        assert!(body.frame().await.is_none());
    }
}

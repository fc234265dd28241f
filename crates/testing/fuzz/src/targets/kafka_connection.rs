//! The bytes of a Kafka connection. The listener must find the same frames however they arrive.

use bytes::Bytes;
use quipu_kafka_wire::{check_frame, frame_length};
use quipu_listener::kafka::fuzz::read_frames;

use super::kafka_request;
use crate::input::shared;
use crate::{Seed, Verdict};

/// With this bit in the first byte, zeros follow the input. A small input can then complete a frame
/// above 64 KiB, which the listener reads in two steps.
const PADDED: u8 = 0x80;
const PADDING_BYTES: usize = 70_000;

/// The input is one byte that selects the size of the pieces, followed by the client's bytes.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let Some((&mode, sent)) = input.split_first() else { return Verdict::Refused };
    let (mut sent, mut piece_bytes) = (sent.to_vec(), usize::from(mode & !PADDED) + 1);
    if mode & PADDED != 0 {
        sent.resize(sent.len() + PADDING_BYTES, 0);
        piece_bytes *= 509;
    }
    let (frames, closed) = read_frames(&sent, piece_bytes);

    let mut rest = sent.as_slice();
    let expected: Vec<Bytes> = std::iter::from_fn(|| split_frame(&mut rest)).collect();
    assert!(frames == expected, "other frames were read in pieces of {piece_bytes} bytes");
    assert_eq!(closed.is_none(), rest.is_empty(), "closed as {closed:?}");
    assert_eq!(read_frames(&sent, sent.len() + 1).1, closed, "the reason depends on the pieces");
    frames.iter().map(|frame| kafka_request::run(frame)).fold(Verdict::Refused, Verdict::or)
}

/// Removes the first frame from `bytes`, if it is complete and within its limits.
fn split_frame(bytes: &mut &[u8]) -> Option<Bytes> {
    let (prefix, rest) = bytes.split_first_chunk()?;
    let length = frame_length(*prefix).ok()?;
    check_frame(length, *rest.first_chunk()?).ok()?;
    let (frame, rest) = rest.split_at_checked(length)?;
    *bytes = rest;
    Some(shared(frame))
}

pub(crate) fn seeds() -> Vec<Seed> {
    let requests = kafka_request::seeds();
    // The frame declares `padding` more bytes than it contains.
    let frame = |name: &str, padding: usize| {
        let (_, request) = requests.iter().find(|(seed, _)| *seed == name).expect("a known seed");
        let length = u32::try_from(request.len() + padding).expect("a small request");
        [&length.to_be_bytes()[..], request].concat()
    };
    let start = [frame("ok-api-versions-newest", 0), frame("ok-metadata-newest", 0)].concat();
    let produce = frame("ok-produce-newest", 0);
    let large = frame("ok-produce-newest", PADDING_BYTES);
    vec![
        ("ok-single-bytes", [&[0][..], &start, &produce].concat()),
        ("ok-pipelined", [&[100][..], &start, &produce, &frame("ok-fetch-oldest", 0)].concat()),
        ("ok-large", [&[PADDED + 2][..], &start, &large].concat()),
        ("ok-then-incomplete", [&[6][..], &start, &produce[..20]].concat()),
        ("http", b"\x09GET / HTTP/1.1\r\n\r\n".to_vec()),
        ("tls", vec![9, 0x16, 0x03, 0x01, 0x02, 0x00, 0x01]),
    ]
}

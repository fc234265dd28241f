//! The checks of a frame's first bytes, and frames as lists of buffers.

use std::io::IoSlice;

use bytes::{Buf, Bytes};
use quipu_types::limits::PRODUCE_REQUEST_BYTES_MAX;

use super::contents;
use crate::api::*;
use crate::{
    ApiKey, ApiRequest, Frame, FrameError, Records, Request, RequestHeader, Response, check_frame,
    frame_length,
};

#[test]
fn an_impossible_length_is_rejected_from_four_bytes() {
    for length in [0, -1, 7, 9, i32::MIN] {
        assert_eq!(frame_length(length.to_be_bytes()), Err(FrameError::TooShort { length }));
    }
    let too_long = FrameError::TooLong { length: i32::MAX as usize, limit: 17 << 20 };
    assert_eq!(frame_length(i32::MAX.to_be_bytes()), Err(too_long));
    let shortest = contents(ApiVersionsRequest::default().encode(0, 1, None));
    assert_eq!(frame_length([0, 0, 0, 10]), Ok(shortest.len()));
}

#[test]
fn other_protocols_are_recognized() {
    for start in [b"GET ", b"POST", b"PRI "] {
        assert_eq!(frame_length(*start), Err(FrameError::Http));
    }
    assert_eq!(frame_length([0x16, 0x03, 0x01, 0x02]), Err(FrameError::Tls));
}

#[test]
fn each_api_has_its_own_limit() {
    for (api, mebibytes) in [(ApiKey::Produce, 17), (ApiKey::SyncGroup, 8), (ApiKey::Fetch, 4)] {
        let (limit, key) = (mebibytes << 20, api.key().to_be_bytes());
        assert_eq!(check_frame(limit, key), Ok(api));
        let length = limit + 1;
        assert_eq!(check_frame(length, key), Err(FrameError::TooLong { length, limit }));
    }
    assert_eq!(check_frame(10, [0, 4]), Err(FrameError::UnknownApi { key: 4 }));
    assert!(ApiKey::Produce.frame_bytes_max() >= PRODUCE_REQUEST_BYTES_MAX);
}

fn fetch_response(buffers: &[Bytes]) -> Frame {
    let partition = PartitionData { records: Records(buffers.to_vec()), ..Default::default() };
    let topic = FetchableTopicResponse { partitions: vec![partition], ..Default::default() };
    let header =
        RequestHeader { api: ApiKey::Fetch, version: 11, correlation_id: 1, client_id: None };
    Response::from(FetchResponse { responses: vec![topic], ..Default::default() }).encode(&header)
}

#[test]
fn large_batches_are_sent_without_a_copy_and_small_ones_are_merged() {
    let buffers = [vec![1; 10], vec![2; 5_000], vec![3; 5_000], vec![], vec![4; 10], vec![5; 10]];
    let buffers = buffers.map(Bytes::from);
    let frame = fetch_response(&buffers);
    let mut slices = [IoSlice::new(&[]); 8];
    assert_eq!(frame.chunks_vectored(&mut slices), 4);
    assert_eq!(
        [slices[1].as_ptr(), slices[2].as_ptr()],
        [buffers[1].as_ptr(), buffers[2].as_ptr()]
    );
    assert_eq!(frame.chunks_vectored(&mut slices[..2]), 2);

    let (_, response) = FetchRequest::decode_response(11, contents(frame)).unwrap();
    assert_eq!(response.responses[0].partitions[0].records.0, [buffers.concat()]);
}

#[test]
fn a_frame_with_many_small_batches_does_not_keep_their_buffer() {
    for (small_bytes, is_copy) in [(1_000, false), (1_001, true)] {
        let buffer = Bytes::from(vec![7; 8_000]);
        let frame = fetch_response(&[buffer.slice(..small_bytes), buffer.slice(small_bytes..)]);

        assert_eq!(buffer.is_unique(), is_copy, "{small_bytes} small bytes");
        assert!(frame.into_bytes().ends_with(&buffer));
    }
}

#[test]
fn a_partial_write_continues_at_the_next_byte() {
    let frame = fetch_response(&[vec![1; 3_000].into(), (0..=255).cycle().take(3_000).collect()]);
    let whole = frame.clone().into_bytes();
    for written in 0..=whole.len() {
        let mut rest = frame.clone();
        rest.advance(written);
        assert_eq!(rest.chunk().is_empty(), written == whole.len());
        assert_eq!(rest.into_bytes(), whole[written..]);
    }
}

#[test]
fn a_partition_without_records_has_length_zero_instead_of_null() {
    assert!(fetch_response(&[]).into_bytes().ends_with(&[0xFF, 0xFF, 0xFF, 0xFF, 0, 0, 0, 0]));
}

#[test]
fn the_batches_of_a_produce_request_are_slices_of_its_frame() {
    let partition = PartitionProduceData { index: 0, records: Some(vec![1; 100].into()) };
    let topic = TopicProduceData { name: "t".into(), partition_data: vec![partition] };
    let request = ProduceRequest { topic_data: vec![topic], ..Default::default() };
    let frame = contents(request.encode(11, 1, None));
    let Ok((_, Request::Produce(decoded))) = Request::decode(frame.clone()) else { panic!() };
    let records = decoded.topic_data[0].partition_data[0].records.as_ref().unwrap();
    assert!(frame.as_ptr_range().contains(&records.as_ptr()));
}

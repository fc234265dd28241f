//! Malformed headers and bodies, and requests that try to exhaust memory.

use bytes::Bytes;

use super::{Sample, Sampler, contents};
use crate::api::*;
use crate::{ApiKey, ApiRequest, DECODED_BYTES_MAX, DecodeError, KafkaError, Request};

const NULL_CLIENT_ID: &[u8] = &[0xFF, 0xFF];
const NO_TAGS: &[u8] = &[0];
const VARINT_MAX: &[u8] = &[0xFF, 0xFF, 0xFF, 0xFF, 0x0F];

/// Decodes a request with correlation id 7. `rest` starts with the client id.
fn decode(key: i16, version: i16, rest: &[&[u8]]) -> Result<Request, DecodeError> {
    let frame = [&key.to_be_bytes()[..], &version.to_be_bytes(), &[0, 0, 0, 7], &rest.concat()];
    Request::decode(frame.concat().into()).map(|(_, request)| request)
}

/// Decodes a Metadata request with a valid header.
fn metadata(version: i16, body: &[&[u8]]) -> Result<Request, DecodeError> {
    let tags = if version >= 9 { NO_TAGS } else { &[] };
    decode(3, version, &[NULL_CLIENT_ID, tags, &body.concat()])
}

fn round_trip(request: &impl ApiRequest, version: i16) -> Result<Request, DecodeError> {
    Request::decode(contents(request.encode(version, 7, None))).map(|(_, request)| request)
}

#[test]
fn an_unknown_api_or_version_is_rejected_without_a_response() {
    for key in [-1, 4, 9_999] {
        assert_eq!(decode(key, 0, &[NULL_CLIENT_ID]), Err(DecodeError::UnknownApi { key }));
    }
    for &api in ApiKey::ALL {
        for version in [-1, api.versions().start() - 1, api.versions().end() + 1] {
            let error = decode(api.key(), version, &[NULL_CLIENT_ID]).unwrap_err();
            assert_eq!(error, DecodeError::UnsupportedVersion { api, version, correlation_id: 7 });
            assert_eq!(error.response().is_some(), api == ApiKey::ApiVersions);
        }
    }
}

#[test]
fn a_future_version_of_api_versions_gets_the_supported_range_in_version_0() {
    let error = decode(18, 99, &[b"a header of the future"]).unwrap_err();
    let expected = [&[0, 0, 0, 7][..], &[0, 35], &[0, 0, 0, 1], &[0, 18], &[0, 0], &[0, 4]];
    assert_eq!(contents(error.response().unwrap()), expected.concat());
}

#[test]
fn a_malformed_client_id_is_rejected() {
    let field = "client_id";
    let negative = DecodeError::Length { field, length: -2, limit: 0 };
    assert_eq!(decode(18, 0, &[&[0xFF, 0xFE]]), Err(negative));
    let too_long = DecodeError::Length { field, length: 2, limit: 1 };
    assert_eq!(decode(18, 0, &[&[0, 2, b'a']]), Err(too_long));
    assert_eq!(decode(18, 0, &[&[0, 1, 0xFF]]), Err(DecodeError::Utf8 { field }));
}

#[test]
fn malformed_tagged_fields_are_rejected() {
    let with_tags = |tags: &[u8]| decode(18, 3, &[NULL_CLIENT_ID, tags]).unwrap_err();
    let (field, length) = ("the list of tagged fields", u32::MAX.into());
    assert_eq!(with_tags(VARINT_MAX), DecodeError::Length { field, length, limit: 0 });
    assert_eq!(with_tags(&[0x80, 0x80, 0x80, 0x80, 0x80, 0]), DecodeError::Varint { field });
    assert_eq!(with_tags(&[0x80, 0x80, 0x80, 0x80, 0x10]), DecodeError::Varint { field });
    let field = "a tagged field";
    assert_eq!(with_tags(&[1, 0, 2, 0]), DecodeError::Length { field, length: 2, limit: 1 });
}

#[test]
fn a_tagged_field_cannot_read_past_its_declared_size() {
    // Tag 1 is an int64, but declares one byte.
    let frame = [&[0, 0, 0, 7][..], &[0, 0], &[1], &[0; 4], &[1, 1, 1], &[0; 8]].concat();
    let error = ApiVersionsRequest::decode_response(3, frame.into()).unwrap_err();
    assert_eq!(error, DecodeError::Truncated { field: "finalized_features_epoch" });
}

#[test]
fn a_request_that_ends_early_is_rejected_wherever_it_ends() {
    fn check<R: ApiRequest + Sample>() {
        for version in R::API.versions() {
            let request = R::sample(&mut { Sampler::FULL });
            let frame = contents(request.encode(version, 7, Some("client")));
            assert!(Request::decode(frame.clone()).is_ok());
            for end in 0..frame.len() {
                let error = Request::decode(frame.slice(..end)).unwrap_err();
                let is_short =
                    matches!(error, DecodeError::Truncated { .. } | DecodeError::Length { .. });
                assert!(is_short, "{:?}, version {version}, {end} bytes: {error}", R::API);
            }
        }
    }
    check::<ProduceRequest>();
    check::<FetchRequest>();
    check::<MetadataRequest>();
    check::<OffsetFetchRequest>();
    check::<CreateTopicsRequest>();
}

#[test]
fn bytes_after_the_body_are_ignored() {
    let all_topics = MetadataRequest { topics: None, ..Default::default() };
    assert_eq!(metadata(1, &[&[0xFF; 4], b"left over"]), Ok(all_topics.into()));
}

#[test]
fn an_array_cannot_be_longer_than_the_rest_of_its_frame() {
    let field = "topics";
    for length in [3, -2, i32::MIN, i32::MAX] {
        let expected = DecodeError::Length { field, length: length.into(), limit: 2 };
        assert_eq!(metadata(1, &[&length.to_be_bytes(), &[0, 0]]), Err(expected));
    }
    let length = i64::from(u32::MAX) - 1;
    assert_eq!(metadata(9, &[VARINT_MAX]), Err(DecodeError::Length { field, length, limit: 0 }));
}

#[test]
fn null_is_rejected_where_the_version_does_not_allow_it() {
    assert_eq!(metadata(0, &[&[0xFF; 4]]), Err(DecodeError::Null { field: "topics" }));
    assert_eq!(metadata(9, &[&[2], &[0]]), Err(DecodeError::Null { field: "name" }));
    let by_id = MetadataRequestTopic { topic_id: crate::Uuid::max(), name: None };
    let by_id = MetadataRequest { topics: Some(vec![by_id]), ..Default::default() };
    assert_eq!(round_trip(&by_id, 12), Ok(by_id.into()));
    let null_group = decode(12, 0, &[NULL_CLIENT_ID, &[0xFF, 0xFF]]);
    assert_eq!(null_group, Err(DecodeError::Null { field: "group_id" }));
}

#[test]
fn null_is_written_as_empty_where_the_version_does_not_allow_it() {
    let request = OffsetFetchRequest { topics: None, ..Default::default() };
    assert_eq!(round_trip(&request, 1), Ok(OffsetFetchRequest::default().into()));
    assert_eq!(round_trip(&request, 2), Ok(request.into()));
}

#[test]
fn a_string_above_the_limit_is_rejected_when_read_and_truncated_when_written() {
    let name = vec![b'a'; 32_768];
    let expected = DecodeError::Length { field: "name", length: 32_768, limit: 32_767 };
    assert_eq!(metadata(9, &[&[2], &[0x81, 0x80, 0x02], &name, &[0; 5]]), Err(expected));

    let named = |group_id| HeartbeatRequest { group_id, ..Default::default() };
    for version in [0, 4] {
        let truncated = named("é".repeat(16_383));
        assert_eq!(round_trip(&named("é".repeat(20_000)), version), Ok(truncated.into()));
    }
}

#[test]
fn small_elements_cannot_expand_beyond_the_factor() {
    // An empty string has one byte on the wire and 24 bytes in memory.
    let groups = |name: &str, count| DescribeGroupsRequest {
        groups: vec![name.to_owned(); count],
        ..Default::default()
    };
    let error = round_trip(&groups("", 10_000), 5).unwrap_err();
    assert!(matches!(error, DecodeError::TooManyElements { field: "groups", .. }), "{error}");
    assert!(round_trip(&groups("", 100), 5).is_ok());
    assert!(round_trip(&groups("g", 10_000), 5).is_ok());
}

#[test]
fn nested_arrays_share_one_budget() {
    // Each array alone stays within the factor, even if it claims the whole frame.
    let start: &[u8] = &[0xFF, 0xFF, 0, 1, 0, 0, 0, 0];
    let claim = 30_000_i32.to_be_bytes();
    let rest = vec![0; 100_000];
    let one = decode(0, 3, &[NULL_CLIENT_ID, start, &claim, &rest]).unwrap_err();
    assert!(matches!(one, DecodeError::Truncated { .. }), "{one}");
    let both = decode(0, 3, &[NULL_CLIENT_ID, start, &claim, &[0, 0], &claim, &rest]).unwrap_err();
    assert!(matches!(both, DecodeError::TooManyElements { field: "partition_data", .. }), "{both}");
}

#[test]
fn a_large_frame_does_not_raise_the_budget_beyond_its_limit() {
    let rest = vec![0; ApiKey::Metadata.frame_bytes_max() - 20];
    let error = metadata(1, &[&1_000_000_i32.to_be_bytes(), &rest]).unwrap_err();
    assert_eq!(error, DecodeError::TooManyElements { field: "topics", limit: DECODED_BYTES_MAX });
}

#[test]
fn a_fetch_of_50_000_partitions_is_decoded() {
    let partitions = vec![FetchPartition::default(); 50_000];
    let topics = vec![FetchTopic { partitions, ..Default::default() }];
    let request = FetchRequest { topics, ..Default::default() };
    for version in [4, 17] {
        let frame = contents(request.encode(version, 7, None));
        assert!(frame.len() <= ApiKey::Fetch.frame_bytes_max());
        assert!(Request::decode(frame).unwrap().1 == request.clone().into());
    }
}

#[test]
fn a_response_with_an_unknown_error_code_is_rejected() {
    let with = |code| HeartbeatRequest::decode_response(0, Bytes::from(vec![0, 0, 0, 7, 0, code]));
    assert_eq!(with(27).unwrap().1.error_code, KafkaError::RebalanceInProgress);
    assert_eq!(with(255), Err(DecodeError::UnknownErrorCode { code: 255 }));
}

use super::*;

fn position(topic_bytes: usize) -> v1::FetchPosition {
    v1::FetchPosition {
        topic_id: Bytes::from(vec![7; topic_bytes]),
        partition: 3,
        offset: 42,
        ..<_>::default()
    }
}

#[test]
fn a_position_with_a_bad_topic_id_is_named() {
    let refused = positions(&[position(16), position(15)]).expect_err("15 bytes");
    assert_eq!(refused.to_string(), "positions[1].topic_id: a topic id must have 16 bytes, got 15");
}

#[test]
fn too_many_positions_are_refused_with_the_limit() {
    let many = vec![position(16); limits::REQUEST_PARTITIONS_MAX + 1];
    let refused = positions(&many).expect_err("one too many");
    assert_eq!(quipu_broker::OperationError::code(&refused), ErrorCode::RequestTooLarge);
    assert!(positions(&many[1..]).is_ok());
}

#[test]
fn a_partition_that_is_named_again_is_read_once_from_the_first_place() {
    let other = v1::FetchPosition { partition: 4, ..position(16) };
    let again = v1::FetchPosition { offset: 7, ..position(16) };
    let checked = positions(&[position(16), other, again]).expect("valid");
    let places: Vec<_> = checked.iter().map(|it| (it.partition.get(), it.offset.get())).collect();
    assert_eq!(places, [(3, 42), (4, 42)]);
}

#[test]
fn sizes_have_a_default_and_a_bound() {
    assert_eq!(response_bytes_max(0), BYTES_MAX_DEFAULT);
    assert_eq!(response_bytes_max(1), 1);
    assert_eq!(response_bytes_max(u32::MAX), limits::FETCH_RESPONSE_BYTES_MAX);
    let checked = positions(&[position(16)]).expect("valid");
    assert_eq!(checked[0].bytes_max, usize::MAX);
    assert_eq!(checked[0].offset, Offset::new(42));
}

#[test]
fn the_parts_of_a_response_decode_with_the_batches_as_the_records_of_their_partitions() {
    let partition = |partition| v1::FetchedPartition {
        partition,
        previous_checksum: Some(9),
        ..<_>::default()
    };
    let partitions = vec![partition(0), partition(1), partition(2)];
    let mut response = v1::FetchResponse { request_id: 4, partitions, error: None };
    let long = Bytes::from(vec![7; 300]);
    let batches = vec![vec!["abc".into(), "de".into()], Vec::new(), vec![long.clone()]];

    let encoded = encode(response.clone(), batches).concat();

    response.partitions[0].records = "abcde".into();
    response.partitions[2].records = long;
    assert_eq!(v1::FetchResponse::decode(&encoded[..]), Ok(response));
}

//! Reading while leaders move, streams break and records are deleted.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::TryStreamExt;
use quipu_client::{
    Client, Codec, End, Error, ErrorCode, NewRecord, OutOfRange, Reader, Record, Start, TimestampMs,
};
use quipu_proto::v1;
use quipu_types::record::{BatchHeader, TimestampType};

use crate::fake::{Act, Cluster, error, soon};

/// Stores `count` records, numbered from 0, in batches of `batch` records. Their timestamps are one
/// second apart.
pub(crate) async fn fill(client: &Client, partition: u32, count: u32, batch: usize) {
    let producer = client.producer().linger(Duration::from_secs(60)).build().unwrap();
    for number in 0..count {
        let record = NewRecord::new("fees", number.to_string())
            .partition(partition)
            .timestamp(TimestampMs::new(i64::from(number) * 1_000));
        let _unawaited = producer.enqueue(record).await.unwrap();
        if (usize::try_from(number).unwrap() + 1) % batch == 0 {
            producer.flush().await.unwrap();
        }
    }
    producer.flush().await.unwrap();
}

fn values(records: &[Record]) -> Vec<u32> {
    let text = |record: &Record| String::from_utf8(record.value.clone().unwrap().to_vec()).unwrap();
    records.iter().map(|record| text(record).parse().unwrap()).collect()
}

#[tokio::test]
async fn a_replay_gives_every_record_in_order_and_ends() {
    let cluster = Cluster::start(2, 3).await;
    let client = cluster.client().await;
    for partition in 0..3 {
        fill(&client, partition, 50, 7).await;
    }
    let records: Vec<Record> =
        client.replay("fees").open().await.unwrap().try_collect().await.unwrap();
    let mut by_partition: BTreeMap<u32, Vec<Record>> = BTreeMap::new();
    for record in records {
        by_partition.entry(record.partition).or_default().push(record);
    }
    for records in by_partition.values() {
        assert_eq!(values(records), (0..50).collect::<Vec<u32>>());
        assert!(records.iter().map(|record| record.offset).eq(0..50));
    }
    assert_eq!(by_partition.len(), 3);
}

#[tokio::test]
async fn starts_and_ends_are_exact_within_batches() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 20, 5).await;
    let cases = [
        (Start::Offset(7), End::Latest, 7..20),
        (Start::Last(3), End::Latest, 17..20),
        (Start::Last(300), End::Latest, 0..20),
        (Start::Timestamp(TimestampMs::new(8_500)), End::Latest, 9..20),
        (Start::Earliest, End::Offset(13), 0..13),
        (Start::Offset(6), End::Timestamp(TimestampMs::new(8_000)), 6..8),
        (Start::Latest, End::Latest, 0..0),
        (Start::Timestamp(TimestampMs::new(99_000)), End::Latest, 0..0),
        (Start::Offset(15), End::Offset(10), 0..0),
    ];
    for (start, end, expected) in cases {
        let reader = client.replay("fees").from(start).until(end).open().await.unwrap();
        let records: Vec<Record> = reader.try_collect().await.unwrap();
        assert_eq!(values(&records), expected.collect::<Vec<u32>>(), "{start:?} {end:?}");
    }
}

#[tokio::test]
async fn the_end_of_a_replay_is_fixed_when_it_starts() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    let reader = client.replay("fees").open().await.unwrap();
    fill(&client, 0, 5, 5).await;
    assert_eq!(reader.ends(), BTreeMap::from([(0, Some(10))]));
    assert_eq!(reader.try_collect::<Vec<Record>>().await.unwrap().len(), 10);
}

#[tokio::test]
async fn a_reader_waits_for_new_records() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let mut reader = client.reader("fees").from(Start::Latest).open().await.unwrap();
    {
        let next = reader.next();
        tokio::pin!(next);
        assert!(futures::poll!(next).is_pending());
    }
    client.publish(NewRecord::new("fees", "7").header("source", "desk")).await.unwrap();
    let record = reader.next().await.unwrap().unwrap();
    assert_eq!(record.header("source").flatten().map(|value| &value[..]), Some(&b"desk"[..]));
    assert_eq!(reader.positions(), BTreeMap::from([(0, 1)]));
}

#[tokio::test]
async fn leader_changes_and_broken_streams_are_invisible() {
    let cluster = Cluster::start(3, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 60, 2).await;
    let mut reader = client.replay("fees").fetch_bytes(200).buffer_bytes(1).open().await.unwrap();
    let mut records = Vec::new();
    while let Some(record) = reader.next().await {
        records.push(record.unwrap());
        match records.len() {
            10 => cluster.lock().topics.get_mut("fees").unwrap().leaders = vec![Some(2)],
            20 => cluster.lock().break_fetches = 2,
            30 => cluster.lock().topics.get_mut("fees").unwrap().leaders = vec![None],
            40 => cluster.lock().topics.get_mut("fees").unwrap().leaders = vec![Some(3)],
            _ => {}
        }
        // No records arrive while there is no leader, and the reader's buffer may run empty before
        // record 40.
        if records.len() == 30 {
            let cluster = cluster.clone();
            cluster.until("an attempt without leader", |state| !state.fetches.is_empty()).await;
            cluster.lock().topics.get_mut("fees").unwrap().leaders = vec![Some(3)];
        }
    }
    assert_eq!(values(&records), (0..60).collect::<Vec<u32>>());
    let asked: std::collections::BTreeSet<u64> = cluster.lock().fetches.iter().copied().collect();
    assert_eq!(asked, [1, 2, 3].into());
}

/// Clients can still reach the old leader, but the other nodes cannot. The producers and readers
/// that use the old leader switch to the new leader.
#[tokio::test]
async fn clients_leave_a_deposed_leader_that_still_considers_itself_the_leader() {
    let cluster = Cluster::start(2, 1).await;
    let client = cluster.client().await;
    let mut reader = client.reader("fees").from(Start::Latest).open().await.unwrap();
    client.publish(NewRecord::new("fees", "0")).await.unwrap();
    assert_eq!(reader.next().await.unwrap().unwrap().offset, 0);
    {
        let mut state = cluster.lock();
        state.deposed = vec![1];
        state.topics.get_mut("fees").unwrap().leaders = vec![Some(2)];
    }
    cluster.script(|attempt| match attempt.node {
        1 => Act::Refuse(ErrorCode::NotEnoughReplicas, v1::Effect::None, soon()),
        _ => Act::Normal,
    });
    let wait = Duration::from_secs(20);
    let publish = tokio::time::timeout(wait, client.publish(NewRecord::new("fees", "1")));
    assert_eq!(publish.await.expect("the event is delivered in time").unwrap().offset, Some(1));
    let read = tokio::time::timeout(wait, reader.next()).await;
    assert_eq!(
        read.expect("the reader switches without a redirect from the old leader")
            .unwrap()
            .unwrap()
            .offset,
        1
    );
}

#[tokio::test]
async fn positions_outside_are_typed_errors_on_either_side() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 20, 5).await;
    let kept = client.admin().delete_records("fees", 0, Some(10)).await.unwrap();
    assert_eq!(kept, 10);
    for (offset, is_below) in [(3, true), (21, false)] {
        let mut reader = client.reader("fees").from(Start::Offset(offset)).open().await.unwrap();
        let error = reader.next().await.unwrap().unwrap_err();
        let Error::OffsetOutOfRange(found) = &error else { panic!("{error:?}") };
        assert_eq!((found.offset, found.log_start, found.high_watermark), (offset, 10, 20));
        assert_eq!(found.is_below_start(), is_below);
        assert_eq!(error.code(), Some(ErrorCode::OffsetOutOfRange));
        assert!(reader.next().await.is_none(), "an error is the last item");
    }
}

#[tokio::test]
async fn an_out_of_range_policy_resumes_where_records_exist() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 20, 5).await;
    client.admin().delete_records("fees", 0, Some(10)).await.unwrap();
    let reader = client
        .replay("fees")
        .from(Start::Offset(3))
        .on_out_of_range(OutOfRange::Earliest)
        .open()
        .await
        .unwrap();
    let records: Vec<Record> = reader.try_collect().await.unwrap();
    assert_eq!(values(&records), (10..20).collect::<Vec<u32>>());
}

#[tokio::test]
async fn a_reader_continues_from_saved_positions() {
    let cluster = Cluster::start(1, 2).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    fill(&client, 1, 10, 5).await;
    let mut first = client.replay("fees").open().await.unwrap();
    for _ in 0..13 {
        first.next().await.unwrap().unwrap();
    }
    let saved = first.positions();
    assert_eq!(saved.values().sum::<u64>(), 13);
    let rest: Vec<Record> = client
        .replay("fees")
        .start_offsets(saved)
        .open()
        .await
        .unwrap()
        .try_collect()
        .await
        .unwrap();
    assert_eq!(rest.len(), 7);
}

#[tokio::test]
async fn damage_is_reported_and_nothing_after_it_is_served() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    {
        let mut state = cluster.lock();
        let batch = &mut state.topics.get_mut("fees").unwrap().logs[0].batches[1].1;
        let mut bytes = batch.to_vec();
        bytes[70] ^= 1;
        *batch = bytes.into();
    }
    let mut reader = client.replay("fees").open().await.unwrap();
    let error = loop {
        match reader.next().await.expect("an error is returned before the end") {
            Ok(record) => assert!(record.offset < 5),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::Corrupt(_)), "{error}");
    assert!(error.to_string().contains("checksum"), "{error}");
}

/// Stores two valid batches of five records, and between them a batch with a correct checksum and
/// invalid content.
pub(crate) async fn with_poison(cluster: &Cluster, client: &Client) {
    fill(client, 0, 15, 5).await;
    let mut state = cluster.lock();
    let batch = &mut state.topics.get_mut("fees").unwrap().logs[0].batches[1].1;
    let mut bytes = batch.to_vec();
    let attributes = BatchHeader::attributes(Codec::Zstd, TimestampType::Create);
    BatchHeader { attributes, ..BatchHeader::decode(&bytes).unwrap() }.encode_into(&mut bytes);
    BatchHeader::seal_checksum(&mut bytes);
    *batch = bytes.into();
}

#[tokio::test]
async fn an_undecodable_batch_is_one_error_and_reading_continues_after_it() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    with_poison(&cluster, &client).await;
    let mut reader = client.replay("fees").open().await.unwrap();
    let (mut offsets, mut errors) = (Vec::new(), Vec::new());
    while let Some(item) = reader.next().await {
        match item {
            Ok(record) => offsets.push(record.offset),
            Err(error) => {
                assert_eq!(reader.positions()[&0], 10);
                errors.push(error.to_string());
            }
        }
    }
    assert!(offsets.into_iter().eq((0..5).chain(10..15)));
    assert_eq!(errors.len(), 1);
    assert!(errors[0].starts_with("records of fees/0 from offset 5, "), "{errors:?}");
}

#[tokio::test]
async fn compressed_batches_are_read() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let producer = client.producer().compression(codec).build().unwrap();
        for _ in 0..20 {
            let _unawaited =
                producer.enqueue(NewRecord::new("fees", "b".repeat(300))).await.unwrap();
        }
        producer.flush().await.unwrap();
    }
    let records: Vec<Record> =
        client.replay("fees").open().await.unwrap().try_collect().await.unwrap();
    assert_eq!(records.len(), 80);
    assert!(
        records.iter().all(|record| record.value.as_deref() == Some("b".repeat(300).as_bytes()))
    );
}

#[tokio::test]
async fn a_partition_that_cannot_be_read_ends_the_reader_with_the_reason() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 5, 5).await;
    let builder = client.reader("fees").from(Start::Offset(5));
    let mut reader = builder.give_up_after(Duration::from_millis(600)).open().await.unwrap();
    cluster.lock().topics.get_mut("fees").unwrap().leaders = vec![None];
    let error = reader.next().await.unwrap().unwrap_err();
    let text = error.to_string();
    assert!(text.starts_with("read fees/0: timed out after "), "{text}");
    assert!(error.is_unavailable());
}

/// The results of two fetches during an outage of the archive: a load, and its failure.
fn failing_load() -> [v1::FetchedPartition; 2] {
    let failure = error(ErrorCode::ArchiveUnavailable, v1::Effect::None, soon(), &[]);
    [
        v1::FetchedPartition { is_loading: true, ..Default::default() },
        v1::FetchedPartition { error: Some(failure), ..Default::default() },
    ]
}

#[tokio::test]
async fn a_replay_keeps_its_position_and_requests_the_checksum_until_a_load_succeeds() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 3, 3).await;
    cluster.lock().fetch_results.extend(failing_load());

    let replay = client.replay("fees").on_out_of_range(OutOfRange::Latest).open().await.unwrap();
    let records: Vec<Record> = replay.try_collect().await.unwrap();

    assert_eq!(values(&records), [0, 1, 2]);
    assert_eq!(cluster.lock().checksum_requests, [true, true]);
}

#[tokio::test]
async fn a_reader_without_archive_retries_ends_at_the_first_failed_load() {
    let cluster = Cluster::start(1, 1).await;
    let builder = Client::builder(&cluster.address(1)).service("test");
    let client = builder.retries_archive(false).connect().await.unwrap();
    fill(&client, 0, 1, 1).await;
    cluster.lock().fetch_results.extend(failing_load());

    let error = client.replay("fees").open().await.unwrap().next().await.unwrap().unwrap_err();

    assert_eq!(error.code(), Some(ErrorCode::ArchiveUnavailable));
}

#[tokio::test]
async fn an_outage_of_the_archive_ends_the_reader_although_new_loads_start() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    fill(&client, 0, 1, 1).await;
    cluster.lock().fetch_results.extend((0..100).flat_map(|_| failing_load()));

    let builder = client.replay("fees").give_up_after(Duration::from_millis(300));
    let error = builder.open().await.unwrap().next().await.unwrap().unwrap_err();

    assert_eq!(error.code(), Some(ErrorCode::ArchiveUnavailable));
}

#[tokio::test]
async fn a_topic_that_was_deleted_ends_the_reader() {
    let cluster = Cluster::start(1, 1).await;
    let client = cluster.client().await;
    let mut reader = client.reader("fees").open().await.unwrap();
    client.admin().delete_topic("fees").await.unwrap();
    let error = reader.next().await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::UnknownTopicId));
}

/// Reads `count` records from any partitions. Returns their offsets by partition.
async fn take(reader: &mut Reader, count: usize) -> BTreeMap<u32, Vec<u64>> {
    let mut offsets: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for _ in 0..count {
        let next = tokio::time::timeout(Duration::from_secs(10), reader.next());
        let record = next.await.expect("a record arrives").unwrap().unwrap();
        offsets.entry(record.partition).or_default().push(record.offset);
    }
    offsets
}

#[tokio::test]
async fn a_partition_without_a_leader_delays_no_other_and_is_read_once_it_has_one() {
    let cluster = Cluster::start(2, 3).await;
    let client = cluster.client().await;
    for partition in 0..3 {
        fill(&client, partition, 10, 5).await;
    }
    let cases = [
        (Start::Earliest, 0..10),
        (Start::Last(3), 7..10),
        (Start::Timestamp(TimestampMs::new(4_000)), 4..10),
    ];
    for (start, expected) in cases {
        cluster.lead(&[Some(1), None, Some(1)]);
        let mut reader = client.replay("fees").from(start).open().await.unwrap();
        let count = usize::try_from(expected.end - expected.start).unwrap();
        let healthy = take(&mut reader, 2 * count).await;
        let expected: Vec<u64> = expected.collect();
        assert_eq!(healthy, BTreeMap::from([(0, expected.clone()), (2, expected.clone())]));
        assert_eq!(reader.ends(), BTreeMap::from([(0, Some(10)), (1, None), (2, Some(10))]));
        assert_eq!(reader.positions().keys().copied().collect::<Vec<u32>>(), [0, 2]);
        assert!(
            futures::poll!(std::pin::pin!(reader.next())).is_pending(),
            "the replay is not complete"
        );
        cluster.lead(&[Some(1), Some(2), Some(1)]);
        assert_eq!(take(&mut reader, count).await, BTreeMap::from([(1, expected)]));
        assert!(reader.next().await.is_none());
    }
}

#[tokio::test]
async fn a_node_that_does_not_answer_delays_only_the_partitions_it_leads() {
    let cluster = Cluster::start(2, 2).await;
    let client = cluster.client().await;
    fill(&client, 0, 10, 5).await;
    cluster.lock().without_offsets = vec![2];
    let mut reader = client.replay("fees").open().await.unwrap();
    assert_eq!(take(&mut reader, 10).await.len(), 1);
}

#[tokio::test]
async fn a_replay_that_lacks_a_partition_ends_with_its_name() {
    let cluster = Cluster::start(1, 2).await;
    let client = cluster.client().await;
    fill(&client, 0, 5, 5).await;
    cluster.lead(&[Some(1), None]);
    let builder = client.replay("fees").give_up_after(Duration::from_millis(600));
    let mut reader = builder.open().await.unwrap();
    take(&mut reader, 5).await;
    let error = reader.next().await.expect("the replay is not complete").unwrap_err();
    assert!(error.to_string().starts_with("read fees/1: timed out after "), "{error}");
    assert!(error.is_unavailable());
    // An operation that needs all partitions fails if one is unavailable.
    let hasty = Client::builder(&cluster.address(1)).request_timeout(Duration::from_millis(300));
    let found = hasty.connect().await.unwrap().reader("fees").find_starts().await;
    assert!(found.unwrap_err().to_string().starts_with("find offsets of fees/1: timed out"));
}

#[tokio::test]
async fn what_is_written_after_the_start_is_read_also_where_the_end_was_not_known() {
    let cluster = Cluster::start(1, 2).await;
    let client = cluster.client().await;
    fill(&client, 1, 10, 5).await;
    cluster.lead(&[Some(1), None]);
    let mut reader = client.reader("fees").from(Start::Latest).open().await.unwrap();
    // The record is stored before the reader can query the offsets.
    cluster.lock().without_offsets = vec![1];
    cluster.lead(&[Some(1), Some(1)]);
    client.publish(NewRecord::new("fees", "new").partition(1)).await.unwrap();
    cluster.lock().without_offsets.clear();
    let next = tokio::time::timeout(Duration::from_secs(20), reader.next());
    assert_eq!(next.await.expect("the new record is read").unwrap().unwrap().offset, 10);
}

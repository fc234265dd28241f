//! What readers and tools see of open, committed and aborted transactions.

use super::*;
use crate::api::bad_input::batch::Batch;
use crate::kafka::requests::append;

/// The end of [`TOPIC`] for an uncommitted and a committed reader, on which Fetch and ListOffsets
/// must agree.
async fn ends(kafka: &mut KafkaConnection) -> Result<[i64; 2]> {
    let fetched = fetch(kafka, fetch_request(TOPIC, 0)).await?;
    let ends = [fetched.high_watermark, fetched.last_stable_offset];
    for (isolation_level, end) in [UNCOMMITTED, COMMITTED].into_iter().zip(ends) {
        let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: TOPIC.into(), partitions }];
        let request = ListOffsetsRequest { replica_id: -1, isolation_level, topics, timeout_ms: 0 };
        let listed = kafka.call(6, request).await?;
        ensure!(listed.topics[0].partitions[0].offset == end, "{listed:?} instead of {end}");
    }
    Ok(ends)
}

#[tokio::test]
async fn a_committed_reader_stops_at_an_open_transaction_and_skips_an_aborted_one() -> Result<()> {
    let (_node, mut kafka, mut producer) = start().await?;
    let kafka = &mut kafka;
    write(kafka, &mut producer, "a").await?;
    ok(kafka, producer.end(true)).await?;
    write(kafka, &mut producer, "b").await?;
    append(kafka, TOPIC, Batch::with_values(&["c"]).done()).await?;
    ensure!(read(kafka, COMMITTED).await? == "a|");
    ensure!(read(kafka, UNCOMMITTED).await? == "a|bc");
    ensure!(ends(kafka).await? == [4, 2]);
    let from = |offset| FetchRequest { isolation_level: COMMITTED, ..fetch_request(TOPIC, offset) };
    let beyond = fetch(kafka, from(3)).await?;
    ensure!(beyond.error_code == KafkaError::None && beyond.records.0.is_empty(), "{beyond:?}");

    ok(kafka, producer.end(false)).await?;
    shows(kafka, "a|c|").await?;
    ensure!(read(kafka, UNCOMMITTED).await? == "a|bc|");
    ensure!(ends(kafka).await? == [5, 5]);

    // The real marker is behind an open transaction, but a client needs a record to advance.
    let mut other = TransactionalProducer::init(kafka, "other", TIMEOUT_MS).await?;
    write(kafka, &mut producer, "d").await?;
    write(kafka, &mut other, "e").await?;
    ok(kafka, producer.end(false)).await?;
    shows(kafka, "a|c||").await?;
    let aborted = fetch(kafka, from(5)).await?;
    let marker = ValidatedBatch::parse(aborted.records.0.concat().into())?;
    ensure!(marker.header().is_control() && marker.header().base_offset.get() == 5, "{marker:?}");

    // kafka-go, which sends the first pair of versions, would deliver a marker at its offset.
    for (api_versions_version, fetch_version, offset) in [(0, 10, 4), (0, 11, 5), (2, 10, 5)] {
        kafka.call(api_versions_version, ApiVersionsRequest::default()).await?;
        let response = kafka.call(fetch_version, from(5)).await?;
        let bytes = response.responses[0].partitions[0].records.0.concat();
        let found = BatchHeader::decode(&bytes).map(|header| header.base_offset.get());
        ensure!(found == Some(offset), "{found:?} for {api_versions_version} and {fetch_version}");
    }

    // kafka-go ignores that batch if it arrives at the end of the wait.
    kafka.call(0, ApiVersionsRequest::default()).await?;
    let long_poll = kafka.call(10, FetchRequest { max_wait_ms: 30_000, ..from(5) });
    tokio::time::timeout(Duration::from_secs(25), long_poll).await??;
    Ok(())
}

#[tokio::test]
async fn a_staged_position_is_unstable_until_its_transaction_ends() -> Result<()> {
    let (_node, mut kafka, producer) = start().await?;
    let kafka = &mut kafka;
    for (before, staged, commits, after) in [(-1, 3, false, -1), (-1, 4, true, 4), (4, 5, false, 4)]
    {
        stage(kafka, &producer, staged).await?;
        for is_named in [true, false] {
            let found =
                [position(kafka, is_named, true).await?, position(kafka, is_named, false).await?];
            let expected = [(KafkaError::UnstableOffsetCommit, -1), (KafkaError::None, before)];
            ensure!(found == expected, "{found:?} while {staged} is staged");
        }
        ok(kafka, producer.end(commits)).await?;
        ensure!(stable_position(kafka).await? == after, "after {staged}");
    }
    ok(kafka, producer.add_group(GROUP)).await?;
    let request = producer.stage(GROUP, &[(TOPIC, 0, 6)]);
    let zombie = TxnOffsetCommitRequest { member_id: "gone".into(), generation_id: 1, ..request };
    gets(kafka, zombie, KafkaError::UnknownMemberId).await?;
    ensure!(position(kafka, true, true).await? == (KafkaError::None, 4));
    Ok(())
}

#[tokio::test]
async fn a_tool_finds_an_open_transaction_and_aborts_it_by_starting_a_new_epoch() -> Result<()> {
    let (_node, mut kafka, mut producer) = start().await?;
    let kafka = &mut kafka;
    let idle = TransactionalProducer::init(kafka, "idle", TIMEOUT_MS).await?;
    append(kafka, TOPIC, Batch::with_values(&["a"]).done()).await?;
    write(kafka, &mut producer, "b").await?;

    let topic = DescribeProducersTopic { name: TOPIC.into(), partition_indexes: vec![0, 0, 1] };
    let described = kafka.call(0, DescribeProducersRequest { topics: vec![topic] }).await?;
    let [first, missing] = &described.topics[0].partitions[..] else {
        anyhow::bail!("{described:?}")
    };
    let open =
        first.active_producers.iter().map(|it| (it.producer_id, it.current_txn_start_offset));
    ensure!(open.eq([(producer.producer_id, 1)]), "{first:?}");
    ensure!(missing.error_code == KafkaError::UnknownTopicOrPartition, "{missing:?}");

    let (ongoing, empty) = ((ID, "Ongoing"), ("idle", "Empty"));
    for (states, producers, duration_filter, expected) in [
        (&[][..], vec![], -1, &[ongoing, empty][..]),
        (&["Ongoing", "Odd"], vec![], -1, &[ongoing]),
        (&[], vec![idle.producer_id], -1, &[empty]),
        (&[], vec![], i64::from(TIMEOUT_MS), &[]),
    ] {
        let state_filters = states.iter().map(ToString::to_string).collect();
        let request = ListTransactionsRequest {
            state_filters,
            producer_id_filters: producers,
            duration_filter,
        };
        let listed = kafka.call(1, request).await?;
        let found = listed.transaction_states.iter();
        let mut found: Vec<_> =
            found.map(|it| (&*it.transactional_id, &*it.transaction_state)).collect();
        found.sort_unstable();
        ensure!(found == expected, "{listed:?}");
        ensure!(listed.unknown_state_filters.iter().eq(states.get(1)), "{listed:?}");
    }

    let next = TransactionalProducer::init(kafka, ID, TIMEOUT_MS).await?;
    ensure!(producer.epoch == 0 && next.epoch > 0 && next.producer_id == producer.producer_id);
    ensure!(read(kafka, COMMITTED).await? == "a|");
    gets(kafka, producer.end(true), KafkaError::ProducerFenced).await?;
    gets(kafka, producer.reinit(TIMEOUT_MS), KafkaError::ProducerFenced).await
}

#[tokio::test]
async fn a_coordinator_and_a_partition_describe_the_same_open_transaction() -> Result<()> {
    let (_node, mut kafka, mut producer) = start().await?;
    let kafka = &mut kafka;
    TransactionalProducer::init(kafka, "idle", TIMEOUT_MS).await?;
    write(kafka, &mut producer, "a").await?;

    let transactional_ids = ["", ID, ID, "idle", "unknown"].map(String::from).to_vec();
    let described = kafka.call(0, DescribeTransactionsRequest { transactional_ids }).await?;
    let [invalid, open, idle, unknown] = &described.transaction_states[..] else {
        anyhow::bail!("{described:?}")
    };
    ensure!(invalid.error_code == KafkaError::InvalidRequest, "{invalid:?}");
    ensure!(unknown.error_code == KafkaError::TransactionalIdNotFound, "{unknown:?}");
    ensure!(idle.transaction_state == "Empty" && idle.transaction_start_time_ms == -1, "{idle:?}");

    let topic = DescribeProducersTopic { name: TOPIC.into(), partition_indexes: vec![0] };
    let producers = kafka.call(0, DescribeProducersRequest { topics: vec![topic] }).await?;
    let began_ms = producers.topics[0].partitions[0].active_producers[0].last_timestamp;
    ensure!(began_ms > 0, "{producers:?}");

    let expected = DescribedTransaction {
        error_code: KafkaError::None,
        transactional_id: ID.into(),
        transaction_state: "Ongoing".into(),
        transaction_timeout_ms: TIMEOUT_MS,
        transaction_start_time_ms: began_ms,
        producer_id: producer.producer_id,
        producer_epoch: producer.epoch,
        topics: vec![DescribedTransactionTopic { topic: TOPIC.into(), partitions: vec![0] }],
    };
    ensure!(*open == expected, "{open:?} instead of {expected:?}");
    Ok(())
}

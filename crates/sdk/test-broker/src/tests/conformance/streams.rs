//! Stores and their streams.

use anyhow::Result;
use quipu_client::stream::Expected::{self, Any, Exists, NoStream, Revision};
use quipu_client::stream::{Appended, Page};
use quipu_client::{Copies, Effect, ErrorCode, NewRecord, NewTopic, Start};
use quipu_types::dead_letters::{REDRIVE_COUNT, REDRIVE_GROUP, REDRIVE_ORIGIN};
use quipu_types::stream::{RESERVED_HEADERS, STORE_HEADERS};

use super::{Fixture, assert_fails, process, read, value, values};

const STREAM: &str = "7f3a";

impl Fixture {
    async fn create_store(&self) -> Result<()> {
        self.client.admin().create_topic(NewTopic::store(&self.topic).partitions(1)).await?;
        Ok(())
    }

    fn event(&self, id: &str) -> NewRecord {
        self.record(id).header("ce_id", id.to_owned())
    }

    async fn append(&self, expected: Expected, ids: &[&str]) -> quipu_client::Result<Appended> {
        let events = ids.iter().map(|id| self.event(id)).collect();
        self.client.streams().append(&self.topic, STREAM, expected, events).await
    }

    async fn store_copy(&self, copy: NewRecord) -> Result<()> {
        self.client.enqueue(copy.header(REDRIVE_COUNT, "1")).await?.await?;
        Ok(())
    }

    async fn history(&self, from: u64) -> quipu_client::Result<String> {
        self.client.streams().read_all(&self.topic, STREAM, from).await.map(shown)
    }
}

/// The revision and the value of each event, and the head.
fn shown(page: Page) -> String {
    let events = page.events.iter().map(|it| format!("{}{} ", it.revision().unwrap(), value(it)));
    format!("{}of {}", String::from_iter(events), page.head)
}

pub(super) async fn an_append_is_stored_only_if_the_stream_is_as_expected(
    it: &Fixture,
) -> Result<()> {
    it.create_store().await?;
    let conflicts = async |expected, actual| {
        let error = it.append(expected, &["x"]).await.unwrap_err();
        assert_eq!((error.actual_revision(), error.effect()), (Some(actual), Effect::None));
    };
    it.client.publish(it.event("a").key("another")).await?;
    assert_eq!(it.history(1).await?, "of 0");
    conflicts(Exists, 0).await;
    conflicts(Revision(1), 0).await;
    let first = it.append(NoStream, &["a", "b"]).await?;
    assert_eq!((first.first_revision, first.last_revision, first.receipt.offset), (1, 2, Some(1)));
    for expected in [NoStream, Revision(0), Revision(1), Revision(3), Revision(u64::MAX)] {
        conflicts(expected, 2).await;
    }
    for (expected, id) in [(Revision(2), "c"), (Exists, "d"), (Any, "e")] {
        it.append(expected, &[id]).await?;
    }
    assert_eq!(it.history(1).await?, "1a 2b 3c 4d 5e of 5");
    let page = it.client.streams().read_all(&it.topic, STREAM, 1).await?;
    assert_eq!(page.events, read(it.replay()).await?[1..]);
    Ok(())
}

pub(super) async fn a_stream_stores_each_id_once(it: &Fixture) -> Result<()> {
    it.create_store().await?;
    it.append(NoStream, &["a"]).await?;
    assert!(!it.append(Revision(1), &["b", "c"]).await?.receipt.is_duplicate);
    it.append(Any, &["d"]).await?;
    for expected in [Revision(1), Revision(9), NoStream, Any] {
        let again = it.append(expected, &["b", "c"]).await?;
        assert_eq!((again.first_revision, again.last_revision), (2, 3));
        assert_eq!((again.receipt.offset, again.receipt.is_duplicate), (Some(1), true));
    }
    assert_fails(it.append(Any, &["e", "c"]).await, ErrorCode::EventIdInUse);
    assert_eq!(it.history(1).await?, "1a 2b 3c 4d of 4");
    Ok(())
}

pub(super) async fn concurrent_appends_each_get_their_own_result(it: &Fixture) -> Result<()> {
    it.create_store().await?;
    it.append(NoStream, &["a"]).await?;
    let append = |number: usize| async move {
        let (expected, events) = match number % 3 {
            0 => (NoStream, vec![it.record("a"); number]),
            1 => (Exists, vec![it.record("a")]),
            _ => (Any, vec![it.event("")]),
        };
        it.client.streams().append(&it.topic, &number.to_string(), expected, events).await
    };
    let results = futures::future::join_all((1..=90).map(append)).await;
    for (number, result) in (1_u64..).zip(results) {
        match number % 3 {
            0 => assert_eq!(result?.last_revision, number),
            1 => assert_fails(result, ErrorCode::StreamConflict),
            _ => assert_fails(result, ErrorCode::InvalidAppend),
        }
    }
    Ok(())
}

pub(super) async fn a_long_stream_is_read_in_pages(it: &Fixture) -> Result<()> {
    it.create_store().await?;
    let (streams, store) = (it.client.streams(), &it.topic);
    streams.append(store, STREAM, Any, vec![it.record("a"); 1_000]).await?;
    for _ in 0..5 {
        streams.append(store, STREAM, Any, vec![it.record(&"x".repeat(1_000_000))]).await?;
    }
    it.append(Any, &["z"]).await?;
    assert_eq!(shown(streams.read(store, STREAM, 7, 2).await?), "7a 8a of 1006");
    assert_eq!(streams.read(store, STREAM, 1, u32::MAX).await?.next_revision(), Some(1_001));
    assert_eq!(streams.read(store, STREAM, 901, 0).await?.next_revision(), Some(1_005));
    // A read of few events has a smaller page.
    assert_eq!(streams.read(store, STREAM, 1_001, 0).await?.next_revision(), Some(1_002));
    assert_eq!(shown(streams.last(store, STREAM).await?), "1006z of 1006");
    assert_eq!(it.history(u64::MAX).await?, "of 1006");
    let all = streams.read_all(store, STREAM, 0).await?.events;
    assert!(all.iter().map(|event| event.revision()).eq((1..=1_006).map(Some)));
    Ok(())
}

pub(super) async fn a_deleted_stream_stays_in_its_topic(it: &Fixture) -> Result<()> {
    it.create_store().await?;
    let delete = async |expected| it.client.streams().delete(&it.topic, STREAM, expected).await;
    it.append(Any, &["a"]).await?;
    assert_fails(delete(Revision(2)).await, ErrorCode::StreamConflict);
    assert_eq!(delete(Revision(1)).await?, 2);
    assert_fails(delete(Any).await, ErrorCode::StreamDeleted);
    assert_fails(it.append(Any, &["b"]).await, ErrorCode::StreamDeleted);
    assert_fails(it.history(1).await, ErrorCode::StreamDeleted);
    let records = read(it.replay()).await?;
    let kinds = Vec::from_iter(records.iter().map(|it| (it.value.is_some(), it.is_stream_event())));
    assert_eq!(kinds, [(true, true), (false, false)]);
    Ok(())
}

pub(super) async fn trimmed_history_is_reported_until_the_stream_no_longer_exists(
    it: &Fixture,
) -> Result<()> {
    it.create_store().await?;
    it.append(Any, &["a", "b", "c"]).await?;
    it.client.admin().delete_records(&it.topic, 0, Some(2)).await?;
    assert_fails(it.history(2).await, ErrorCode::HistoryTruncated);
    it.append(Revision(3), &["a"]).await?;
    assert_eq!(it.history(3).await?, "3c 4a of 4");
    it.client.admin().delete_records(&it.topic, 0, None).await?;
    assert_eq!(it.history(1).await?, "of 0");
    it.append(NoStream, &["c"]).await?;
    assert_eq!(it.history(1).await?, "1c of 1");
    Ok(())
}

pub(super) async fn a_store_accepts_published_and_redriven_records_but_no_batches(
    it: &Fixture,
) -> Result<()> {
    it.create_store().await?;
    for is_duplicate in [false, true] {
        for record in [it.event("a").key(STREAM), it.event("b")] {
            assert_eq!(it.client.publish(record).await?.is_duplicate, is_duplicate);
        }
    }
    assert_eq!(shown(it.client.streams().last(&it.topic, "b").await?), "1b of 1");
    let copy = it.event("c").key(STREAM);
    assert_fails(it.client.enqueue(copy.clone()).await?.await, ErrorCode::StreamsOnly);
    for name in STORE_HEADERS {
        let forged = copy.clone().header(REDRIVE_COUNT, "1").header(name, "2");
        assert_fails(it.client.enqueue(forged).await?.await, ErrorCode::StreamsOnly);
    }
    it.client.enqueue(copy.header(REDRIVE_COUNT, "1")).await?.await?;
    it.client.publish(it.record("d")).await?;
    assert_eq!(it.history(1).await?, "1a of 1");
    assert_eq!(values(it.replay().copies(Copies::All)).await?, ["a", "b", "c", "d"]);
    Ok(())
}

pub(super) async fn a_copy_reaches_only_the_readers_that_it_is_for(it: &Fixture) -> Result<()> {
    it.create_store().await?;
    it.append(Any, &["a"]).await?;
    it.store_copy(it.event("other").header(REDRIVE_GROUP, "another")).await?;
    it.store_copy(it.event("own").header(REDRIVE_GROUP, &it.group)).await?;
    it.store_copy(it.event("all")).await?;
    for (reader, expected) in [
        (it.replay(), "a"),
        (it.replay().copies(Copies::ForGroup(it.group.as_str().into())), "a own all"),
        (it.replay().copies(Copies::All), "a other own all"),
    ] {
        assert_eq!(values(reader).await?.join(" "), expected);
    }
    let mut consumer = it.subscribe().start_at(Start::Earliest).join().await?;
    for expected in ["a", "own", "all"] {
        assert_eq!(process(&mut consumer).await?, expected);
    }
    Ok(())
}

pub(super) async fn the_original_of_a_copy_is_an_event_of_the_same_store(
    it: &Fixture,
) -> Result<()> {
    it.create_store().await?;
    it.append(Any, &["trimmed", "a"]).await?;
    it.client.admin().delete_records(&it.topic, 0, Some(1)).await?;
    for place in ["/0@1", "/0@0", "/0@2", "/0@99", "/7@1", "/0@-1", ".other/0@1", ""] {
        let origin = format!("{}{place}", it.topic);
        it.store_copy(it.event("forged").header(REDRIVE_ORIGIN, origin)).await?;
    }
    let records = read(it.replay().copies(Copies::All)).await?;
    assert_eq!(records.len(), 9);
    for record in &records {
        let expected = (record.offset <= 2).then(|| records[0].clone());
        assert_eq!(it.client.streams().original(record).await?, expected, "{record:?}");
    }
    Ok(())
}

pub(super) async fn invalid_calls_for_streams_are_rejected_without_effect(
    it: &Fixture,
) -> Result<()> {
    let (admin, streams) = (it.client.admin(), it.client.streams());
    let compacted = NewTopic::store(&it.topic).set("cleanup-policy", "compact");
    assert_fails(admin.create_topic(compacted).await, ErrorCode::InvalidConfig);
    assert_eq!(admin.create_topic(NewTopic::store(&it.topic)).await?.partitions.len(), 12);
    assert_fails(admin.add_partitions(&it.topic, 13).await, ErrorCode::InvalidPartitions);
    for key in [vec![], vec![b'x'; 201], vec![0xff]] {
        assert_fails(it.client.publish(it.event("a").key(key)).await, ErrorCode::InvalidStream);
    }
    let append = async |events| streams.append(&it.topic, STREAM, Any, events).await;
    let reserved = RESERVED_HEADERS.map(|name| it.event("b").header(name, "1"));
    let misplaced = [it.event("b").key("another"), it.event("b").partition(0)];
    for second in [it.event("a"), it.event("")].into_iter().chain(reserved).chain(misplaced) {
        assert_fails(append(vec![it.event("a"), second]).await, ErrorCode::InvalidAppend);
    }
    for count in [0, 1_001] {
        assert_fails(append(vec![it.record("a"); count]).await, ErrorCode::InvalidAppend);
    }
    for count in [2, 40] {
        let large = it.record(&"x".repeat(600_000));
        assert_fails(append(vec![large; count]).await, ErrorCode::RecordTooLarge);
    }
    assert_eq!(read(it.replay()).await?, []);
    Ok(())
}

pub(super) async fn a_client_follows_a_store_that_is_created_again(it: &Fixture) -> Result<()> {
    let admin = Box::pin(it.builder.clone().connect()).await?.admin();
    assert_fails(it.history(1).await, ErrorCode::UnknownTopic);
    it.create(1).await?;
    assert_fails(it.append(Any, &["a"]).await, ErrorCode::NotAStore);
    for id in ["b", "c"] {
        admin.delete_topic(&it.topic).await?;
        admin.create_topic(NewTopic::store(&it.topic)).await?;
        it.append(NoStream, &[id]).await?;
    }
    assert_eq!(it.history(1).await?, "1c of 1");
    Ok(())
}

//! Requests to the streams of a store.

use anyhow::Result;
use quipu_client::stream::Appended;
use quipu_client::stream::Expected::{Any, Revision};
use quipu_client::{ErrorCode, NewRecord, NewTopic};
use quipu_types::stream::{LABEL_HEADER, Phase, STORE_HEADERS};

use super::{Fixture, assert_fails, read};

const STREAM: &str = "7f3a";

async fn create_store(it: &Fixture) -> Result<()> {
    it.client.admin().create_topic(NewTopic::store(&it.topic).partitions(1)).await?;
    Ok(())
}

fn event(it: &Fixture, id: &str) -> NewRecord {
    it.record("{}").header("ce_id", id.to_owned())
}

async fn send(it: &Fixture, subject: &str, id: &str) -> quipu_client::Result<Appended> {
    it.client.streams().request(&it.topic, STREAM, subject, Any, event(it, id)).await
}

async fn set_label(it: &Fixture, label: &'static str) -> Result<()> {
    let event = it.record("{}").header(LABEL_HEADER, label);
    it.client.streams().append(&it.topic, STREAM, Any, vec![event]).await?;
    Ok(())
}

pub(super) async fn a_stream_accepts_requests_from_its_start_until_it_closes(
    it: &Fixture,
) -> Result<()> {
    create_store(it).await?;
    let streams = it.client.streams();
    let early = send(it, "cancel", "1").await.unwrap_err();
    assert_eq!((early.code(), early.actual_revision()), (Some(ErrorCode::StreamNotOpen), Some(0)));

    send(it, "start", "1").await?;
    assert_fails(send(it, "start", "2").await, ErrorCode::StreamConflict);
    assert_eq!(streams.label(&it.topic, STREAM).await?.label.unwrap().phase, Phase::Open);

    set_label(it, "stuck - PAUSED").await?;
    let stale = streams.request(&it.topic, STREAM, "retry", Revision(1), event(it, "1")).await;
    assert_fails(stale, ErrorCode::StreamConflict);
    send(it, "retry", "1").await?;
    let label = streams.label(&it.topic, STREAM).await?.label.unwrap();
    assert_eq!((label.phase, label.text.as_str()), (Phase::Stuck, "PAUSED"));
    assert!(label.due.is_some());

    set_label(it, "closed -").await?;
    assert_fails(send(it, "retry", "2").await, ErrorCode::StreamNotOpen);
    assert!(send(it, "retry", "1").await?.receipt.is_duplicate);

    streams.delete(&it.topic, STREAM, Any).await?;
    assert_fails(send(it, "start", "2").await, ErrorCode::StreamDeleted);
    assert_fails(streams.label(&it.topic, STREAM).await, ErrorCode::StreamDeleted);
    Ok(())
}

pub(super) async fn a_request_shares_its_id_with_no_append_and_no_other_subject(
    it: &Fixture,
) -> Result<()> {
    create_store(it).await?;
    send(it, "start", "1").await?;
    let imitation = event(it, "1").header("ce_type", "Request").header("ce_subject", "cancel");
    it.client.streams().append(&it.topic, STREAM, Any, vec![imitation]).await?;
    send(it, "cancel", "1").await?;

    let records = read(it.replay()).await?;
    let subjects = Vec::from_iter(records.iter().map(|record| record.request_subject()));
    assert_eq!(subjects, [Some("start"), None, Some("cancel")]);
    assert_eq!(records[0].header_text("ce_type"), Some("Request"));
    Ok(())
}

pub(super) async fn the_subjects_of_one_kind_use_one_allowance(it: &Fixture) -> Result<()> {
    create_store(it).await?;
    for subject in ["start", "signal.a", "cancel", "signal.b", "signal.b", "signal.c"] {
        send(it, subject, "1").await?;
    }

    let records = read(it.replay()).await?;
    let used_units = records.iter().filter_map(|record| record.header_text("quipu-request"));
    assert_eq!(Vec::from_iter(used_units), ["1", "1", "1", "2", "3"]);
    Ok(())
}

pub(super) async fn an_invalid_request_is_rejected_without_effect(it: &Fixture) -> Result<()> {
    create_store(it).await?;
    let streams = it.client.streams();
    let mut events = vec![
        event(it, ""),
        event(it, "1").null_header("ce_source"),
        event(it, "1").header("ce_source", vec![0xff_u8]),
        event(it, "1").header("ce_tenant", "north").header("ce_tenant", "south"),
        event(it, "1").header("ce_correlationid", "x".repeat(257)),
        it.record(&"x".repeat(65_537)),
    ];
    let others = ["content-type", "ce_type", "ce_subject", "ce_time", "quipu-redrive-group"];
    for name in others.into_iter().chain(STORE_HEADERS) {
        events.push(event(it, "1").header(name, "closed"));
    }
    for event in events {
        let result = streams.request(&it.topic, STREAM, "start", Any, event).await;
        assert_fails(result, ErrorCode::InvalidAppend);
    }

    for subject in ["", "a/b", "*", "x".repeat(129).as_str()] {
        assert_fails(send(it, subject, "1").await, ErrorCode::InvalidAppend);
    }
    let unprintable = streams.request(&it.topic, "a\0b", "start", Any, event(it, "1")).await;
    assert_fails(unprintable, ErrorCode::InvalidStream);
    assert_eq!(read(it.replay()).await?, []);
    Ok(())
}
